"""What a context knows about the code that it was created for."""

from collections.abc import Mapping
from typing import Any, NamedTuple, Protocol

from paxos_ray.durable.data.effects import ActiveTimer, FiredTimer
from paxos_ray.durable.data.protocol import Keyed


class Invocation(Protocol):
    """One invocation of a method, workflow or step. For a method, this is its `Turn`."""

    @property
    def actor_key(self) -> str:
        """The encoded key of the invoked actor."""

    @property
    def id(self) -> str:
        """A unique ID that stays the same each time the invocation is executed."""

    @property
    def method(self) -> str:
        """The name of the invoked method; empty for a step."""

    @property
    def attempts(self) -> int:
        """How many times the invocation has already failed."""

    @property
    def is_call(self) -> bool:
        """Whether a caller is waiting for the result."""

    @property
    def keyed(self) -> Keyed | None:
        """The call's idempotency key, if any."""

    @property
    def timer(self) -> FiredTimer | None:
        """The timer that triggered the invocation, if any."""

    @property
    def active_timers(self) -> Mapping[str, ActiveTimer]:
        """The actor's timers by name, excluding this invocation's changes."""

    @property
    def instance(self) -> Any:
        """The actor `Instance` that the invocation runs on, if any."""

    @property
    def is_cancelled(self) -> bool:
        """Whether the invocation's turn was abandoned."""

    @property
    def is_erased(self) -> bool:
        """Whether the actor was erased while the turn's method was running."""


class DetachedInvocation(NamedTuple):
    """The `Invocation` for a run, a step or a finished turn.

    It holds no reference to the host's actor record, so the host can evict the actor while the
    context is still alive.
    """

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
