"""The state that all roles of a citizen share: log, promised ballot, accepted entries, government.

The parts of the protocol that all roles share are here: appending committed entries, keeping
promises, and making the common fields of a request.
"""

from __future__ import annotations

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
"""The class of a request."""

_PULSES_PER_START = 1 << 40
"""More pulses than a citizen sends between two starts. So each has an id of its own."""


@dataclass(frozen=True, slots=True)
class ProtocolLimits:
    """Limits in seats, ms, entries and bytes."""

    parliament_size: int
    parliament_floor: int
    ping: int
    timeout: int
    acclimation: int  # ms that a citizen may lack the application's state
    batch_entries: int
    batch_bytes: int
    catch_up_entries: int
    catch_up_bytes: int
    queue_bytes: int  # of the proposals that are queued
    log_bytes: int  # of the committed entries that are not trimmed
    max_stretch: int  # the largest factor for time limits, see `Patience`
    absence_bytes: int  # of the log that is kept for an unreachable voter
    newcomer_timeout: int  # ms that a citizen may be silent before it is acclimated


@dataclass(slots=True)
class Flight:
    """A pulse in flight. Only its first results count."""

    pulse: Pulse
    contacts: list[Contact]
    purpose: object  # set by the role, to match the results to its round or attempt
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
        """The next new pulse of this role."""
        return None

    def sent(self, flight: Flight, replies: dict[str, Any]) -> None:
        """Process the replies to a pulse of this role. Lost replies are None."""

    def tick(self) -> None:
        """Run the timers that have expired."""

    def wakeup(self) -> int | None:
        """When the next timer expires, or None. Changes nothing."""
        return None

    def heard(self) -> None:
        """The leader, or the candidate that is about to lead, was heard from."""

    def superseded(self) -> None:
        """This citizen has promised a higher ballot than any before."""

    def deposed(self) -> None:
        """Another citizen has extended the committed log, so this one is not the leader."""

    def unreachable(self, id: str) -> None:
        """The runtime believes this citizen dead."""

    def resign(self) -> None:
        """This role is about to be replaced."""


class Succession(Protocol):
    """Changes the role of a citizen. `role_changes.py` has the only implementation."""

    def installed(self) -> None:
        """A government was committed."""

    def collapse(self, delay: int | None = None) -> None:
        """Run for election after `delay` ms, by default a random time."""


