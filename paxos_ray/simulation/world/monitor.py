"""Informs checkers of changes in citizens.

Checkers never forget a citizen: what it committed before it died still counts.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from paxos_ray.core.government import Government
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.messages import Register
from paxos_ray.core.position import Ballot, Position
from paxos_ray.recording.replay import entries_after
from paxos_ray.simulation.world.application import Application, Snapshot
from paxos_ray.simulation.world.citizen import SimulatedCitizen, Ticket


class Violation(Exception):
    """The invariant `name` is violated; `detail` says how."""

    def __init__(self, name: str, detail: str) -> None:
        super().__init__(f"{name}: {detail}")
        self.name = name
        self.detail = detail


class History:
    """The common log: all entries that any citizen has committed.

    `acknowledged` is the highest position that was reported to a client as committed or confirmed.
    `states` has the application's state at each position, `changes` counts changes of government by
    name.
    """

    def __init__(self) -> None:
        self.entries: dict[Position, Entry] = {}
        self.chain: list[Position] = []
        self.states: dict[Position, Snapshot] = {NOTHING: Snapshot(NOTHING, 0, 0)}
        self.governments: list[Government] = []
        self.acknowledged = NOTHING
        self.changes: Counter[str] = Counter()

    @property
    def tip(self) -> Position:
        """The last position that any citizen has committed."""
        return self.chain[-1] if self.chain else NOTHING

    def add(self, entry: Entry) -> None:
        """Add an entry that no citizen had committed before."""
        self.entries[entry.position] = entry
        self.chain.append(entry.position)
        application = Application()
        application.restore(self.states[entry.previous])
        application.apply((entry,))
        self.states[entry.position] = application.state
        if entry.position.entry == 0:
            self.governments.append(entry.body)


class Checker:
    """One invariant. Subclasses override the methods for the events that they need, and call
    `fail`."""

    name = "checker"

    def __init__(self, history: History) -> None:
        self.history = history

    def fail(self, detail: str) -> None:
        """Raise `Violation`."""
        raise Violation(self.name, detail)

    def first(self, who: SimulatedCitizen, entry: Entry) -> None:
        """`who` is the first citizen that has committed an entry at this position. The history does
        not contain it yet."""

    def again(self, who: SimulatedCitizen, entry: Entry, known: Entry) -> None:
        """`who` has committed `entry`, where another citizen has committed the object `known`."""

    def moved(self, who: SimulatedCitizen, before: Position, top: Position) -> None:
        """The end of a citizen's log has changed."""

    def promised(self, who: SimulatedCitizen, before: Ballot, ballot: Ballot) -> None:
        """The ballot that a citizen has promised has changed."""

    def registered(
        self, who: SimulatedCitizen, before: Register | None, register: Register
    ) -> None:
        """The accepted entries of a citizen have changed, and there are some."""

    def holds(self, who: SimulatedCitizen, register: Register, top: Position) -> None:
        """The accepted entries or the log of a citizen have changed, and there are accepted
        entries."""

    def forgot(self, who: SimulatedCitizen, minimum: Position) -> None:
        """A citizen's trim point has changed."""

    def settled(self, who: SimulatedCitizen, ticket: Ticket, position: Position | None) -> None:
        """`who` has reported the outcome of a ticket. `history.acknowledged` does not include it
        yet."""


EVENTS = ("first", "again", "moved", "promised", "registered", "holds", "forgot", "settled")
"""The events that checkers are informed of, each by the method of that name."""


class Watch:
    """Compares citizens with their last known state, and informs the checkers of what has
    changed."""

    def __init__(self, history: History, checkers: Sequence[Checker]) -> None:
        self.history = history
        self.checkers = checkers
        self._listeners = {
            event: [
                getattr(checker, event)
                for checker in checkers
                if getattr(type(checker), event) is not getattr(Checker, event)
            ]
            for event in EVENTS
        }

    def _tell(self, event: str, *arguments: object) -> None:
        """Inform the checkers that override the method for this event."""
        for listener in self._listeners[event]:
            listener(*arguments)

    def observe(self, who: SimulatedCitizen) -> None:
        """Check a citizen after an input."""
        seen = who.legislator
        who.stateful = seen.stateful
        ballot, top, register, minimum = seen.promised, seen.top, seen.register, seen.minimum
        if ballot != who.promised:
            before, who.promised = who.promised, ballot
            self._tell("promised", who, before, ballot)
        unlike = register is not who.register or top != who.top
        if top != who.top and top is not None:
            self.committed(who, entries_after(seen, who.top))
            before_top, who.top = who.top, top
            self._tell("moved", who, before_top, top)
        if register is not who.register:
            recorded, who.register = who.register, register
            if register is not None:
                self._tell("registered", who, recorded, register)
        if unlike and register is not None and top is not None:
            self._tell("holds", who, register, top)
        if minimum != who.minimum:
            who.minimum = minimum
            self._tell("forgot", who, minimum)

    def settled(self, who: SimulatedCitizen, ticket: Ticket, position: Position | None) -> None:
        """Check the outcome of a ticket."""
        self._tell("settled", who, ticket, position)
        if position is not None and position > self.history.acknowledged:
            self.history.acknowledged = position

    def committed(self, who: SimulatedCitizen, entries: Iterable[Entry]) -> None:
        """Check entries that `who` has committed, in order."""
        known = self.history.entries
        for entry in entries:
            there = known.get(entry.position)
            if there is None:
                self._tell("first", who, entry)
                self.history.add(entry)
            elif there is not entry:
                self._tell("again", who, entry, there)
