"""What a context knows of the code that it was made for."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple, Protocol

from paxos_ray.durable.data.effects import ActiveTimer, FiredTimer
from paxos_ray.durable.data.protocol import Keyed


class Invocation(Protocol):
    """One use of a method, a workflow or a step. For a method, this is its `Turn`."""

    @property
    def actor_key(self) -> str:
        """The encoded key of the invoked actor."""

    @property
    def id(self) -> str:
        """An id that is the same each time that it runs, and that nothing else has."""

    @property
    def method(self) -> str:
        """The name of the invoked method; empty for a step."""

    @property
    def attempts(self) -> int:
        """How often the invocation has failed before."""

    @property
    def is_call(self) -> bool:
        """Whether a caller waits for it."""

    @property
    def keyed(self) -> Keyed | None:
        """The idempotency key of that call, if any."""

    @property
    def timer(self) -> FiredTimer | None:
        """The timer that has caused the invocation, if any."""

    @property
    def active_timers(self) -> Mapping[str, ActiveTimer]:
        """The actor's timers by name, without the changes of this invocation."""

    @property
    def instance(self) -> Any:
        """The `Instance` of the actor that it runs on, if any."""

    @property
    def is_cancelled(self) -> bool:
        """Whether the invocation's turn was given up."""

    @property
    def is_erased(self) -> bool:
        """Whether the actor was erased while the turn's method was running."""


class DetachedInvocation(NamedTuple):
    """The `Invocation` of a run, of a step, or of a turn that has ended. It does not refer to the
    host's record of the actor, so the host can evict that while the context lives on."""

    actor_key: str
    id: str
    method: str = ""
    attempts: int = 0
    is_call: bool = False
    keyed: Keyed | None = None
    timer: FiredTimer | None = None
    active_timers: Mapping[str, ActiveTimer] = {}
    instance: Any = None
    is_cancelled: bool = False
    is_erased: bool = False
