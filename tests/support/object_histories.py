"""Object histories in a form that their models can check.

Clients know the times and results of their calls. The log supplies the rest: each call's session,
which calls with unknown outcomes were never applied (these are omitted), and when sessions and
leases ended. Each such ending is added as a call by "nobody". It can start once the calls applied
before it have started, and it returns as soon as any call applied after it returns.
"""

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from paxos_ray.core.log import Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.operations import Operation as Call
from paxos_ray.simulation.histories.history import HistoryRecorder, OpenCall, Operation
from tests.simulator.workloads.clients import SimulatedClient
from tests.simulator.workloads.models import CallContext
from tests.simulator.workloads.reference_replay import ReferenceReplay


class Ending(NamedTuple):
    """A session or lease that ended on its own before the entry at `position` was applied.

    See `ReferenceReplay._apply_expiration`.
    """

    position: Position
    object: str
    method: str
    session: Position
    arguments: tuple[Any, ...]


def as_modeled(call: Call) -> Call:
    """Return the queue call that this one equals as long as no offer lapses, which models omit."""
    name, method, arguments = call
    if method == "await_offer":
        return name, "claim", arguments[1:]
    return (name, "confirm", arguments) if method == "confirm_offer" else call


class Replay(ReferenceReplay):
    """A replay that also records `endings` and operations' log locations (`operation_ids`)."""

    def __init__(self, entries: Iterable[Entry]) -> None:
        self.endings: list[Ending] = []
        self._contexts: list[CallContext] = []
        super().__init__(entries)
        self.operation_ids = dict(zip(self.applied, self._contexts, strict=True))

    def _without_kind(self, call: Call) -> Call:
        return as_modeled(super()._without_kind(call))

    def _perform(self, call: Call, context: CallContext) -> Any:
        self._contexts.append(context)
        return super()._perform(call, context)

    def _apply_expiration(
        self, entry: Entry, name: str, method: str, session: Position, arguments: tuple[Any, ...]
    ) -> None:
        before = self.states[name]
        super()._apply_expiration(entry, name, method, session, arguments)
        if self.states[name] != before:
            self.endings.append(Ending(entry.position, name, method, session, arguments))


class AppliedCall(NamedTuple):
    """An applied call with its session, log position and result (None if never received)."""

    call: Call
    session: Position
    context: CallContext
    position: Position
    acknowledged: bool
    result: Any
    operation: Operation


def applied_calls(
    recorder: HistoryRecorder, clients: Iterable[SimulatedClient], replay: Replay
) -> list[AppliedCall]:
    """Return all applied calls in log order."""
    found: list[AppliedCall] = []
    for client in clients:
        for write in client.writes:
            operation = recorder.operation(write.open)
            assert operation is not None
            for place in write.operation_ids:
                if place in replay.applied:
                    context, position = replay.operation_ids[place], replay.applied[place].position
                    context = context._replace(stamp=None)
                    known = write.acknowledged, write.result, operation
                    found.append(AppliedCall(write.call, place[0], context, position, *known))
    return sorted(found, key=lambda call: (call.position, call.context.place))


def history(
    recorder: HistoryRecorder,
    reads: Iterable[OpenCall],
    calls: Sequence[AppliedCall],
    replay: Replay,
) -> list[Operation]:
    """Return the history of all objects, for the models to check."""
    operations = [
        _of(call.operation, call.context) for call in calls if call.call[0] in replay.kinds
    ]
    for read in reads:
        operation = recorder.operation(read)
        if operation is not None and operation.returned is not None:
            operations.append(_of(operation, CallContext((0, 0), None)))
    operations += [
        _ending(ending, [call for call in calls if call.call[0] == ending.object])
        for ending in replay.endings
    ]
    return operations


def _of(operation: Operation, context: CallContext) -> Operation:
    return operation._replace(arguments=(context, *operation.arguments))


def _ending(ending: Ending, calls: Sequence[AppliedCall]) -> Operation:
    before = [c.operation.invoked for c in calls if c.position < ending.position]
    after = [
        c.operation.returned
        for c in calls
        if c.position >= ending.position and c.operation.returned is not None
    ]
    invoked = max(before, default=0)
    returned = max(invoked, min(after)) if after else None
    context = CallContext((ending.session.government, ending.session.entry), None)
    arguments = (context, *ending.arguments)
    return Operation("nobody", ending.object, ending.method, arguments, invoked, returned)
