"""Leader election: a citizen without a leader becomes a Paxos `Proposer`.

In the prepare phase, the candidate collects promises from the voters of every government it knows
about. It then takes the accepted entries with the highest ballot, appends a new government, and
asks the entire electorate to accept the resulting chain. See Lamport, "Paxos Made Simple", section
2.

As in Ongaro and Ousterhout's joint consensus, the electorate needs a separate majority in every
government that might have been chosen.
"""

from typing import Any, override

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
"""The number of failed attempts after which a candidate stops waiting to cancel a change.

A candidate that is allowed to cancel a pending change then ignores unresponsive citizens. Waiting
would cause a livelock: other candidates would start in the meantime and wait just as long.
"""


def possible_committers(government: Government, register: Register) -> set[str]:
    """Return the citizens that might have committed part of `register` past `government`.

    `register` must have the highest ballot in an electorate.

    The citizen that writes entries at a ballot is the first to commit them, because the others
    commit only when it tells them to. The possible committers are therefore the leader of
    `government`, the writer of the register, and the leader of each government in the register that
    was elected in between. Any other candidate that re-proposed these entries was superseded before
    its whole electorate had accepted them.
    """
    committers = {government.leader, register.ballot.id}
    if register.ballot != government.ballot:
        committers.update(elected.leader for elected in governments_in(register.entries))
    return committers


class Proposer(Role):
    """The candidate role.

    Starts an election at `stand_at` and retries with increasing backoff until there is a leader.
    """

    name = "proposer"

    def __init__(self, state: State, delay: int) -> None:
        super().__init__(state)
        self.stand_at = state.now + delay
        self.ballot: Ballot | None = None  # the current attempt's ballot
        self.failures = 0
        self._pending_elsewhere: list[
            Government
        ] = []  # pending governments that other citizens have returned
        self._top = state.log.top  # the end of the committed log when the attempt started
        self._prepared: list[str] = []  # citizens that were asked for a promise
        self._unsent: list[Contact] = []  # recipients of the attempt's next pulse
        self._waiting: list[str] = []  # citizens that have not responded yet
        # citizen that promised -> its accepted entries
        self._electorate: dict[str, Register | None] = {}
        # The entries to propose to the electorate. Empty during the prepare phase.
        self._chain: tuple[Entry, ...] = ()

    @override
    def outbox(self) -> Pulse | None:
        """Return the attempt's next pulse, starting a new attempt if one is due."""
        state = self.state
        if state.exiled:
            return None
        if self.ballot is None and self.stand_at <= state.now:
            self._prepare()
            if state.role is not self:
                return state.role.outbox()
        if self.ballot is None or not self._unsent:
            return None
        contacts, ballot = self._next_recipients(), self.ballot
        if self._chain:
            return state.send(ballot, Accept, contacts, ballot, self._chain)
        return state.send(ballot, Prepare, contacts, ballot)

    def _next_recipients(self) -> list[Contact]:
        """Choose the recipients of the next pulse.

        An election must not wait for dead citizens, so each citizen that is suspected dead gets a
        separate pulse. After a failed attempt, every citizen does, because the attempt may have
        failed by waiting too long.
        """
        dead = self.state.dead
        reachable = [c for c in self._unsent if not c.failing and c.id not in dead]
        chosen = reachable if reachable and not self.failures else self._unsent[:1]
        self._unsent = [contact for contact in self._unsent if contact not in chosen]
        return chosen

    @override
    def sent(self, flight: Flight, replies: dict[str, Any]) -> None:
        """Process replies to the current attempt, ignoring replies to earlier ones."""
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
        """Process one reply and return False if the attempt has failed.

        In the accept phase, every citizen that was asked must accept.
        """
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
        """Abandon the attempt, because this citizen has promised a higher ballot."""
        if self.ballot is not None:
            if self.failures or self._chain:  # dueling candidates keep preempting each other
                self.state.patience.failed(self.state.now)
            self._fail()
        self.stand_at = max(self.stand_at, self.state.now + self._random_delay())

    @override
    def heard(self) -> None:
        """Follow the leader or the other candidate, unless an attempt is in progress."""
        if self.ballot is None:
            self.state.become(Follower(self.state))

    @override
    def wakeup(self) -> int | None:
        """Return the time of the next attempt, or now if there are pulses to send."""
        if self.state.exiled:
            return None
        if self.ballot is None:
            return self.stand_at
        return self.state.now if self._unsent else None

    def _prepare(self) -> None:
        """Start the prepare phase (Paxos phase 1).

        Picks a ballot higher than any seen so far and requests promises from the voters of every
        known government.
        """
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
        """Add a citizen that promised the ballot to the electorate, with its accepted entries."""
        self._electorate[id] = register
        if register is not None:
            self.state.note_number(register.ballot.number)
            for government in governments_in(register.entries):
                self.state.note_number(government.number)
                if government not in self._pending_elsewhere:
                    self._pending_elsewhere.append(government)

    def _elect(self, ballot: Ballot) -> None:
        """Choose the chain and start the accept phase if the electorate is large enough."""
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
        """Start the accept phase (Paxos phase 2).

        Asks the entire electorate to accept the chain, followed by the new government.
        """
        state = self.state
        previous = chain[-1] if chain else state.log.last
        stamp = previous.stamp if previous is not None else 0
        position = chain[-1].position if chain else state.log.top
        self._chain = (*chain, Entry(elected.position, position, stamp, elected))
        state.register = Register(ballot, self._chain)
        state.expect(self._chain)
        self._waiting = [id for id in self._electorate if id != state.id]
        self._unsent = [state.census.contact(id, state.now) for id in self._waiting]
        # Replies to the prepare requests are no longer needed.
        state.drop_flights()
        if not self._waiting:
            state.commit_own(state.register)

    def _highest_register(self) -> Register | None:
        """Return the accepted entries with the highest ballot in the electorate."""
        registers = [register for register in self._electorate.values() if register is not None]
        return max(registers, key=lambda register: register.ballot, default=None)

    def _may_retract(self) -> bool:
        """Return whether the chain can safely be discarded.

        It can if every citizen that might have committed part of it is in the electorate. Their
        committed logs end where the candidate's does, so they have not committed it. They have
        promised the candidate's ballot, so they never will. Discarding the chain is necessary if it
        transfers the votes to citizens that are mostly dead.
        """
        government, register = self.state.census.government, self._highest_register()
        assert register is not None
        return possible_committers(government, register) <= self._electorate.keys()

    def _abort(self) -> None:
        """Abandon an attempt that was based on stale information.

        The next attempt starts immediately, at a higher ballot.
        """
        self.ballot, self._chain, self._unsent, self._waiting = None, (), [], []
        self.state.drop_flights()
        self.stand_at = self.state.now

    def _fail(self) -> None:
        """Abandon the attempt, and retry after a random backoff that grows with each failure."""
        self._abort()
        self.failures += 1
        self.stand_at += self._random_delay()

    def _random_delay(self) -> int:
        ping = self.state.election_ping_ms
        return self.state.random.randint(ping // 2, ping * min(2 + self.failures, 8))
