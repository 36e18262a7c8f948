"""Checks client results against each other, the log, and the citizens' states."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from paxos_ray.chaos.random_calls import Transfer, is_private_counter
from paxos_ray.core.position import Position
from paxos_ray.machines.replica.log_entries import LogEntry, LogOperation
from paxos_ray.simulation.histories.exactly_once import (
    AppliedOperation,
    Attempt,
    OperationId,
    find_violations,
)
from paxos_ray.simulation.histories.history import CounterModel, InvalidHistory, Operation
from paxos_ray.simulation.histories.linearizability import TooManyOrders, check

MAX_LISTED = 10
"""The maximum number of errors that a check lists. The rest are only counted."""


@dataclass(frozen=True, slots=True)
class Check:
    """The result of one check.

    Attributes:
        says: A description of the data that was checked.
        wrong: The errors found, each as a sentence or a table.
    """

    name: str
    says: str
    wrong: tuple[str, ...] = ()

    @property
    def good(self) -> bool:
        """Whether the check found no errors."""
        return not self.wrong


def linearizable(history: Sequence[Operation]) -> Check:
    """Check that the calls are linearizable. An inconclusive check counts as failed."""
    unknown = sum(operation.returned is None for operation in history)
    objects = len({operation.object for operation in history})
    says = f"{len(history):,} calls of {objects} objects, {unknown:,} of unknown outcome"
    try:
        window = check(history)
    except (TooManyOrders, InvalidHistory) as error:
        return Check("linearizable", says, (f"not decided: {error}",))
    return Check("linearizable", says, () if window is None else (str(window),))


class CallReport(NamedTuple):
    """A client's report on a call, sent once before the call and once with the outcome.

    Attributes:
        number: Identifies the call within its client.
        ended: When the client received the result or stopped waiting. None in the first report.
    """

    number: int
    operation: Operation
    ended: int | None = None


class CallHistory:
    """The calls made by all clients. Duplicate reports count once."""

    def __init__(self, run: str) -> None:
        self._run = run
        self._calls: dict[tuple[str, int], CallReport] = {}
        self.transfers: dict[str, Transfer] = {}
        self.errors: list[str] = []
        self.answered = 0

    def add(self, reports: Iterable[CallReport | Transfer | str]) -> None:
        """Add a client's reports, in any order.

        A call's initial report never overwrites the report of its outcome.
        """
        for report in reports:
            if isinstance(report, str):
                self.errors.append(report)
                continue
            if isinstance(report, Transfer):
                self.transfers[report.id] = report
                continue
            key = (report.operation.client, report.number)
            known = self._calls.get(key)
            if known is None or known.ended is None:
                self._calls[key] = report
                if report.operation.returned is not None:
                    self.answered += 1

    def calls(self) -> list[CallReport]:
        """Return all calls, ordered by start time."""
        return sorted(self._calls.values(), key=lambda report: report.operation.invoked)

    def shared(self) -> list[Operation]:
        """Return the calls to objects that several clients share."""
        return [call.operation for call in self.calls() if not self._is_owned(call)]

    def owned(self) -> list[Operation]:
        """Return the calls to private counters, which only one client uses."""
        return [call.operation for call in self.calls() if self._is_owned(call)]

    def _is_owned(self, call: CallReport) -> bool:
        return is_private_counter(self._run, call.operation.object)


class ObservedLog:
    """The operations on private counters, as read from the log during the run.

    `wrong` collects the errors found in the log.
    """

    def __init__(self, run: str) -> None:
        self.applied: dict[OperationId, AppliedOperation] = {}
        self.wrong: list[str] = []
        self.entries = 0
        self._run = run
        self._model = CounterModel()
        self._states: dict[str, int] = {}
        self._last: Position | None = None

    def add(self, entry: LogEntry) -> None:
        """Add the next log entry."""
        self.entries += 1
        if self._last is not None and entry.position <= self._last:
            self.wrong.append(f"the log has {entry.position} after {self._last}")
        self._last = entry.position
        for operation in entry.operations:
            if entry.session is not None and is_private_counter(self._run, operation.object):
                self._apply((entry.session, operation.sequence), operation, entry.position)

    def _apply(self, place: OperationId, operation: LogOperation, position: Position) -> None:
        name, call = operation.object, (operation.object, operation.method, operation.arguments)
        state = self._states.get(name, 0)
        self._states[name], result = self._model.step(state, operation.method, operation.arguments)
        if operation.value != result:
            self.wrong.append(
                f"{position}: {call} returned {operation.value!r} instead of {result!r}"
            )
        before = self.applied.get(place)
        if before is not None:
            self.wrong.append(
                f"{call} was applied at {before.position} and again at {position}, both times as "
                f"number {place[1]} of session {place[0]}"
            )
        self.applied[place] = AppliedOperation(call, result, position)


def exactly_once(owned: Sequence[Operation], log: ObservedLog) -> Check:
    """Check the calls to private counters against the log.

    The log must contain each acknowledged operation exactly once and with the same result, each
    operation with an unknown outcome at most once, and no others.
    """
    places: dict[Any, list[OperationId]] = {}
    for place, applied in log.applied.items():
        places.setdefault(applied.call, []).append(place)
    attempts = []
    for operation in owned:
        call = (operation.object, operation.method, operation.arguments)
        known = operation.returned is not None
        at = tuple(places.get(call, ()))
        attempts.append(Attempt(operation.client, call, at, known, operation.result))
    wrong = [*log.wrong, *find_violations(log.applied, attempts)]
    acknowledged = sum(attempt.acknowledged for attempt in attempts)
    says = (
        f"{acknowledged:,} acknowledged and {len(attempts) - acknowledged:,} other operations "
        f"compared with {log.entries:,} entries of the log"
    )
    return Check("exactly once", says, abridged(wrong))


def same_state(digests: Mapping[str, str | None], divergences: Sequence[object]) -> Check:
    """Check that all citizens end up in the same state and no audit found a divergence."""
    wrong = [f"an audit has found {divergence}" for divergence in divergences]
    wrong += [f"{id} did not return a digest" for id, digest in digests.items() if digest is None]
    if len(set(digests.values())) != 1:
        wrong.append(", ".join(f"{id}: {str(digest)[:16]}" for id, digest in digests.items()))
    return Check("same state", f"the states of {len(digests)} citizens", abridged(wrong))


def healed(errors: Sequence[str]) -> Check:
    """Check that the island recovered after each round of faults and after the run."""
    return Check("healed", "the status after each round and after the run", abridged(errors))


def tried(requested: Iterable[str], took_place: Mapping[str, int]) -> Check:
    """Check that every requested kind of fault was injected, and therefore tested."""
    kinds = list(requested)
    wrong = [
        f"{kind} was requested, but never took place" for kind in kinds if not took_place[kind]
    ]
    return Check("all tried", f"{len(kinds)} kinds of fault", abridged(wrong))


def undisturbed(errors: Sequence[str], answered: int) -> Check:
    """Check that clients received responses, and no errors that the faults cannot explain."""
    counts = Counter(errors)
    wrong = [f"{error} ({count} times)" for error, count in counts.most_common()]
    if not answered:
        wrong.append("no call was answered")
    return Check("no other errors", f"{answered:,} answers", abridged(wrong))


def abridged(wrong: Sequence[str]) -> tuple[str, ...]:
    """Return the first `MAX_LISTED` errors, followed by a count of the rest."""
    more = len(wrong) - MAX_LISTED
    return (*wrong[:MAX_LISTED], *([f"and {more:,} more"] if more > 0 else []))
