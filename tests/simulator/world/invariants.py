"""The invariants, with one checker each. They run after every input to any citizen."""

from collections.abc import Callable, Mapping
from typing import Any, override

from paxos_ray.core.government import Government
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.messages import Register
from paxos_ray.core.position import Ballot, Position
from tests.simulator.world.citizen import OpenTicket, SimulatedCitizen
from tests.simulator.world.government_rules import InvalidChange, change_between
from tests.simulator.world.monitor import Checker, GlobalLog
from tests.simulator.world.protocol_text import describe_government


class OneEntry(Checker):
    """No two citizens have committed different entries at the same position."""

    name = "one entry per position"

    @override
    def repeated_commit(self, citizen: SimulatedCitizen, entry: Entry, known: Entry) -> None:
        if entry != known:
            self.fail(f"{citizen} has {_describe(entry)}, another citizen has {_describe(known)}")


class OneLog(Checker):
    """All logs are prefixes of one log.

    A new entry follows the last entry that any citizen has committed.
    """

    name = "one log"

    @override
    def first_commit(self, citizen: SimulatedCitizen, entry: Entry) -> None:
        tip = self.global_log.tip
        if entry.previous != tip or entry.position <= tip:
            self.fail(
                f"{citizen} has {entry.position} after {entry.previous}, the log ends at {tip}"
            )

    @override
    def log_moved(self, citizen: SimulatedCitizen, before: Position, top: Position) -> None:
        if top < before:
            self.fail(f"the log of {citizen} went back from {before} to {top}")


class SameBallot(Checker):
    """Citizens that accept an entry at the same ballot and position accept the same entry."""

    name = "same ballot, same register"

    def __init__(self, global_log: GlobalLog) -> None:
        super().__init__(global_log)
        self._recorded: dict[tuple[Ballot, Position], Entry] = {}

    @override
    def accepted(
        self, citizen: SimulatedCitizen, before: Register | None, register: Register
    ) -> None:
        ballot, recorded = register.ballot, self._recorded
        for entry in register.entries:
            known = recorded.setdefault((ballot, entry.position), entry)
            if known is not entry and known != entry:
                self.fail(
                    f"at {ballot} {citizen} has accepted {_describe(entry)}, "
                    f"another citizen {_describe(known)}"
                )


class CitizensChecker(Checker):
    """A checker that compares citizens. `incarnations` holds all that ever existed."""

    def __init__(
        self, global_log: GlobalLog, incarnations: Mapping[tuple[str, Any], SimulatedCitizen]
    ) -> None:
        super().__init__(global_log)
        self._incarnations = incarnations

    def member(self, government: Government, id: str) -> SimulatedCitizen | None:
        """Return the citizen that the government lists under this ID, if it ever started."""
        return self._incarnations.get((id, government.citizens[id].cookie))


class Chosen(CitizensChecker):
    """A committed entry was accepted by a strict majority of the parliament.

    A new government was also accepted by a majority of its own parliament. Dead citizens count.
    """

    name = "committed is recorded by a majority"

    @override
    def first_commit(self, citizen: SimulatedCitizen, entry: Entry) -> None:
        governments = self.global_log.governments[-1:]
        if entry.position.entry == 0:
            governments = [*governments, entry.body]
        for government in governments:
            holders = [
                id for id in government.parliament if self._has(government, id, citizen, entry)
            ]
            if len(holders) < government.quorum:
                line = describe_government(government)
                self.fail(
                    f"{citizen} has committed {entry.position}, "
                    f"which only {holders} have, of {line}"
                )

    def _has(
        self, government: Government, id: str, citizen: SimulatedCitizen, entry: Entry
    ) -> bool:
        member = self.member(government, id)
        if member is None or member is citizen:
            return member is citizen
        register = member.register
        return member.top >= entry.position or (register is not None and entry in register.entries)


