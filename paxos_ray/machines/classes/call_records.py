"""Calls of a user's object, as its journal stores them and as another process receives them.

They are tuples of plain values, in a form that all releases since 0.1.0 read.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, Protocol

from paxos_ray.core.position import Position
from paxos_ray.machines.context import MISSED, Context, Event, Reading
from paxos_ray.machines.level import FIRST
from paxos_ray.machines.replies import Reply

A_DEED = 1 << 10
"""Added to the size of a call's arguments, in bytes: repeating a call takes as long as unpickling
about this much."""

CallRecord = tuple[Any, ...]
"""The kind of call, its data, and the position, stamp, session, index, level (above 1), clock
(if it is set) and `keyed` (if it is true) of its context."""


def call_record(verb: str, data: Any, context: Context) -> CallRecord:
    """The record of a `call`, whose data are the method and the packed arguments, or of a hook,
    whose data are its arguments."""
    (government, entry), (of, at) = context.position, context.session
    deed = (verb, data, (government, entry), context.stamp, (of, at), context.index)
    if context.keyed:
        return (*deed, context.level, context.clock, True)
    if context.clock is not None:
        return (*deed, context.level, context.clock)
    return deed if context.level == FIRST else (*deed, context.level)


def context_of(deed: CallRecord, object: str, events: list[Event] | None = None) -> Context:
    """A context that looks the same to a method as the one that the call was made in."""
    _, _, position, stamp, session, index, *higher = deed
    where = Position(*position), stamp, Position(*session)
    level = higher[0] if higher else FIRST
    clock = higher[1] if len(higher) > 1 else None
    context = Context(*where, index=index, object=object, events=events, level=level, clock=clock)
    context.keyed = len(higher) > 2
    return context


def method_of(deed: CallRecord) -> str:
    """The name of the method or hook that was called."""
    name: str = deed[1][0] if deed[0] == "call" else deed[0]
    return name


def weight_of(deed: CallRecord) -> int:
    """The cost of repeating the call, in bytes."""
    return A_DEED + (len(deed[1][1]) if deed[0] == "call" else 0)


class CallOutcome(NamedTuple):
    """The result of a call: the reply (None for a hook, unless it failed), key and value of each
    event, when the object's hook `tick` is due next, how many seconds of work it took, and the
    timers that it has ordered."""

    reply: Reply | None
    events: Sequence[tuple[Any, Any]] = ()
    due: int | None = None
    took_s: float = 0.0
    orders: Sequence[tuple[str, tuple[Any, ...] | None]] = ()

    def publish(self, context: Context) -> None:
        """Publish the events in `context`."""
        for key, value in self.events:
            if value is MISSED:
                context.miss()
            else:
                context.publish(value, key)


class ObjectProcess(Protocol):
    """An object that lives in another process. Its methods wait for the result. If that process has
    died, this one must end, too, as it cannot stay equal to the other replicas."""

    due: int | None
    """When the object was due after it was loaded."""

    def do(self, deed: CallRecord) -> CallOutcome:
        """Call the method or the hook."""
        ...

    def ask(self, method: str, payload: bytes, reading: Reading) -> Reply:
        """Call a query."""
        ...

    def upgrade(self, successor: tuple[Any, ...], deed: CallRecord) -> tuple[CallOutcome, bytes]:
        """Let an object of another class take over the state: a `Successor`. `deed` has the place
        in the log. Returns its checkpoint, too. If that fails, the old object continues."""
        ...

    def aside(self, what: str) -> Callable[[], bytes]:
        """Begin to make a `checkpoint`, or the `likeness` of the present state, while the object
        serves further calls. The function that this returns waits for the result, in any thread.
        Both raise `CannotSnapshot`."""
        ...
