"""Replays a log against the object models to compute the correct results and states.

The session rules are reimplemented here without `machines.replica.sessions`, so that a bug there
shows up as a difference:

1. A session is named after the position of the entry that opens it. It expires once more than its
   lifetime has passed in log time since it was opened or last used by a batch.
2. For a batch in an open session, the operations after the last applied sequence number are applied
   in order. If the batch starts after the next number, there is a gap, and nothing is applied.
3. Before an entry is applied, the sessions that have expired by its stamp end, in deadline order.
   Then all expired leases and TTLs end, object by object.
"""

from collections.abc import Iterable, Iterator
from typing import Any

from paxos_ray.core.log import Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.errors import Malformed
from paxos_ray.machines.operations import Batch, Close, Open, decode, kind_in_name
from paxos_ray.machines.operations import Operation as Call
from paxos_ray.simulation.histories.exactly_once import AppliedOperation, OperationId
from paxos_ray.simulation.histories.history import CounterModel
from tests.simulator.workloads.bank_calls import from_operation
from tests.simulator.workloads.models import BANK, MODELS, CallContext, expired_keys

NO_SESSION = Position(0, 0)


class _Session:
    def __init__(self, lifetime_ms: int, stamp: int) -> None:
        self.lifetime_ms = lifetime_ms
        self.used = stamp
        self.last = 0  # sequence number

    @property
    def deadline(self) -> int:
        return self.used + self.lifetime_ms


class ReferenceReplay:
    """The result of a replay.

    Attributes:
        applied: The operations that were applied.
        states: The final state of each object's model.
        moments: The number of each change in log order, by operation ID.
        kinds: The kind of each object that was created explicitly or by a call that names its kind.
            All other objects are counters.
    """

    def __init__(self, entries: Iterable[Entry]) -> None:
        self.applied: dict[OperationId, AppliedOperation] = {}
        self.kinds: dict[str, str] = {}
        self.states: dict[str, Any] = {}
        self.moments: dict[OperationId, int] = {}
        self.stamp = 0
        self._changes: list[tuple[str, Any]] = []  # after each change: the object, and its state
        self._sessions: dict[Position, _Session] = {}
        for entry in entries:
            self._expire(entry)
            if entry.position.entry:
                self._replay_entry(entry)

    def query(self, name: str, method: str, *arguments: Any) -> Any:
        """Return a query's correct result at the end of the log."""
        context = CallContext((0, 0), self.stamp)
        model = MODELS[self.kinds[name]]
        return model.step(self.states[name], method, (context, *arguments))[1]

    def states_since(self, name: str, moment: int) -> Iterator[tuple[int, Any]]:
        """Yield (moment, state) for the object at `moment` and after each later change."""
        state = MODELS[name].initial
        for number, (changed, after) in enumerate(self._changes, 1):
            if changed == name and number > moment:
                yield moment, state
                moment = number
            state = after if changed == name else state
        yield moment, state

    def _expire(self, entry: Entry) -> None:
        self.stamp = stamp = entry.stamp
        expired = [(s.deadline, name) for name, s in self._sessions.items() if s.deadline < stamp]
        for _, session in sorted(expired):
            self._end_session(entry, session)
        for name in sorted(self.kinds):
            over = expired_keys(MODELS[self.kinds[name]], self.states[name], stamp)
            if over:
                self._apply_expiration(entry, name, "over", NO_SESSION, (over,))

    def _end_session(self, entry: Entry, session: Position) -> None:
        if self._sessions.pop(session, None) is not None:
            for name in sorted(self.kinds):
                self._apply_expiration(entry, name, "session_ended", session, ())

    def _apply_expiration(
        self, entry: Entry, name: str, method: str, session: Position, arguments: tuple[Any, ...]
    ) -> None:
        """Expire part of an object's state, such as a lease, before applying the entry.

        `method` is `session_ended`, or `over` for leases and TTLs, which have no session.
        """
        context = CallContext((session.government, session.entry), entry.stamp)
        model = MODELS[self.kinds[name]]
        self.states[name], _ = model.step(self.states[name], method, (context, *arguments))
        self._changes.append((name, self.states[name]))

    def _replay_entry(self, entry: Entry) -> None:
        try:
            body = decode(entry.body)
        except Malformed:
            return
        if isinstance(body, Open):
            self._sessions[entry.position] = _Session(body.lifetime_ms, entry.stamp)
        elif isinstance(body, Close):
            self._end_session(entry, body.session)
        elif isinstance(body, Batch) and (session := self._sessions.get(body.session)) is not None:
            session.used = entry.stamp
            if body.first <= session.last + 1:
                self._apply(entry, body, session)

    def _apply(self, entry: Entry, batch: Batch, session: _Session) -> None:
        name, position = batch.session, entry.position
        for index, operation in enumerate(batch.operations):
            sequence = batch.first + index
            if sequence > session.last:
                session.last = sequence
                call = self._without_kind(from_operation(operation))
                context = CallContext(
                    (name.government, name.entry), entry.stamp, (str(position), index)
                )
                self.applied[(name, sequence)] = AppliedOperation(
                    call, self._perform(call, context), position
                )
                self._changes.append((call[0], self.states.get(call[0])))
                self.moments[(name, sequence)] = len(self._changes)

    def _without_kind(self, call: Call) -> Call:
        """Strip any object kind from a call's method name.

        The first call that names a kind creates the object.
        """
        name, method, arguments = call
        kind = kind_in_name(method)
        if kind is None:
            return call
        self._create(name, kind)
        assert self.kinds[name] == kind, f"{call} is meant for another object"
        return name, method[len(kind) + 1 :], arguments

    def _perform(self, call: Call, context: CallContext) -> Any:
        name, method, arguments = call
        if name == BANK and name not in self.kinds:
            self._create(BANK, BANK)
        if name == "":
            assert method == "create"
            return self._create(*arguments)
        if name not in self.kinds:
            model: Any = CounterModel()
            state = self.states.get(name, model.initial)
        else:
            model, state = MODELS[self.kinds[name]], self.states[name]
            arguments = (context, *arguments)
        self.states[name], result = model.step(state, method, arguments)
        return result

    def _create(self, name: str, kind: str) -> bool:
        if name in self.kinds:
            return False
        self.kinds[name], self.states[name] = kind, MODELS[kind].initial
        return True