class NothingLost(Checker):
    """An acknowledged entry matches the client's proposal and is in every longer log."""

    name = "no acknowledged entry is lost"

    @override
    def first_commit(self, citizen: SimulatedCitizen, entry: Entry) -> None:
        acknowledged = self.global_log.acknowledged
        if entry.previous < acknowledged and entry.position != acknowledged:
            self.fail(
                f"{citizen} has {entry.position} after {entry.previous}, without {acknowledged}"
            )

    @override
    def settled(
        self, citizen: SimulatedCitizen, ticket: OpenTicket, position: Position | None
    ) -> None:
        if position is None:
            return
        if position > citizen.top:
            self.fail(
                f"{citizen} reports {position} for {ticket}, and has committed only {citizen.top}"
            )
        entry = self.global_log.entries.get(position)
        if ticket.kind == "write" and (entry is None or entry.body != ticket.subject):
            self.fail(f"{citizen} reports {position} for {ticket}, where there is {entry}")


class NothingTwice(Checker):
    """No proposal is in the log twice, and no ticket has two outcomes."""

    name = "nothing twice"

    def __init__(self, global_log: GlobalLog) -> None:
        super().__init__(global_log)
        self._positions: dict[object, Position] = {}

    @override
    def first_commit(self, citizen: SimulatedCitizen, entry: Entry) -> None:
        if entry.position.entry:
            position = self._positions.setdefault(entry.body, entry.position)
            if position != entry.position:
                self.fail(f"{entry.body} is at {position} and at {entry.position}")

    @override
    def settled(
        self, citizen: SimulatedCitizen, ticket: OpenTicket, position: Position | None
    ) -> None:
        if ticket.kind == "unknown":
            self.fail(
                f"{citizen} reports ticket {ticket.number}, "
                "which does not exist or was reported before"
            )


class FreshReads(Checker):
    """A read reflects everything that was acknowledged before it started, including other reads."""

    name = "no stale read"

    @override
    def settled(
        self, citizen: SimulatedCitizen, ticket: OpenTicket, position: Position | None
    ) -> None:
        if ticket.kind != "read" or position is None:
            return
        floor = ticket.subject
        if position < floor:
            self.fail(
                f"{citizen} confirms a read as of {position}, asked when {floor} was acknowledged"
            )
        state = citizen.application.state
        if citizen.stateful and state.applied < position:
            self.fail(
                f"{citizen} confirms a read as of {position}, and has applied {state.applied}"
            )


class OneState(Checker):
    """Citizens that have applied the log up to the same position have the same state."""

    name = "one state"

    @override
    def log_moved(self, citizen: SimulatedCitizen, before: Position, top: Position) -> None:
        self._compare(citizen)

    @override
    def settled(
        self, citizen: SimulatedCitizen, ticket: OpenTicket, position: Position | None
    ) -> None:
        self._compare(citizen)

    def _compare(self, citizen: SimulatedCitizen) -> None:
        """Compare the citizen's state with other citizens' at the same position."""
        state = citizen.application.state
        expected = self.global_log.states.get(state.applied)
        if state != expected:
            self.fail(f"{citizen} has {state}, and should have {expected}")


class ValidGovernments(Checker):
    """Consecutive governments differ by one change, or an election that keeps all seats.

    Citizens keep their incarnation IDs.
    """

    name = "valid governments"

    def __init__(self, global_log: GlobalLog, size: int, floor: int) -> None:
        super().__init__(global_log)
        self._size = size
        self._floor = floor

    @override
    def first_commit(self, citizen: SimulatedCitizen, entry: Entry) -> None:
        if entry.position.entry:
            return
        governments = self.global_log.governments
        government: Government = entry.body
        if entry.position != government.position:
            self.fail(f"{government.position} is written at {entry.position}")
        if not governments:
            if government.position != Position(1, 0) or len(government.citizens) != 1:
                self.fail(f"the first government is {describe_government(government)}")
            return
        try:
            change = change_between(governments[-1], government, self._size, self._floor)
        except InvalidChange as error:
            between = describe_government(governments[-1]), describe_government(government)
            self.fail(f"{error}: {' becomes '.join(between)}")
        self.global_log.changes[change] += 1