class State:
    """The state of one citizen, for the roles and `Legislator`."""

    succession: Succession
    role: Role
    census: Census
    """Made with the first government."""

    def __init__(self, id: str, limits: ProtocolLimits, seed: int) -> None:
        self.id = id
        self.limits = limits
        self.patience = Patience(limits.timeout, limits.max_stretch)
        # With the seed alone, citizens that share one would run for election in lockstep.
        self.random = Random(f"{seed}/{id}")
        self.now = 0
        self.republic: Republic | None = None
        self.cookie: Cookie | None = None
        self.log = Log()
        self.government: Government | None = None
        self.minimum = NOTHING
        # the application has seen the log up to here
        self.top_before_call = NOTHING
        self.promised = NO_BALLOT
        self.register: Register | None = None
        # The ballot and the end of the entries that this citizen wrote and committed last. Only for
        # these may it tell others to commit their accepted entries: the same position may have been
        # written at two ballots.
        self.written: tuple[Ballot, Position] | None = None
        self.highest_number = 0  # the highest number of a ballot or a government that was seen
        # How far the log is on this citizen's disk; None if it has none. Later entries may be
        # needed again after a restart, so the others must not trim them.
        self.stored: Position | None = None
        self.stateful = False
        self.stateless_since = 0
        self.arrived = False
        self.exiled = False
        # Whether this incarnation is a citizen at present, as far as it knows. A newcomer's log may
        # begin before it was added, with governments that list an earlier incarnation of its id. It
        # ignores these.
        self.active = False
        self.dead: list[str] = []  # citizens that the runtime believes dead
        # A citizen that others reach, but not this leader -> until when it gets no seat.
        # Otherwise the leader would seat such a citizen, and lose its majority, again and again.
        self.unseatable: dict[str, int] = {}
        # the citizen that replicated to this one last and has the application's state
        self.patron: str | None = None
        self.flights: dict[str, Flight] = {}
        self.outcomes: list[Outcome] = []
        self._trimmed = NOTHING  # the log is trimmed up to here
        self._number = 0  # the number of the committed government
        self._pulses = 0
        self._tickets = 0

    @property
    def timeout_ms(self) -> int:
        """How long to wait for the leader, or for the results of a pulse, at present."""
        return self.limits.timeout * self.patience.stretch

    @property
    def resend_ms(self) -> int:
        """When an unanswered pulse is sent again: well before it counts as lost."""
        return max(1, self.timeout_ms // 4)

    @property
    def election_ping_ms(self) -> int:
        """The unit of the time that a citizen leaves to another candidate."""
        return self.limits.ping * self.patience.stretch

    def expect(self, entries: Sequence[Entry]) -> None:
        """Make time for carrying and storing these entries. Only the first of a batch can exceed
        its limit of bytes."""
        self.patience.expect(heft(entries[0].body), self.now)

    def resume(self, kept: Kept) -> None:
        """Restore the state that this citizen had when its process ended. It does not lead, even if
        it did: it may have written entries at its ballot that it does not know any more."""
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
        """Take this role, and drop the pulses that the present one has in flight."""
        self.role.resign()
        self.drop_flights()
        self.role = role

    def append(self, entries: Sequence[Entry], start: Government | None) -> None:
        """Append committed entries. Does nothing if entries are missing before them.

        `start` is the government in force at the first entry. If it is given, a citizen that lacks
        the entries before begins its log anew there, and then needs a snapshot of the application's
        state.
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
        """Begin the log anew at `first`. The promised ballot is kept, the application's state is
        not."""
        self.log.restart(start, first)
        self.stateful = False
        self.stateless_since = self.now
        if first.position.entry and start != self.government:
            self.install((start,))

    def commit(self, entries: Sequence[Entry]) -> None:
        """Append committed entries, and install the governments among them."""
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
        """Commit the entries up to `top` that were accepted at the ballot `written`. Does nothing
        if none of them is at `top`."""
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
        """Follow committed governments, oldest first. The last one is in force."""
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
        """Raise the trim point to `minimum`, and trim the log.

        Entries that were committed within the present call are kept, as the application has not
        seen them, and so are those that are not on the disk yet, as the application may wait for
        that. A citizen without the application's state keeps all, as it needs them after the
        snapshot, unless `needs_log` is False.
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
        """Answer no lower ballot from now on."""
        self.note_number(ballot.number)
        if ballot > self.promised:
            self.promised = ballot
            self.role.superseded()

    def note_number(self, number: int) -> None:
        """Note the number of a ballot or a government."""
        self.highest_number = max(self.highest_number, number)

    def heard_from(self, id: str) -> None:
        """Note that a citizen was heard from, so it is not dead."""
        if id in self.dead:
            self.dead.remove(id)

    def pending(self) -> list[Government]:
        """The governments among the accepted entries, oldest first."""
        return [] if self.register is None else governments_in(self.register.entries)

    def report(self) -> Report:
        """The report to this citizen's parent in the tree."""
        top, stored = self.log.top, self.stored
        if stored is not None and stored < top:
            top = stored
        report = self.census.report(top, self.minimum, self.stateful, self.now)
        return self._for_absent_voters(report) if report.silent else report

    def _for_absent_voters(self, report: Report) -> Report:
        """The report, changed so that a short log is kept for silent voters. They may be starting
        again from their disks, and then need no snapshot."""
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
        """Make a request to `contact`: the fields of all requests, then those of its `kind`."""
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
        """The entries after `top`, limited in size. If this log does not reach back to `top`, its
        first entries, and the government to begin anew from."""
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
        """Make a pulse of a request to each contact (see `request`), and wait for its results."""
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
        """Stop waiting for results. Those that still arrive are ignored."""
        for flight in self.flights.values():
            for contact in flight.contacts:
                contact.in_flight = None
        self.flights.clear()

    def ticket(self) -> int:
        """A new ticket number."""
        self._tickets += 1
        return self._tickets

    def resolve(self, ticket: int, position: Position | None) -> None:
        """Record the outcome of a ticket; None is `retry`."""
        self.outcomes.append(Outcome(ticket, position))


def uncommitted_part(register: Register, top: Position) -> Register | None:
    """The part of `register` beyond the committed log, which ends at `top`.

    None if it does not follow the log: then another chain was chosen, and these entries never will
    be.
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
    """The prefix of the ids of a citizen's pulses."""
    return f"{_quoted(id)}/{_cookie_text(cookie)}"


def _quoted(text: str) -> str:
    """The text as part of a pulse's id. It is quoted if it contains a slash or begins with a
    quote."""
    return repr(text) if "/" in text or text[:1] in ("'", '"') else text


def _cookie_text(cookie: Cookie | None) -> str:
    """The cookie as part of a pulse's id. A text that looks like a number is quoted."""
    if isinstance(cookie, str):
        number = cookie.removeprefix("-")
        is_numeric = number.isdecimal() or number.startswith("0x")
        return repr(cookie) if is_numeric else _quoted(cookie)
    # Python limits the length of numbers in decimal text.
    return str(cookie) if cookie is None or abs(cookie) < 10**18 else hex(cookie)
