"""The role of a citizen without a leader: `Proposer` runs for election, by Paxos.

It prepares with the voters of every government that it knows, chooses the accepted entries with the
highest ballot, appends a new government, and has all of the electorate accept the result. See
Lamport, "Paxos Made Simple", section 2. The electorate is joint as in the joint consensus of Ongaro
and Ousterhout, over every government that may have been chosen.
"""

from __future__ import annotations

from typing import Any

from typing_extensions import override

from paxos_ray.core import changes
from paxos_ray.core.census import Contact
from paxos_ray.core.dissemination import catch_up, note_reply
from paxos_ray.core.follower import Follower
from paxos_ray.core.government import Government
from paxos_ray.core.log import Entry, governments_in
from paxos_ray.core.messages import (
    Accept,
    Behind,
    Prepare,
    Promised,
    Pulse,
    Received,
    Register,
)
from paxos_ray.core.position import Ballot
from paxos_ray.core.state import Flight, Role, State

_ATTEMPTS_BEFORE_RETRACTING = 3
"""After this many failed attempts, a candidate that may cancel a pending change no longer waits for
citizens that do not answer. If it did, others would run in the meantime, and wait as long."""


def possible_committers(government: Government, register: Register) -> set[str]:
    """The citizens that may have committed part of `register` beyond `government`, if the register
    has the highest ballot of an electorate.

    At each ballot its writer commits first, and the others commit only on its word. So the
    committers are the leader of `government`, the writer of the register, and the leader of each
    government in it that was elected in between. Any other candidate that proposed these entries
    again was superseded before all had accepted them.
    """
    committers = {government.leader, register.ballot.id}
    if register.ballot != government.ballot:
        committers.update(elected.leader for elected in governments_in(register.entries))
    return committers


