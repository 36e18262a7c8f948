"""What a context knows about the code that it was created for."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from paxos_ray.durable.data.effects import ActiveTimer, FiredTimer
from paxos_ray.durable.data.protocol import Keyed


class DetachedInvocation(NamedTuple):
    """The invocation of a workflow or step, or of a method whose turn has finished.

    A running method's `Turn` has the same attributes. Unlike a turn, this holds no reference to the
    host's actor record, so the host can evict the actor while the context is still alive.

    Attributes:
        actor_key: The encoded key of the invoked actor.
        id: A unique ID that stays the same each time the invocation is executed.
        method: The name of the invoked method; empty for a step.
        attempts: How many times the invocation has already failed.
        is_call: Whether a caller is waiting for the result.
        keyed: The call's idempotency key, if any.
        timer: The timer that triggered the invocation, if any.
        active_timers: The actor's timers by name, excluding this invocation's changes.
        instance: The actor `Instance` that the invocation runs on, if any.
        is_cancelled: Whether the invocation's turn was abandoned.
        is_erased: Whether the actor was erased while the turn's method was running.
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
