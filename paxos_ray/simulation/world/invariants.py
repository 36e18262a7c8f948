"""The invariants, a checker each. They run after every input to any citizen."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from paxos_ray.core.describe import describe_government
from paxos_ray.core.government import Government
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.messages import Register
from paxos_ray.core.position import Ballot, Position
from paxos_ray.simulation.world.citizen import SimulatedCitizen, Ticket
from paxos_ray.simulation.world.government_rules import InvalidChange, change_between
from paxos_ray.simulation.world.monitor import Checker, History


class OneEntry(Checker):
    """No two citizens have committed different entries at the same position."""

    name = "one entry per position"

    def again(self, who: SimulatedCitizen, entry: Entry, known: Entry) -> None:
        if entry != known:
            self.fail(f"{who} has {_told(entry)}, another citizen has {_told(known)}")


class OneLog(Checker):
    """All logs are prefixes of one log: a new entry follows the last one that any citizen has
    committed."""

    name = "one log"

    def first(self, who: SimulatedCitizen, entry: Entry) -> None:
        tip = self.history.tip
        if entry.previous != tip or entry.position <= tip:
            self.fail(f"{who} has {entry.position} after {entry.previous}, the log ends at {tip}")

    def moved(self, who: SimulatedCitizen, before: Position, top: Position) -> None:
        if top < before:
            self.fail(f"the log of {who} went back from {before} to {top}")


class SameBallot(Checker):
    """Citizens that accept an entry at the same ballot and position accept the same entry."""

    name = "same ballot, same register"

    def __init__(self, history: History) -> None:
        super().__init__(history)
        self._recorded: dict[tuple[Ballot, Position], Entry] = {}

    def registered(
        self, who: SimulatedCitizen, before: Register | None, register: Register
    ) -> None:
        ballot, recorded = register.ballot, self._recorded
        for entry in register.entries:
            known = recorded.setdefault((ballot, entry.position), entry)
            if known is not entry and known != entry:
                self.fail(
                    f"at {ballot} {who} has accepted {_told(entry)}, another citizen {_told(known)}"
                )


class CitizensChecker(Checker):
    """A checker that compares citizens: `incarnations` has all that ever lived."""

    def __init__(
        self, history: History, incarnations: Mapping[tuple[str, Any], SimulatedCitizen]
    ) -> None:
        super().__init__(history)
        self._incarnations = incarnations

    def member(self, government: Government, id: str) -> SimulatedCitizen | None:
        """The citizen that the government lists under this id, if it was ever started."""
        return self._incarnations.get((id, government.citizens[id].cookie))


class Chosen(CitizensChecker):
    """A committed entry was accepted by a strict majority of the parliament; a new government also
    by a majority of its own parliament. Dead citizens count."""

    name = "committed is recorded by a majority"

    def first(self, who: SimulatedCitizen, entry: Entry) -> None:
        governments = self.history.governments[-1:]
        if entry.position.entry == 0:
            governments = [*governments, entry.body]
        for government in governments:
            having = [id for id in government.parliament if self._has(government, id, who, entry)]
            if len(having) < government.quorum:
                line = describe_government(government)
                self.fail(
                    f"{who} has committed {entry.position}, which only {having} have, of {line}"
                )

    def _has(self, government: Government, id: str, who: SimulatedCitizen, entry: Entry) -> bool:
        member = self.member(government, id)
        if member is None or member is who:
            return member is who
        register = member.register
        return member.top >= entry.position or (register is not None and entry in register.entries)


class NothingLost(Checker):
    """An acknowledged entry is what the client proposed, and every longer log contains it."""

    name = "no acknowledged entry is lost"

    def first(self, who: SimulatedCitizen, entry: Entry) -> None:
        acknowledged = self.history.acknowledged
        if entry.previous < acknowledged and entry.position != acknowledged:
            self.fail(f"{who} has {entry.position} after {entry.previous}, without {acknowledged}")

    def settled(self, who: SimulatedCitizen, ticket: Ticket, position: Position | None) -> None:
        if position is None:
            return
        if position > who.top:
            self.fail(f"{who} reports {position} for {ticket}, and has committed only {who.top}")
        entry = self.history.entries.get(position)
        if ticket.kind == "write" and (entry is None or entry.body != ticket.subject):
            self.fail(f"{who} reports {position} for {ticket}, where there is {entry}")


class NothingTwice(Checker):
    """No proposal is in the log twice, and no ticket has two outcomes."""

    name = "nothing twice"

    def __init__(self, history: History) -> None:
        super().__init__(history)
        self._places: dict[object, Position] = {}

    def first(self, who: SimulatedCitizen, entry: Entry) -> None:
        if entry.position.entry:
            place = self._places.setdefault(entry.body, entry.position)
            if place != entry.position:
                self.fail(f"{entry.body} is at {place} and at {entry.position}")

    def settled(self, who: SimulatedCitizen, ticket: Ticket, position: Position | None) -> None:
        if ticket.kind == "unknown":
            self.fail(
                f"{who} reports ticket {ticket.number}, which does not exist or was reported before"
            )


class FreshReads(Checker):
    """A read reflects everything that was acknowledged before it began, including other reads."""

    name = "no stale read"

    def settled(self, who: SimulatedCitizen, ticket: Ticket, position: Position | None) -> None:
        if ticket.kind != "read" or position is None:
            return
        floor = ticket.subject
        if position < floor:
            self.fail(
                f"{who} confirms a read as of {position}, asked when {floor} was acknowledged"
            )
        state = who.application.state
        if who.stateful and state.applied < position:
            self.fail(f"{who} confirms a read as of {position}, and has applied {state.applied}")


class OneState(Checker):
    """Citizens that have applied the log up to the same position have the same state."""

    name = "one state"

    def moved(self, who: SimulatedCitizen, before: Position, top: Position) -> None:
        self.look(who)

    def settled(self, who: SimulatedCitizen, ticket: Ticket, position: Position | None) -> None:
        self.look(who)

    def look(self, who: SimulatedCitizen) -> None:
        """Compare the state of `who` with that of others at the same position."""
        state = who.application.state
        expected = self.history.states.get(state.applied)
        if state != expected:
            self.fail(f"{who} has {state}, and should have {expected}")


class ValidGovernments(Checker):
    """From one government to the next there is one change, or an election that keeps all seats.
    Citizens keep their incarnation ids."""

    name = "valid governments"

    def __init__(self, history: History, size: int, floor: int) -> None:
        super().__init__(history)
        self._size = size
        self._floor = floor

    def first(self, who: SimulatedCitizen, entry: Entry) -> None:
        if entry.position.entry:
            return
        governments = self.history.governments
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
        self.history.changes[change] += 1


class Positions(Checker):
    """A citizen's promised ballot never goes down, and it accepts nothing at another ballot."""

    name = "promises are kept"

    def promised(self, who: SimulatedCitizen, before: Ballot, ballot: Ballot) -> None:
        if ballot < before:
            self.fail(f"{who} had promised {before}, and now {ballot}")

    def registered(
        self, who: SimulatedCitizen, before: Register | None, register: Register
    ) -> None:
        known = before.entries if before is not None and before.ballot == register.ballot else ()
        if register.ballot != who.promised and register.entries[-1] not in known[-1:]:
            self.fail(
                f"{who} has accepted entries at {register.ballot} and promised {who.promised}"
            )


