"""Clients as on Ray, in virtual time: with sessions, batches and retries.

Messages between a customer and the citizens can be late, duplicated or lost. A customer sends new
operations at once. It sends all unanswered ones again if the answer is `retry` or `gap`, or if
there is none for some time. When its session expires, or its patience ends, the outcome of an
operation remains unknown.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from random import Random
from typing import Any

from paxos_ray.core.position import Position
from paxos_ray.machines import (
    ERROR,
    EXPIRED,
    GAP,
    OK,
    RAISED,
    RESULT,
    Operation,
    Reply,
    encode_batch,
    encode_open,
)
from paxos_ray.simulation.histories.exactly_once import Attempt, OperationId
from paxos_ray.simulation.histories.history import HistoryRecorder, OpenCall
from paxos_ray.simulation.schedules.drivers import Clients
from paxos_ray.simulation.schedules.plan import Plan
from paxos_ray.simulation.workloads.bank_calls import packed, told
from paxos_ray.simulation.workloads.client_network import Post, habits
from paxos_ray.simulation.workloads.replica_application import Counters
from paxos_ray.simulation.world.citizen import SimulatedCitizen
from paxos_ray.simulation.world.monitor import History, Violation
from paxos_ray.simulation.world.random_world import Island

MOST_UNANSWERED = 6


@dataclass(slots=True, eq=False, kw_only=True)
class PendingWrite(Attempt):
    """An operation that a customer wants to be applied once, and its call in the history."""

    places: list[OperationId] = field(default_factory=list)
    open: OpenCall
    asked_ms: int = 0


class Customer:
    """A client of counters, with one session at a time."""

    def __init__(self, name: str, customers: Customers, random: Random) -> None:
        self.name = name
        self.wishes: list[PendingWrite] = []
        self.session: Position | None = None
        self._had: set[Position] = set()  # sessions, which a duplicate answer must not open again
        self._customers = customers
        self._random = random
        self._waiting: list[PendingWrite] = []  # not sent yet
        # By sequence number, from the first unanswered one. Later ones may be answered already, but
        # are sent again with it: a batch has no gaps.
        self._unanswered: dict[int, PendingWrite] = {}
        self._next = 1
        self._sent_ms = 0
        self._attempt = 0  # how often all unanswered operations were sent again
        self._seen = 0  # the last value of a counter

    @property
    def busy(self) -> bool:
        """Whether anything is unanswered."""
        return bool(self._waiting or self._unanswered)

    # -- calls -------------------------------------------------------------------------------

    def want(self, leader: SimulatedCitizen) -> None:
        """Make one or more calls that write."""
        if len(self._waiting) + len(self._unanswered) < MOST_UNANSWERED:
            for _ in range(self._random.choice((1, 1, 1, 2, 3))):
                self._waiting.append(self._wish(self._choose()))
        self.flush(leader)

    def _wish(self, call: Operation) -> PendingWrite:
        name, method, arguments = call
        open = self._customers.recorder.begin(self.name, name, method, *arguments)
        self.wishes.append(PendingWrite(self.name, call, open=open, asked_ms=self._customers.now))
        return self.wishes[-1]

    def _choose(self) -> Operation:
        """A random call that writes."""
        pick = self._random.choice
        counter = self._customers.counter(self._random)
        if self._random.random() < 0.25:
            return counter, "compare_and_set", (self._seen, self._seen + pick((-3, -1, 1, 7)))
        return counter, "increment", (pick((1, 1, 2, 3)),)

    def _choose_query(self) -> Operation:
        """A random call that reads."""
        return self._customers.counter(self._random), "value", ()

    def look(self, leader: SimulatedCitizen) -> None:
        """Make a call that reads."""
        name, method, arguments = call = self._choose_query()
        open = self._customers.recorder.begin(self.name, name, method, *arguments)
        self._customers.reads.append(open)
        self._read(leader, call, open, 3)

    def _read(self, who: SimulatedCitizen, call: Operation, open: OpenCall, attempts: int) -> None:
        customers = self._customers

        def heard(at: SimulatedCitizen, position: Position | None) -> None:
            if position is not None and at.stateful:
                assert isinstance(at.application, Counters)
                customers.post.send(answered, self._query(at.application, call))
            elif attempts:
                again = customers.believed_leader(self._random)
                customers.post.send(self._read, again or at, call, open, attempts - 1)

        def answered(value: Any) -> None:
            if customers.answer(open, value):
                self._seen = value

        customers.post.read(who, customers.acknowledged_position, heard)

    def _query(self, application: Counters, call: Operation) -> Any:
        """The answer of a citizen to a call that reads."""
        return application.value(call[0])

    # -- sending -----------------------------------------------------------------------------

    def flush(self, leader: SimulatedCitizen) -> None:
        """Send what was not sent yet. Without a session, open one first."""
        if self.session is None:
            self._open_session(leader)
        elif self._waiting:
            first = self._next
            for wish in self._waiting:
                self._unanswered[self._next] = wish
                wish.places.append((self.session, self._next))
                self._next += 1
            self._send(leader, first, self._waiting)
            self._waiting = []

    def _flush_to_leader(self) -> None:
        leader = self._customers.believed_leader(self._random)
        if leader is not None:
            self.flush(leader)

    def again(self) -> None:
        """Send all unanswered operations again, in one batch."""
        leader = self._customers.believed_leader(self._random)
        if leader is not None and self._unanswered:
            self._attempt += 1
            first = min(self._unanswered)
            self._send(leader, first, [self._unanswered[n] for n in sorted(self._unanswered)])

    def _send(self, leader: SimulatedCitizen, first: int, wishes: list[PendingWrite]) -> None:
        session, attempt = self.session, self._attempt
        assert session is not None
        acknowledged = min(self._unanswered, default=first) - 1
        body = encode_batch(session, first, acknowledged, [packed(wish.call) for wish in wishes])
        post = self._customers.post
        self._sent_ms = self._customers.now

        def heard(at: SimulatedCitizen, position: Position | None) -> None:
            if position is None:
                post.send(self._told_retry, session, attempt)
                return
            assert isinstance(at.application, Counters)
            replies = at.application.replies.get(position)
            if replies is not None:  # it has them only if it has applied the entry itself
                post.send(self._told, session, attempt, first, replies)

        post.send(post.write, leader, body, heard)

    def _open_session(self, leader: SimulatedCitizen) -> None:
        self._sent_ms = self._customers.now
        post = self._customers.post

        def heard(at: SimulatedCitizen, position: Position | None) -> None:
            if position is not None:
                post.send(self._opened, position)

        post.send(post.write, leader, encode_open(self._customers.habits.lifetime_ms), heard)

    # -- answers -----------------------------------------------------------------------------

    def _takes(self, session: Position) -> bool:
        return self.session is None and session not in self._had

    def _opened(self, session: Position) -> None:
        if self._takes(session):
            self.session, self._next = session, 1
            self._had.add(session)
            self._flush_to_leader()

    def _told_retry(self, session: Position, attempt: int) -> None:
        # Only for the latest attempt: else the number of batches would grow without limit.
        if session == self.session and attempt == self._attempt:
            self.again()

    def _told(self, session: Position, attempt: int, first: int, replies: list[Reply]) -> None:
        if session != self.session:
            return
        if replies[-1].status is EXPIRED:
            self._expired()
        elif replies[-1].status is GAP:
            self._told_retry(session, attempt)
        else:
            for sequence, reply in enumerate(replies, first):
                self._answered(sequence, reply)

    def _answered(self, sequence: int, reply: Reply) -> None:
        wish = self._unanswered.get(sequence)
        if wish is None or wish.acknowledged:
            return
        if reply.status not in (OK, ERROR, RESULT, RAISED):
            raise Violation("exactly once", f"{self.name}'s {sequence} is unanswered: {reply}")
        wish.acknowledged = True
        wish.result = told(reply)
        while self._unanswered and self._unanswered[min(self._unanswered)].acknowledged:
            del self._unanswered[min(self._unanswered)]
        recorded = self._learn(wish.call, wish.result)
        if self._customers.now - wish.asked_ms <= self._customers.habits.patience_ms:
            self._customers.answer(wish.open, recorded)

    def _learn(self, call: Operation, result: Any) -> Any:
        """Remember the result of a call. Returns it as the history is to have it."""
        if type(result) is int:
            self._seen = result
        return result

    def _expired(self) -> None:
        """The session has expired: the outcome of all unanswered operations remains unknown."""
        self._unanswered.clear()
        self.session = None

    def resend_if_late(self) -> None:
        """Send all again if there was no answer for some time."""
        if self.busy and self._customers.now - self._sent_ms > self._customers.habits.again_ms:
            self.again()
            self._flush_to_leader()


class Customers(Clients):
    """All customers of an island. `recorder` has their calls; `reads` are the queries."""

    def __init__(
        self, seed: int, island: Island, history: History, plan: Plan, random: Random
    ) -> None:
        super().__init__(island, history, plan, random)
        self.habits = habits(seed, plan)
        self.recorder = HistoryRecorder()
        self.reads: list[OpenCall] = []
        own = Random(f"customers {seed}")
        self.post = Post(island, self.habits, Random(own.getrandbits(64)))
        self._agenda = island.agenda
        self._own = own
        self._answered: set[OpenCall] = set()
        self._customers = [
            Customer(f"customer-{number}", self, Random(own.getrandbits(64)))
            for number in range(self.habits.customers)
        ]

    def add(self, customer: Customer) -> None:
        """Add another customer."""
        self._customers.append(customer)

    @property
    def serving(self) -> bool:
        """Whether customers still make new calls."""
        return self._open

    @property
    def now(self) -> int:
        """The virtual time, ms."""
        return self._agenda.now

    @property
    def acknowledged_position(self) -> Position:
        """The position that a read that begins now must reflect."""
        return self._history.acknowledged

    def counter(self, random: Random) -> str:
        """The name of a random counter."""
        return f"counter-{random.randrange(self.habits.counters)}"

    def believed_leader(self, random: Random) -> SimulatedCitizen | None:
        """The citizen that a customer considers the leader: mostly the newest."""
        leaders = self._island.leaders()
        if not leaders:
            return None
        return leaders[-1] if not self.post.faulty or random.random() < 0.8 else leaders[0]

    def answer(self, open: OpenCall, result: Any) -> bool:
        """Record the result of a call. Returns False if there is one already."""
        if open in self._answered:
            return False
        self._answered.add(open)
        open.returned(result)
        return True

    def attempts(self) -> list[PendingWrite]:
        """All operations that customers want to be applied once."""
        return [wish for customer in self._customers for wish in customer.wishes]

    # -- as `Clients` ------------------------------------------------------------------------

    def start(self) -> None:
        """Begin to write and read."""
        super().start()
        self._agenda.after(self._plan.settings.ping, self._resend_if_late)

    def stop(self) -> None:
        """Make no new calls. Go on with the unanswered ones, without faults."""
        super().stop()
        self.post.faulty = False

    def write(self, leader: SimulatedCitizen) -> None:
        """Have a random customer write."""
        self.written += 1
        self._own.choice(self._customers).want(leader)

    def read_at(self, leader: SimulatedCitizen) -> None:
        """Have a random customer read."""
        self.read += 1
        self._own.choice(self._customers).look(leader)

    def _resend_if_late(self) -> None:
        for customer in self._customers:
            customer.resend_if_late()
        self._agenda.after(self._plan.settings.ping, self._resend_if_late)