class Positions(Checker):
    """A citizen's promised ballot never decreases, and it accepts only at that ballot."""

    name = "promises are kept"

    @override
    def promised(self, citizen: SimulatedCitizen, before: Ballot, ballot: Ballot) -> None:
        if ballot < before:
            self.fail(f"{citizen} had promised {before}, and now {ballot}")

    @override
    def accepted(
        self, citizen: SimulatedCitizen, before: Register | None, register: Register
    ) -> None:
        known = before.entries if before is not None and before.ballot == register.ballot else ()
        if register.ballot != citizen.promised and register.entries[-1] not in known[-1:]:
            self.fail(
                f"{citizen} has accepted entries at {register.ballot} "
                f"and promised {citizen.promised}"
            )


class Attached(Checker):
    """Accepted entries continue the citizen's log. Otherwise its promises would be meaningless."""

    name = "registers follow the log"

    @override
    def holds_accepted(self, citizen: SimulatedCitizen, register: Register, top: Position) -> None:
        first = register.entries[0]
        if first.previous != top:
            self.fail(
                f"{citizen} is at {top} and has accepted {first.position} after {first.previous}"
            )


class Minimum(CitizensChecker):
    """Trimming never leaves the parliament without the data it needs.

    Whenever the trim point moves or the government changes, a strict majority of the parliament has
    the application state and the log after the trim point.
    """

    name = "minimum"

    _highest = NOTHING

    @override
    def first_commit(self, citizen: SimulatedCitizen, entry: Entry) -> None:
        if entry.position.entry == 0 and self._highest > NOTHING:
            self._check(entry.body, f"{citizen} commits {entry.position}")

    @override
    def trimmed(self, citizen: SimulatedCitizen, minimum: Position) -> None:
        government = citizen.legislator.government
        if minimum <= self._highest or government is None:
            return
        self._highest = minimum
        self._check(government, f"{citizen} trims up to {minimum} under {government.position}")

    def _check(self, government: Government, action: str) -> None:
        holders = [id for id in government.parliament if self._has(government, id)]
        if len(holders) < government.quorum:
            self.fail(
                f"{action}: of the parliament {government.parliament} only {holders} have "
                f"the state, and the log after {self._highest}"
            )

    def _has(self, government: Government, id: str) -> bool:
        member = self.member(government, id)
        return member is not None and member.stateful and member.top >= self._highest


class Receipts(CitizensChecker):
    """Membership changes are not reported early.

    A citizen's addition or removal is reported only once it is committed and known to the leader's
    entire majority.
    """

    name = "receipts"

    @override
    def settled(
        self, citizen: SimulatedCitizen, ticket: OpenTicket, position: Position | None
    ) -> None:
        government = citizen.legislator.government
        if position is None or government is None or ticket.kind not in ("embark", "emigrate"):
            return
        subject: SimulatedCitizen = ticket.subject
        if government.lists(subject.id, subject.cookie) != (ticket.kind == "embark"):
            line = describe_government(government)
            self.fail(f"{citizen} reports that {ticket.kind} {subject} is done, under {line}")
        for id in government.majority:
            member = self._incarnations[(id, government.citizens[id].cookie)]
            if member.top < position:
                self.fail(
                    f"{citizen} reports {position} for {ticket.kind}, {member} is at {member.top}"
                )


class Stamps(Checker):
    """Stamps never decrease, and log time never outruns real time, despite clock skew."""

    name = "stamps"

    def __init__(self, global_log: GlobalLog, now: Callable[[], int]) -> None:
        super().__init__(global_log)
        self._now = now

    @override
    def first_commit(self, citizen: SimulatedCitizen, entry: Entry) -> None:
        if not self.global_log.chain:
            return
        entries = self.global_log.entries
        before = entries[self.global_log.tip].stamp
        founded = entries[self.global_log.chain[0]].stamp
        if not before <= entry.stamp <= founded + self._now():
            self.fail(
                f"{entry.position} is stamped {entry.stamp - founded} ms after the founding, the "
                f"entry before it {before - founded} ms; {self._now()} ms have passed"
            )


def _describe(entry: Entry) -> str:
    """Describe an entry's position, body and previous position."""
    body = entry.body if entry.position.entry else describe_government(entry.body)
    return f"{entry.position} {body} after {entry.previous}"
