"""The state shared by all roles: log, promised ballot, accepted entries and government.

This module also implements the role-independent parts of the protocol: appending committed entries,
tracking promises and filling in a request's common fields.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from random import Random
from typing import Any, Protocol

from paxos_ray.core.census import Census, Contact
from paxos_ray.core.government import Cookie, Government, Republic
from paxos_ray.core.log import NOTHING, Entry, Log, governments_in, heft
from paxos_ray.core.messages import Envelope, Kept, Outcome, Pulse, Register, Report, Request
from paxos_ray.core.patience import Patience
from paxos_ray.core.position import NO_BALLOT, Ballot, Position

RequestType = Callable[..., Request]
"""A request class."""

_PULSES_PER_START = 1 << 40
"""An upper bound on the pulses sent between restarts, which keeps pulse IDs unique."""


@dataclass(frozen=True, slots=True)
class ProtocolLimits:
    """The protocol's limits, measured in seats, ms, entries and bytes."""

    parliament_size: int
    parliament_floor: int
    ping: int
    timeout: int
    acclimation: int  # how long a citizen may be without the application state, in ms
    batch_entries: int
    batch_bytes: int
    catch_up_entries: int
    catch_up_bytes: int
    queue_bytes: int  # limit on queued proposals
    log_bytes: int  # limit on untrimmed committed entries
    max_stretch: int  # the maximum timeout multiplier (see `Patience`)
    absence_bytes: int  # limit on the log retained for an unreachable voter
    newcomer_timeout: int  # how long an unacclimated citizen may be silent, in ms


@dataclass(slots=True)
class Flight:
    """A pulse in flight. Only the first set of replies to it is used."""

    pulse: Pulse
    contacts: list[Contact]
    purpose: object  # set by the role to match the replies to a round or attempt
    first_at: int
    last_at: int


class Role:
    """The actions that a citizen takes on its own initiative, as leader, follower or candidate.

    The methods are event handlers, and do nothing by default.
    """

    name: str

    def __init__(self, state: State) -> None:
        self.state = state

    def outbox(self) -> Pulse | None:
        """Return this role's next new pulse, if any."""
        return None

    def sent(self, flight: Flight, replies: dict[str, Any]) -> None:
        """Process the replies to one of this role's pulses. Lost replies are None."""

    def tick(self) -> None:
        """Run the timers that have expired."""

    def wakeup(self) -> int | None:
        """Return the time at which the next timer expires, or None. Has no side effects."""
        return None

    def heard(self) -> None:
        """Handle a message from the leader, or from the candidate that is about to lead."""

    def superseded(self) -> None:
        """Handle an increase in this citizen's promised ballot."""

    def deposed(self) -> None:
        """Handle another citizen extending the committed log, which means this one isn't
        leading.
        """

    def unreachable(self, id: str) -> None:
        """Handle a hint from the runtime that citizen `id` is dead."""

    def resign(self) -> None:
        """Clean up before this role is replaced."""


class Succession(Protocol):
    """Switches a citizen's role. The only implementation is in `legislator.py`."""

    def installed(self) -> None:
        """Handle a newly committed government."""

    def collapse(self, delay: int | None = None) -> None:
        """Start an election after `delay` ms. By default, the delay is random."""


