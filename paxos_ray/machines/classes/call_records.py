"""Records of calls to a user object, as stored in its journal or sent to its process.

Records are tuples of plain values, in a format that every release since 0.1.0 can read.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

from paxos_ray.core.position import Position
from paxos_ray.machines.context import Context, Event
from paxos_ray.machines.level import FIRST
from paxos_ray.machines.replies import ERROR, RAISED, Reply

RECORD_COST_BYTES = 1 << 10
"""The fixed cost of replaying a call, added to the size of its arguments.

Replaying a call takes about as long as unpickling this many bytes.
"""

CallRecord = tuple[Any, ...]
"""The kind of call and its data, followed by the fields of its context.

The fields are position, stamp, session, index, level (if above 1), clock (if set), `keyed` (if
true) and `full` (if any store is full).
"""


def call_record(kind: str, data: Any, context: Context) -> CallRecord:
    """Build the record of a method call or a hook.

    For kind `call`, `data` is the method name and the packed arguments. For a hook, it is the
    hook's arguments.
    """
    position, session = tuple(context.position), tuple(context.session)
    record = (kind, data, position, context.stamp, session, context.index)
    if context.full:
        return (*record, context.level, context.clock, context.keyed, context.full)
    if context.keyed:
        return (*record, context.level, context.clock, True)
    if context.clock is not None:
        return (*record, context.level, context.clock)
    return record if context.level == FIRST else (*record, context.level)


def context_of(record: CallRecord, object: str, events: list[Event] | None = None) -> Context:
    """Rebuild a context that a method cannot distinguish from the original call's."""
    _, _, position, stamp, session, index, *optional = record
    where = Position(*position), stamp, Position(*session)
    level = optional[0] if optional else FIRST
    clock = optional[1] if len(optional) > 1 else None
    context = Context(*where, index=index, object=object, events=events, level=level, clock=clock)
    context.keyed = len(optional) > 2 and optional[2]
    context.full = optional[3] if len(optional) > 3 else ()
    return context


def method_of(record: CallRecord) -> str:
    """Return the name of the method or hook that was called."""
    name: str = record[1][0] if record[0] == "call" else record[0]
    return name


def replay_cost(record: CallRecord) -> int:
    """Return the cost of replaying the call, in bytes."""
    return RECORD_COST_BYTES + argument_bytes(record)


def argument_bytes(record: CallRecord) -> int:
    """Return the size of the call's packed arguments."""
    return len(record[1][1]) if record[0] == "call" else 0


class CallOutcome(NamedTuple):
    """The result of running a method or a hook.

    Only an object that runs in its own process fills in `events`, `due` and `took_s`.

    Attributes:
        reply: The reply, or None for a hook that succeeded.
        orders: The timers that the call set or cancelled, and the messages it sent.
        events: The key and value of each event.
        due: When the object's `tick` hook is next due.
        took_s: The call's CPU time.
    """

    reply: Reply | None
    orders: Sequence[tuple[str, tuple[Any, ...] | None]] = ()
    events: Sequence[tuple[Any, Any]] = ()
    due: int | None = None
    took_s: float = 0.0

    @property
    def failed(self) -> bool:
        """Whether the call raised or was rejected."""
        return self.reply is not None and self.reply[0] in (ERROR, RAISED)