class Attached(Checker):
    """Accepted entries continue the citizen's log. Otherwise its promises would be meaningless."""

    name = "registers follow the log"

    def holds(self, who: SimulatedCitizen, register: Register, top: Position) -> None:
        first = register.entries[0]
        if first.previous != top:
            self.fail(f"{who} is at {top} and has accepted {first.position} after {first.previous}")


class Minimum(CitizensChecker):
    """When the trim point moves and when the government changes, a strict majority of the
    parliament has the application's state, and the log after the trim point."""

    name = "minimum"

    _highest = NOTHING

    def first(self, who: SimulatedCitizen, entry: Entry) -> None:
        if entry.position.entry == 0 and self._highest > NOTHING:
            self._check(entry.body, f"{who} commits {entry.position}")

    def forgot(self, who: SimulatedCitizen, minimum: Position) -> None:
        government = who.legislator.government
        if minimum <= self._highest or government is None:
            return
        self._highest = minimum
        self._check(government, f"{who} trims up to {minimum} under {government.position}")

    def _check(self, government: Government, does: str) -> None:
        having = [id for id in government.parliament if self._has(government, id)]
        if len(having) < government.quorum:
            self.fail(
                f"{does}: of the parliament {government.parliament} only {having} have the state, "
                f"and the log after {self._highest}"
            )

    def _has(self, government: Government, id: str) -> bool:
        member = self.member(government, id)
        return member is not None and member.stateful and member.top >= self._highest


class Receipts(CitizensChecker):
    """A citizen's addition or removal is reported when it is committed, and known to all of the
    leader's majority."""

    name = "receipts"

    def settled(self, who: SimulatedCitizen, ticket: Ticket, position: Position | None) -> None:
        government = who.legislator.government
        if position is None or government is None or ticket.kind not in ("embark", "emigrate"):
            return
        subject: SimulatedCitizen = ticket.subject
        if government.lists(subject.id, subject.cookie) != (ticket.kind == "embark"):
            line = describe_government(government)
            self.fail(f"{who} reports that {ticket.kind} {subject} is done, under {line}")
        for id in government.majority:
            member = self._incarnations[(id, government.citizens[id].cookie)]
            if member.top < position:
                self.fail(
                    f"{who} reports {position} for {ticket.kind}, {member} is at {member.top}"
                )


class Stamps(Checker):
    """Stamps never go back, and log time is never faster than real time, whatever the clocks
    show."""

    name = "stamps"

    def __init__(self, history: History, now: Callable[[], int]) -> None:
        super().__init__(history)
        self._now = now

    def first(self, who: SimulatedCitizen, entry: Entry) -> None:
        if not self.history.chain:
            return
        entries = self.history.entries
        before = entries[self.history.tip].stamp
        founded = entries[self.history.chain[0]].stamp
        if not before <= entry.stamp <= founded + self._now():
            self.fail(
                f"{entry.position} is stamped {entry.stamp - founded} ms after the founding, the "
                f"entry before it {before - founded} ms; {self._now()} ms have passed"
            )


def _told(entry: Entry) -> str:
    """An entry as text: its position, its body, and the position before it."""
    what = entry.body if entry.position.entry else describe_government(entry.body)
    return f"{entry.position} {what} after {entry.previous}"
