"""Notifies checkers of changes in citizens.

Checkers never forget a citizen: the entries that it committed before it died still count.
"""

from collections import Counter
from collections.abc import Iterable, Sequence

from paxos_ray.core.government import Government
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.messages import Register
from paxos_ray.core.position import Ballot, Position
from paxos_ray.recording.replay import entries_after
from tests.simulator.world.application import Application, Snapshot
from tests.simulator.world.citizen import OpenTicket, SimulatedCitizen


class Violation(Exception):
    """A violation of the invariant `name`, described by `detail`."""

    def __init__(self, name: str, detail: str) -> None:
        super().__init__(f"{name}: {detail}")
        self.name = name
        self.detail = detail


class GlobalLog:
    """The shared log of all entries that any citizen has committed.

    Attributes:
        entries: The entries by position, in log order.
        chain: The entries' positions.
        acknowledged: The highest position reported to a client as committed or confirmed.
        states: The application state at each position.
        changes: The number of government changes, by name.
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
    """Checks one invariant. Subclasses override the hooks they need and call `fail`."""

    name = "checker"

    def __init__(self, global_log: GlobalLog) -> None:
        self.global_log = global_log

    def fail(self, detail: str) -> None:
        """Raise `Violation`."""
        raise Violation(self.name, detail)

    def first_commit(self, citizen: SimulatedCitizen, entry: Entry) -> None:
        """Called when `citizen` is the first to commit an entry at this position.

        The entry is not in the global log yet.
        """

    def repeated_commit(self, citizen: SimulatedCitizen, entry: Entry, known: Entry) -> None:
        """Called when `citizen` commits `entry` where another committed the object `known`."""

    def log_moved(self, citizen: SimulatedCitizen, before: Position, top: Position) -> None:
        """Called when the end of a citizen's log moves."""

    def promised(self, citizen: SimulatedCitizen, before: Ballot, ballot: Ballot) -> None:
        """Called when a citizen's promised ballot changes."""

    def accepted(
        self, citizen: SimulatedCitizen, before: Register | None, register: Register
    ) -> None:
        """Called when a citizen's accepted entries change and are not empty."""

    def holds_accepted(self, citizen: SimulatedCitizen, register: Register, top: Position) -> None:
        """Called when a citizen's log or accepted entries change, if any are accepted."""

    def trimmed(self, citizen: SimulatedCitizen, minimum: Position) -> None:
        """Called when a citizen's trim point moves."""

    def settled(
        self, citizen: SimulatedCitizen, ticket: OpenTicket, position: Position | None
    ) -> None:
        """Called when `citizen` reports a ticket's outcome.

        `global_log.acknowledged` does not include the outcome yet.
        """


EVENTS = (
    "first_commit",
    "repeated_commit",
    "log_moved",
    "promised",
    "accepted",
    "holds_accepted",
    "trimmed",
    "settled",
)
"""The events that checkers are notified of, each through the method of that name."""


class Monitor:
    """Compares citizens with their last known state, and notifies the checkers of the changes."""

    def __init__(self, global_log: GlobalLog, checkers: Sequence[Checker]) -> None:
        self.global_log = global_log
        self.checkers = checkers
        self._listeners = {
            event: [
                getattr(checker, event)
                for checker in checkers
                if getattr(type(checker), event) is not getattr(Checker, event)
            ]
            for event in EVENTS
        }

    def _notify(self, event: str, *arguments: object) -> None:
        """Notify the checkers that override the method for this event."""
        for listener in self._listeners[event]:
            listener(*arguments)

    def observe(self, citizen: SimulatedCitizen) -> None:
        """Check a citizen after an input."""
        legislator = citizen.legislator
        citizen.stateful = legislator.stateful
        ballot, top, register, minimum = (
            legislator.promised,
            legislator.top,
            legislator.register,
            legislator.minimum,
        )
        if ballot != citizen.promised:
            before, citizen.promised = citizen.promised, ballot
            self._notify("promised", citizen, before, ballot)
        changed = register is not citizen.register or top != citizen.top
        if top != citizen.top and top is not None:
            self.committed(citizen, entries_after(legislator, citizen.top))
            before_top, citizen.top = citizen.top, top
            self._notify("log_moved", citizen, before_top, top)
        if register is not citizen.register:
            previous, citizen.register = citizen.register, register
            if register is not None:
                self._notify("accepted", citizen, previous, register)
        if changed and register is not None and top is not None:
            self._notify("holds_accepted", citizen, register, top)
        if minimum != citizen.minimum:
            citizen.minimum = minimum
            self._notify("trimmed", citizen, minimum)

    def settled(
        self, citizen: SimulatedCitizen, ticket: OpenTicket, position: Position | None
    ) -> None:
        """Check the outcome of a ticket."""
        self._notify("settled", citizen, ticket, position)
        if position is not None and position > self.global_log.acknowledged:
            self.global_log.acknowledged = position

    def committed(self, citizen: SimulatedCitizen, entries: Iterable[Entry]) -> None:
        """Check entries that `citizen` has committed, in order."""
        known = self.global_log.entries
        for entry in entries:
            known_entry = known.get(entry.position)
            if known_entry is None:
                self._notify("first_commit", citizen, entry)
                self.global_log.add(entry)
            elif known_entry is not entry:
                self._notify("repeated_commit", citizen, entry, known_entry)
