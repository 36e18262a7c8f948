"""The leader role. In the steady state, a commit takes one accept round with the majority.

A change of government is written the same way, but to both the old and the new majority.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, override

from paxos_ray.core.census import Contact
from paxos_ray.core.change_requests import Admission, ChangeRequests
from paxos_ray.core.dissemination import catch_up, note_reply
from paxos_ray.core.government import Government
from paxos_ray.core.log import ENTRY_HEFT, Entry, heft
from paxos_ray.core.messages import (
    LOG_FULL,
    QUEUE_FULL,
    Outcome,
    Pulse,
    Received,
    Refused,
    Register,
    Synchronize,
    Write,
)
from paxos_ray.core.position import Position
from paxos_ray.core.state import Flight, State


@dataclass(slots=True)
class CommitRound:
    """A pulse that every `waiting` contact must acknowledge.

    The pulse is resent to contacts that were missing entries.
    """

    proposals: tuple[Entry, ...]  # empty for a `synchronize`
    tickets: tuple[int, ...]  # one for each proposal; empty for a change of government
    reads: int  # the number of waiting reads that arrived before the round started
    waiting: list[Contact]  # contacts that have not responded yet
    unsent: list[Contact]  # next recipients: initially all, then those missing entries

    @property
    def changes(self) -> bool:
        """Whether the round writes a government."""
        return bool(self.proposals) and self.proposals[0].position.entry == 0


class Leader(ChangeRequests):
    """Writes batches and governments, confirms reads and advances the trim point."""

    name = "writer"

    def __init__(self, state: State) -> None:
        super().__init__(state)
        self.queue: deque[tuple[int, Any]] = deque()
        self.queued = 0  # weight of the queue in bytes
        self.reads: list[int] = []  # tickets
        self.round: CommitRound | None = None
        self.next_ping = state.now
        self._batch_goes_next = False
        last = state.log.last
        self._stamp = last.stamp if last is not None else 0
        self._stamped_at = state.now
        self.lead()

    def enqueue(self, body: Any) -> Admission:
        """Queue an entry, or reject it with one of the reasons in `THROTTLED`.

        Both limits are checked before the entry is added, so an entry larger than a limit can still
        be written. A one-entry log never counts as full, because the last entry is never trimmed.
        The limits do not apply to changes of government.
        """
        state = self.state
        if self.queued >= state.limits.queue_bytes:
            return None, QUEUE_FULL
        if state.log.weight >= state.limits.log_bytes and len(state.log) > 1:
            return None, LOG_FULL
        ticket = state.ticket()
        self.queue.append((ticket, body))
        self.queued += heft(body) + ENTRY_HEFT
        return ticket, None

    def confirm(self) -> Admission:
        """Confirm leadership with the majority, using a pulse first sent after this call."""
        ticket = self.state.ticket()
        self.reads.append(ticket)
        return ticket, None

    def lead(self) -> None:
        """Start leading the government that was just committed."""
        state, census = self.state, self.state.census
        self.government = government = census.government
        self._peers = [census.contact(id, state.now) for id in government.majority[1:]]
        self.alone = not self._peers
        self.established = False
        self.successor = None
        self._invalidate_cache()
        self.update_loading()
        for id in [id for id in self.join_requests if id in government.citizens]:
            request, tickets = self.join_requests.pop(id)
            if government.lists(id, request.citizen.cookie):
                self.changes.extend((ticket, government.position) for ticket in tickets)
            else:
                self._retry(tickets)
        for id in [id for id in self.emigrants if id not in government.citizens]:
            tickets = self.emigrants.pop(id)
            self.changes.extend((ticket, government.position) for ticket in tickets)

    @override
    def resign(self) -> None:
        """Resolve all open tickets with `retry`, since their outcomes won't be known here."""
        self._retry(ticket for ticket, _ in self.queue)
        if self.round is not None:
            self._retry(self.round.tickets)
        self._retry(self.reads)
        self._retry(ticket for ticket, _ in self.changes)
        for _, tickets in self.join_requests.values():
            self._retry(tickets)
        for tickets in self.emigrants.values():
            self._retry(tickets)

    def _retry(self, tickets: Iterable[int]) -> None:
        for ticket in tickets:
            self.state.resolve(ticket, None)

    @override
    def outbox(self) -> Pulse | None:
        """Return the next pulse of the current round, starting a new round if needed.

        If the leader is the only majority member, returns a log replication pulse instead.
        """
        if self.alone:
            self.advance()
            if self.state.role is not self:
                return self.state.role.outbox()
        elif self.round is None:
            self.round = self._begin()
        if self.round is not None and self.round.unsent:
            return self._send(self.round)
        return super().outbox() if self.alone else None

    def advance(self) -> None:
        """Commit everything queued immediately if the leader is the only majority member."""
        while self.state.role is self and self.round is None and self.alone:
            self.round = self._begin()
            if self.round is None or self.round.waiting:
                return
            self._complete(self.round)

    @override
    def sent(self, flight: Flight, replies: dict[str, Any]) -> None:
        """Process the replies to a commit round or a replication pulse."""
        state, round = self.state, self.round
        if round is None or flight.purpose is not round:
            super().sent(flight, replies)
            if state.role is self:
                self._refresh_report()
                self.advance()
            return
        catch_up(state, replies)
        if state.role is not self:
            return
        answered = [
            self._on_reply(round, contact, replies[contact.id]) for contact in flight.contacts
        ]
        if not all(answered) or state.exiled:
            # A rejection means that another candidate is running, so give it time to win.
            refused = any(isinstance(reply, Refused) for reply in replies.values())
            ping = state.election_ping_ms
            state.succession.collapse(state.random.randint(ping, 2 * ping) if refused else 0)
        elif not round.waiting:
            self._complete(round)
            self.advance()

    def _on_reply(self, round: CommitRound, contact: Contact, reply: Any) -> bool:
        """Process one reply to a round and return whether the majority is still intact."""
        if note_reply(self.state, contact, reply):
            round.unsent.append(contact)
            return True
        if isinstance(reply, Received):
            round.waiting.remove(contact)
            if round.proposals:
                contact.accepted = (self.government.ballot, round.proposals[-1].position)
            return True
        if reply is None and contact not in self.state.census.targets:
            self.state.unseatable[contact.id] = self.state.now + 4 * self.state.limits.timeout
        return False

    @override
    def superseded(self) -> None:
        """Step down, because this citizen may no longer write at its ballot."""
        self.state.succession.collapse()

    @override
    def deposed(self) -> None:
        """Step down, because other citizens have committed entries without this leader.

        Only some of those entries have arrived so far, and the new government is not among them.
        """
        self.state.succession.collapse()

    @override
    def unreachable(self, id: str) -> None:
        """Step down if a majority member is dead."""
        if id in self.government.majority:
            self.state.succession.collapse(0)

    @override
    def tick(self) -> None:
        """Refresh the progress report, which depends on the time."""
        self._refresh_report()

    @override
    def wakeup(self) -> int | None:
        """Return the time at which this role next has work to do."""
        now = self.state.now
        if self.round is not None and self.round.unsent:
            return now
        if self.round is None:
            if self.queue or self.reads or self.changes or not self.established:
                return now
            if self._next_government() is not None or (not self.alone and self._is_sync_due()):
                return now
        elif not self.alone:
            return None
        return super().wakeup() if self.alone else self.next_ping

    def _begin(self) -> CommitRound | None:
        """Start the next round: a change of government, a batch or a `synchronize`.

        Queued entries get one batch between consecutive changes.
        """
        state = self.state
        if not (self._batch_goes_next and self.queue):
            government = self._next_government()
            if government is not None:
                self._batch_goes_next = True
                proposal = Entry(government.position, state.log.top, self._next_stamp(), government)
                return self._round((proposal,), (), self._both_majorities(government))
        self._batch_goes_next = False
        if self.queue:
            return self._round(*self._batch(), self._peers)
        if (
            self.reads
            or self.changes
            or not self.established
            or (self._peers and self._is_sync_due())
        ):
            return self._round((), (), self._peers)
        return None

    def _both_majorities(self, government: Government) -> list[Contact]:
        """Return the other members of the current and the next government's majorities."""
        state, census = self.state, self.state.census
        joining = [census.contact(id, state.now) for id in government.majority if id != state.id]
        return [*self._peers, *(contact for contact in joining if contact not in self._peers)]

    def _round(
        self, proposals: tuple[Entry, ...], tickets: tuple[int, ...], contacts: list[Contact]
    ) -> CommitRound:
        if proposals:
            self.state.register = Register(self.government.ballot, proposals)
            self.state.expect(proposals)
        return CommitRound(proposals, tickets, len(self.reads), list(contacts), list(contacts))

    def _batch(self) -> tuple[tuple[Entry, ...], tuple[int, ...]]:
        """Assign the next positions to queued entries, up to the count and size limits."""
        limits, queue, previous = self.state.limits, self.queue, self.state.log.top
        number, stamp = self.government.position.government, self._next_stamp()
        index = previous.entry
        tickets: list[int] = []
        proposals: list[Entry] = []
        size = 0
        while queue and len(proposals) < limits.batch_entries:
            size += heft(queue[0][1])
            if size > limits.batch_bytes and proposals:
                break
            ticket, body = queue.popleft()
            self.queued -= heft(body) + ENTRY_HEFT
            tickets.append(ticket)
            index += 1
            position = Position(number, index)
            proposals.append(Entry._make((position, previous, stamp, body)))
            previous = position
        return tuple(proposals), tuple(tickets)

    def _send(self, round: CommitRound) -> Pulse:
        """Send the round to contacts that have not received it or were missing entries."""
        state, ballot = self.state, self.government.ballot
        contacts, round.unsent = round.unsent, []
        self.next_ping = state.now + self._interval()
        if round.proposals:
            return state.send(round, Write, contacts, ballot, round.proposals)
        return state.send(round, Synchronize, contacts, ballot)

    def _complete(self, round: CommitRound) -> None:
        """Commit the proposals and resolve the tickets, once every contact has replied.

        Each contact's log ended where the leader's did, so they have all committed the current
        government.
        """
        state = self.state
        self.round = None
        self.established = True
        self._resolve_changes()
        confirmed, self.reads = self.reads[: round.reads], self.reads[round.reads :]
        if round.proposals:
            state.commit_own(Register(self.government.ballot, round.proposals))
            for ticket, proposal in zip(round.tickets, round.proposals, strict=False):
                state.outcomes.append(Outcome._make((ticket, proposal.position)))
        for ticket in confirmed:
            state.resolve(ticket, state.log.top)
        if state.role is self:
            self._refresh_report()

    def _refresh_report(self) -> None:
        """Recompute the island's report and trim the log up to its minimum.

        Nothing is trimmed while a new government is being written. That government may seat a
        citizen because it was seen to have the state and the log from the current trim point
        onward.
        """
        self._report = self.state.report()
        if self.round is None or not self.round.changes:
            self.state.trim(self._report.minimum)

    def _next_stamp(self) -> int:
        """Return the next log time, in ms.

        This is the last stamp plus the time elapsed since then on this leader's clock. Different
        citizens' clocks are never compared.
        """
        state = self.state
        self._stamp += max(0, state.now - self._stamped_at)
        self._stamped_at = state.now
        return self._stamp

    def log_time(self, now: int) -> int:
        """Return the stamp that an entry would get at `now`."""
        return self._stamp + max(0, now - self._stamped_at)

    def _is_sync_due(self) -> bool:
        """Return whether a heartbeat is due or a majority member's committed log is behind."""
        now, top = self.state.now, self.state.log.top
        return self.next_ping <= now or any(contact.top != top for contact in self._peers)

    def _interval(self) -> int:
        """Return the delay before the next pulse, in ms.

        The delay is shorter while waiting for reports that could trigger a change of government.
        """
        ping, report, everyone = self.state.limits.ping, self._report, len(self.government.citizens)
        accounted = 1 + len(report.reached) + len(report.silent)
        complete = accounted == everyone == len(self.government.acclimated)
        return ping if complete else max(1, ping // 4)