class Proposer(Role):
    """Runs for election at `stand_at`. After a failure it runs again, with growing delays, until
    there is a leader."""

    name = "proposer"

    def __init__(self, state: State, delay: int) -> None:
        super().__init__(state)
        self.stand_at = state.now + delay
        self.ballot: Ballot | None = None  # of the present attempt
        self.failures = 0
        self._pending_elsewhere: list[
            Government
        ] = []  # pending governments that other citizens have returned
        self._top = state.log.top  # the end of the committed log when the attempt began
        self._prepared: list[str] = []  # citizens that were asked for a promise
        self._unsent: list[Contact] = []  # citizens to send the next pulse of the attempt to
        self._waiting: list[str] = []  # citizens that have not answered yet
        # citizen that promised -> its accepted entries
        self._electorate: dict[str, Register | None] = {}
        # the entries that the electorate is to accept; empty while preparing
        self._chain: tuple[Entry, ...] = ()

    @override
    def outbox(self) -> Pulse | None:
        """The next pulse of the attempt. Begins the attempt if it is time."""
        state = self.state
        if state.exiled:
            return None
        if self.ballot is None and self.stand_at <= state.now:
            self._stand()
            if state.role is not self:
                return state.role.outbox()
        if self.ballot is None or not self._unsent:
            return None
        contacts, ballot = self._next_recipients(), self.ballot
        if self._chain:
            return state.send(ballot, Accept, contacts, ballot, self._chain)
        return state.send(ballot, Prepare, contacts, ballot)

    def _next_recipients(self) -> list[Contact]:
        """The contacts that the next pulse goes to.

        An election must not wait for dead citizens. So those believed dead are asked in pulses of
        their own; after a failed attempt all citizens are, as it may have failed by waiting too
        long.
        """
        dead = self.state.dead
        reachable = [c for c in self._unsent if not c.failing and c.id not in dead]
        chosen = reachable if reachable and not self.failures else self._unsent[:1]
        self._unsent = [contact for contact in self._unsent if contact not in chosen]
        return chosen

    @override
    def sent(self, flight: Flight, replies: dict[str, Any]) -> None:
        """Process replies to the present attempt. Those to an earlier one are ignored."""
        state = self.state
        if flight.purpose != self.ballot:
            return
        answered = [self._on_reply(contact, replies[contact.id]) for contact in flight.contacts]
        catch_up(state, replies)
        if state.role is not self or self.ballot is None:
            return
        if state.exiled or state.log.top != self._top:
            self._abort()
        elif not all(answered):
            self._fail()
        elif not self._chain:
            self._elect(self.ballot)
        elif not self._waiting:
            state.commit_own(Register(self.ballot, self._chain))

    def _on_reply(self, contact: Contact, reply: Any) -> bool:
        """Process one reply. Returns False if the attempt has failed: each citizen that is asked to
        accept must do so."""
        if note_reply(self.state, contact, reply):
            self._unsent.append(contact)
            return True
        self._waiting.remove(contact.id)
        if not self._chain:
            if isinstance(reply, Promised) and reply.ballot == self.ballot:
                self._add_promise(contact.id, reply.register)
            return not isinstance(reply, Behind)
        if not isinstance(reply, Received):
            return False
        assert self.ballot is not None
        contact.accepted = (self.ballot, self._chain[-1].position)
        return True

    @override
    def superseded(self) -> None:
        """End the attempt: this citizen has promised a higher ballot than its own."""
        if self.ballot is not None:
            if self.failures or self._chain:  # the candidates leave each other too little time
                self.state.patience.failed(self.state.now)
            self._fail()
        self.stand_at = max(self.stand_at, self.state.now + self._random_delay())

    @override
    def heard(self) -> None:
        """Follow the leader, or the other candidate, unless this one is in an attempt."""
        if self.ballot is None:
            self.state.become(Follower(self.state))

    @override
    def wakeup(self) -> int | None:
        """When to run next, or now if there are pulses to send."""
        if self.state.exiled:
            return None
        if self.ballot is None:
            return self.stand_at
        return self.state.now if self._unsent else None

    def _stand(self) -> None:
        """Begin an attempt: choose a ballot above all that were seen, and ask the voters of every
        known government to promise it."""
        state = self.state
        self._pending_elsewhere = [g for g in self._pending_elsewhere if g.position > state.log.top]
        parliaments = [state.census.government, *state.pending(), *self._pending_elsewhere]
        if not any(state.id in g.parliament for g in parliaments):
            state.become(Follower(state))
            return
        for parliament in parliaments:
            state.note_number(parliament.position.government)
        ballot = Ballot(state.highest_number + 1, state.id)
        state.note_number(ballot.number)
        state.promised = ballot
        self.ballot, self._top, self._chain = ballot, state.log.top, ()
        self._electorate = {state.id: state.register}
        self._unsent = []
        for parliament in parliaments:
            for id in parliament.parliament:
                contact = state.census.contact(id, state.now, parliament)
                if id != state.id and contact not in self._unsent:
                    self._unsent.append(contact)
        self._prepared = [contact.id for contact in self._unsent]
        self._waiting = list(self._prepared)
        if not self._unsent:
            self._elect(ballot)

    def _add_promise(self, id: str, register: Register | None) -> None:
        """Add a citizen that has promised the ballot, and had accepted `register`."""
        self._electorate[id] = register
        if register is not None:
            self.state.note_number(register.ballot.number)
            for government in governments_in(register.entries):
                self.state.note_number(government.number)
                if government not in self._pending_elsewhere:
                    self._pending_elsewhere.append(government)

    def _elect(self, ballot: Ballot) -> None:
        """If the electorate is large enough, choose the chain and go on to accept."""
        state, committed = self.state, self.state.census.government
        register = self._highest_register()
        chain = () if register is None else register.entries
        pending = governments_in(chain)
        if any(government.position.government >= ballot.number for government in pending):
            self._abort()
            return
        for government in (committed, *pending):
            if government.covered_by(self._electorate):
                continue
            if not {state.id, *self._prepared}.issuperset(government.parliament):
                self._abort()
                return
            retractable = government is not committed and self._may_retract()
            if self._waiting and not (retractable and self.failures >= _ATTEMPTS_BEFORE_RETRACTING):
                return
            if not retractable:
                self._fail()
                return
            chain, pending = (), []
            break
        last = pending[-1] if pending else committed
        if state.id in last.parliament:
            elected = changes.elect(last, ballot.number, state.id, self._electorate)
            self._accept(ballot, chain, elected)
        else:
            state.become(Follower(state))

    def _accept(self, ballot: Ballot, chain: tuple[Entry, ...], elected: Government) -> None:
        """Ask all of the electorate to accept the chain, with the new government at its end."""
        state = self.state
        previous = chain[-1] if chain else state.log.last
        stamp = previous.stamp if previous is not None else 0
        position = chain[-1].position if chain else state.log.top
        self._chain = (*chain, Entry(elected.position, position, stamp, elected))
        state.register = Register(ballot, self._chain)
        state.expect(self._chain)
        self._waiting = [id for id in self._electorate if id != state.id]
        self._unsent = [state.census.contact(id, state.now) for id in self._waiting]
        # replies to the prepare requests are no longer needed
        state.drop_flights()
        if not self._waiting:
            state.commit_own(state.register)

    def _highest_register(self) -> Register | None:
        """The accepted entries with the highest ballot in the electorate."""
        registers = [register for register in self._electorate.values() if register is not None]
        return max(registers, key=lambda register: register.ballot, default=None)

    def _may_retract(self) -> bool:
        """Whether all citizens that may have committed part of the chain are in the electorate.

        Their committed logs end where the candidate's does, so they have not committed it, and they
        have promised the candidate's ballot, so they never will. The chain can then be dropped, and
        must be if it hands the votes to citizens of whom most are dead.
        """
        government, register = self.state.census.government, self._highest_register()
        assert register is not None
        return possible_committers(government, register) <= self._electorate.keys()

    def _abort(self) -> None:
        """End the attempt, because it began with outdated knowledge. The next one, with a higher
        ballot, begins at once."""
        self.ballot, self._chain, self._unsent, self._waiting = None, (), [], []
        self.state.drop_flights()
        self.stand_at = self.state.now

    def _fail(self) -> None:
        """End the attempt, and run again after a random delay that grows with each failure."""
        self._abort()
        self.failures += 1
        self.stand_at += self._random_delay()

    def _random_delay(self) -> int:
        ping = self.state.election_ping_ms
        return self.state.random.randint(ping // 2, ping * min(2 + self.failures, 8))