class State:
    """One citizen's protocol state, shared by its roles and its `Legislator`."""

    succession: Succession
    role: Role
    census: Census
    """Created when the first government is installed."""

    def __init__(self, id: str, limits: ProtocolLimits, seed: int) -> None:
        self.id = id
        self.limits = limits
        self.patience = Patience(limits.timeout, limits.max_stretch)
        # Include the ID, or citizens that share a seed would run for election in lockstep.
        self.random = Random(f"{seed}/{id}")
        self.now = 0
        self.republic: Republic | None = None
        self.cookie: Cookie | None = None
        self.log = Log()
        self.government: Government | None = None
        self.minimum = NOTHING
        # The application has seen the log up to this position.
        self.top_before_call = NOTHING
        self.promised = NO_BALLOT
        self.register: Register | None = None
        # The ballot and last position of the entries that this citizen most recently wrote and
        # committed. These are the only entries that it may tell others to commit without resending
        # them, because the same position may have been written at two ballots.
        self.written: tuple[Ballot, Position] | None = None
        self.highest_number = 0  # the highest ballot or government number seen
        # The end of the log on this citizen's disk, or None without a disk. Later entries may be
        # needed again after a restart, so the other citizens must not trim them.
        self.stored: Position | None = None
        self.stateful = False
        self.stateless_since = 0
        self.arrived = False
        self.exiled = False
        # Whether this incarnation is currently a citizen, as far as it knows. A newcomer's log may
        # start before it was added, with governments that list an earlier incarnation of its ID.
        # The newcomer ignores those governments.
        self.active = False
        self.dead: list[str] = []  # citizens that the runtime suspects are dead
        # Maps each citizen that others can reach but this leader cannot to the time at which it
        # becomes eligible for a seat again. Without this, the leader would repeatedly seat such a
        # citizen and lose its majority.
        self.unseatable: dict[str, int] = {}
        # The most recent citizen that replicated to this one and has the application state.
        self.patron: str | None = None
        self.flights: dict[str, Flight] = {}
        self.outcomes: list[Outcome] = []
        self._trimmed = NOTHING  # the log is trimmed up to here
        self._number = 0  # the number of the committed government
        self._pulses = 0
        self._tickets = 0

    @property
    def timeout_ms(self) -> int:
        """The current timeout for hearing from the leader or receiving a pulse's replies."""
        return self.limits.timeout * self.patience.stretch

    @property
    def resend_ms(self) -> int:
        """The delay before resending an unanswered pulse, well before it counts as lost."""
        return max(1, self.timeout_ms // 4)

    @property
    def election_ping_ms(self) -> int:
        """The base interval that a citizen waits for another candidate."""
        return self.limits.ping * self.patience.stretch

    def expect(self, entries: Sequence[Entry]) -> None:
        """Extend the timeouts to allow for sending and storing these entries.

        Only the first entry of a batch can exceed the batch size limit.
        """
        self.patience.expect(heft(entries[0].body), self.now)

    def resume(self, kept: Kept) -> None:
        """Restore the state that this citizen had when its process exited.

        A former leader does not resume leading, because it may have written entries at its ballot
        that it no longer remembers.
        """
        self.republic, self.cookie = kept.republic, kept.cookie
        self.stateful, self.stateless_since = kept.stateful, self.now
        self.promised, self.register = kept.promised, kept.register
        if kept.register is not None:
            self.expect(kept.register.entries)
        self.note_number(kept.promised.number)
        self._pulses = kept.starts * _PULSES_PER_START
        self.arrived = True
        self.log.restart(kept.start, kept.entries[0])
        self.log.extend(kept.entries)
        self.stored = self.top_before_call = self.log.top
        self.install((kept.start, *governments_in(kept.entries)))
        if self.census.government.leader == self.id:
            self.succession.collapse(0)

    def become(self, role: Role) -> None:
        """Switch to `role`, abandoning the current role's in-flight pulses."""
        self.role.resign()
        self.drop_flights()
        self.role = role

    def append(self, entries: Sequence[Entry], start: Government | None) -> None:
        """Append committed entries, unless that would leave a gap.

        `start` is the government in effect at the first entry. If it is given and there is a gap,
        the citizen resets its log to start at that entry, and then needs a snapshot of the
        application state.
        """
        top, role = self.log.top, self.role
        new = entries
        if entries and entries[0].position <= top:
            new = tuple(entry for entry in entries if entry.position > top)
        if not new:
            return
        if new[0].previous != top:
            if start is None or new[0] is not entries[0]:
                return
            self.restart(start, new[0])
        self.commit(new)
        if self.role is role:
            role.deposed()

    def restart(self, start: Government, first: Entry) -> None:
        """Reset the log to start at `first`.

        The citizen keeps its promised ballot but loses the application state.
        """
        self.log.restart(start, first)
        self.stateful = False
        self.stateless_since = self.now
        if first.position.entry and start != self.government:
            self.install((start,))

    def commit(self, entries: Sequence[Entry]) -> None:
        """Append committed entries and install any governments among them."""
        self.log.extend(entries)
        register = self.register
        if register is not None:
            self.register = uncommitted_part(register, self.log.top)
        if entries[-1].position.government != self._number:
            self.install(governments_in(entries))

    def commit_own(self, register: Register) -> None:
        """Commit this citizen's own proposals, once all required citizens have accepted them."""
        self.written = (register.ballot, register.entries[-1].position)
        self.commit(register.entries)

    def commit_register(self, written: Ballot, top: Position) -> None:
        """Commit the entries up to `top` that were accepted at the ballot `written`.

        Does nothing unless one of them is at `top`.
        """
        register = self.register
        if register is None or register.ballot != written or top <= self.log.top:
            return
        entries = register.entries
        if entries[-1].position != top:
            entries = tuple(entry for entry in entries if entry.position <= top)
            if not entries or entries[-1].position != top:
                return
        role = self.role
        self.commit(entries)
        if self.role is role:
            role.deposed()

    def install(self, governments: Sequence[Government]) -> None:
        """Install committed governments, oldest first. The last one takes effect."""
        before, government = None if self.government is None else self.census, governments[-1]
        if not self.arrived:
            # The first government that lists this incarnation says whether it needs a snapshot.
            arrivals = [g for g in governments if g.lists(self.id, self.cookie)]
            if arrivals:
                self.arrived = True
                self.stateful = self.stateful or self.id in arrivals[0].acclimated
        self.dead = [id for id in self.dead if id in government.citizens]
        listed = government.lists(self.id, self.cookie)
        self.exiled = self.arrived and not listed
        self.active = self.arrived and listed
        self.government = government
        self._number = government.position.government
        self.census = Census(self.id, government, self.now, self.limits.timeout, before)
        self.promised = max(self.promised, government.ballot)
        self.note_number(government.position.government)
        self.succession.installed()

    def trim(self, minimum: Position, needs_log: bool = True) -> None:
        """Advance the trim point to `minimum` and trim the log.

        Entries committed during the current call are retained, because the application has not seen
        them. So are entries that are not on disk yet, because the application may be waiting for
        them to be persisted. Unless `needs_log` is False, a citizen without the application state
        retains its entire log, which it will need after installing a snapshot.
        """
        if minimum > self.minimum:
            self.minimum = minimum
        bound = self.minimum if self.minimum < self.top_before_call else self.top_before_call
        if self.stored is not None and self.stored < bound:
            bound = self.stored
        if bound > self._trimmed and (self.stateful or not needs_log):
            self._trimmed = bound
            self.log.trim(bound)

    def promise(self, ballot: Ballot) -> None:
        """Promise to reject any lower ballot from now on."""
        self.note_number(ballot.number)
        if ballot > self.promised:
            self.promised = ballot
            self.role.superseded()

    def note_number(self, number: int) -> None:
        """Record that a ballot or government number has been seen."""
        self.highest_number = max(self.highest_number, number)

    def heard_from(self, id: str) -> None:
        """Stop suspecting a citizen of being dead after hearing from it."""
        if id in self.dead:
            self.dead.remove(id)

    def pending(self) -> list[Government]:
        """Return the governments among the accepted entries, oldest first."""
        return [] if self.register is None else governments_in(self.register.entries)

    def report(self) -> Report:
        """Build the report for this citizen's parent in the replication tree."""
        top, stored = self.log.top, self.stored
        if stored is not None and stored < top:
            top = stored
        report = self.census.report(top, self.minimum, self.stateful, self.now)
        return self._retain_log_for_silent_voters(report) if report.silent else report

    def _retain_log_for_silent_voters(self, report: Report) -> Report:
        """Adjust the report to retain the log for silent voters while it is still short.

        Those voters may be restarting from disk, and retaining the log saves them a snapshot.
        """
        first, voters = self.log.first, self.census.government.parliament
        if first is None or self.log.weight >= self.limits.absence_bytes:
            return report
        if not any(id in voters for id, _ in report.silent):
            return report
        # After a restart the trim point is not known, and the leader's log may be much longer.
        return report._replace(minimum=min(report.minimum, max(self.minimum, first.position)))

    def request(
        self, kind: RequestType, contact: Contact, ballot: Ballot, *own_fields: object
    ) -> Request:
        """Build a request for `contact` from the common fields and those specific to `kind`."""
        top = self.log.top
        entries: tuple[Entry, ...] = ()
        start: Government | None = None
        written: Ballot | None = None
        # After an absence, this citizen may know a trim point beyond its own log.
        minimum = self.minimum if self.minimum < top else top
        contact.expected = top
        if contact.top is not None and contact.top < top:
            own = self.written
            if own is not None and own == contact.accepted and own[1] == top:
                written = own[0]
            else:
                entries, start = self.since(contact.top)
                contact.expected = entries[-1].position
                self.expect(entries)
        contact.needs_more = contact.expected != top
        return kind(
            self.republic, self.id, self.cookie, contact.id, contact.cookie, ballot, top,
            minimum, entries, start, written, self.stateful, *own_fields,
        )  # fmt: skip

    def since(self, top: Position) -> tuple[tuple[Entry, ...], Government | None]:
        """Return the catch-up entries after `top`, up to the size limit.

        If the log does not reach back to `top`, returns its oldest entries along with the
        government that the recipient must restart from.
        """
        limits = self.limits
        entries = self.log.since(top, limits.catch_up_entries, limits.catch_up_bytes)
        if entries is not None:
            return entries, None
        return self.log.opening(limits.catch_up_entries, limits.catch_up_bytes), self.log.base

    def send(
        self,
        purpose: object,
        kind: RequestType,
        contacts: list[Contact],
        ballot: Ballot,
        *own_fields: object,
    ) -> Pulse:
        """Build a pulse with one `request` per contact, and track it as in flight."""
        self._pulses += 1
        envelopes = [
            Envelope(to.id, self.request(kind, to, ballot, *own_fields)) for to in contacts
        ]
        pulse = Pulse(
            f"{_incarnation(self.id, self.cookie)}/{self._pulses}", self.id, tuple(envelopes)
        )
        self.flights[pulse.id] = Flight(pulse, contacts, purpose, self.now, self.now)
        return pulse

    def drop_flights(self) -> None:
        """Abandon all in-flight pulses. Late replies are ignored."""
        for flight in self.flights.values():
            for contact in flight.contacts:
                contact.in_flight = None
        self.flights.clear()

    def ticket(self) -> int:
        """Return a new ticket number."""
        self._tickets += 1
        return self._tickets

    def resolve(self, ticket: int, position: Position | None) -> None:
        """Record a ticket's outcome. None means `retry`."""
        self.outcomes.append(Outcome(ticket, position))


def uncommitted_part(register: Register, top: Position) -> Register | None:
    """Return the part of `register` past the committed log, which ends at `top`.

    Returns None if that part does not extend the log. In that case another chain was chosen, and
    these entries never will be.
    """
    entries = register.entries
    if entries[-1].position <= top:
        return None
    if entries[0].position <= top:
        entries = tuple(entry for entry in entries if entry.position > top)
        register = Register(register.ballot, entries)
    return register if entries[0].previous == top else None


@lru_cache(typed=True)
def _incarnation(id: str, cookie: Cookie | None) -> str:
    """Return the prefix of a citizen's pulse IDs."""
    return f"{_quoted(id)}/{_cookie_text(cookie)}"


def _quoted(text: str) -> str:
    """Quote part of a pulse ID if it contains a slash or starts with a quote."""
    return repr(text) if "/" in text or text[:1] in ("'", '"') else text


def _cookie_text(cookie: Cookie | None) -> str:
    """Format a cookie for a pulse ID. A string that looks like a number is quoted."""
    if isinstance(cookie, str):
        number = cookie.removeprefix("-")
        is_numeric = number.isdecimal() or number.startswith("0x")
        return repr(cookie) if is_numeric else _quoted(cookie)
    # Python limits the number of digits when converting an integer to decimal.
    return str(cookie) if cookie is None or abs(cookie) < 10**18 else hex(cookie)
