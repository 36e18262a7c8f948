"""A customer that runs the client's own code, `paxos_ray.client.leader_calls`, in virtual time.

The other customers behave worse than any client on Ray: they send what they like again at any time.
"""

from __future__ import annotations

from functools import partial
from random import Random

from paxos_ray.client.leader_calls import OPEN, WRITE, LeaderCall, LeaderCalls
from paxos_ray.client.response import Response
from paxos_ray.core.position import Position
from paxos_ray.machines import OK, Reply, encode_open, encode_replies
from paxos_ray.simulation.histories.history import OpenCall
from paxos_ray.simulation.workloads.clients import (
    MOST_UNANSWERED,
    Customer,
    Customers,
    PendingWrite,
)
from paxos_ray.simulation.workloads.replica_application import Counters
from paxos_ray.simulation.world.citizen import SimulatedCitizen
from paxos_ray.wire.errors import OutcomeUnknown, TimedOut
from paxos_ray.wire.messages import ClientAnswer, SessionOpened


class ShippedCustomer(Customer):
    """A client of counters that keeps its calls as a `Client` does."""

    def __init__(self, name: str, customers: Customers, random: Random) -> None:
        super().__init__(name, customers, random)
        self._calls = LeaderCalls()
        self._made: dict[Response[int], PendingWrite] = {}  # the unanswered operations

    @property
    def busy(self) -> bool:
        """See `Customer.busy`."""
        return bool(self._made or self._calls.open)

    def want(self, leader: SimulatedCitizen) -> None:
        """See `Customer.want`."""
        if len(self._made) < MOST_UNANSWERED:
            for _ in range(self._random.choice((1, 1, 1, 2, 3))):
                wish, response = self._wish(self._choose()), Response[int]()
                self._made[response] = wish
                response.when_done(partial(self._settled, response))
                self._calls.waiting.append((wish.call, response))
        self._make_calls()

    def look(self, leader: SimulatedCitizen) -> None:
        """See `Customer.look`."""
        name, method, arguments = query = self._choose_query()
        open = self._customers.recorder.begin(self.name, name, method, *arguments)
        self._customers.reads.append(open)
        response = Response[int]()
        response.when_done(partial(self._seen_value, response, open))
        self._calls.read(query, response)
        self._make_calls()

    def resend_if_late(self) -> None:
        """Give up calls without an answer, as a client does when it finds another relay."""
        now, again_s = self._now, self._customers.habits.again_ms / 1000
        for call in [call for call in self._calls.open if now - call.began > again_s]:
            self._calls.failed(call, TimedOut("no answer"), now, pauses=False)
        if self.busy or self._customers.serving:
            self._make_calls()

    # -- sending -----------------------------------------------------------------------------

    @property
    def _now(self) -> float:
        return self._customers.now / 1000

    def _make_calls(self) -> None:
        while (call := self._calls.next(self._now)) is not None:
            self._post(call)

    def _post(self, call: LeaderCall) -> None:
        customers, post = self._customers, self._customers.post
        leader = customers.believed_leader(self._random)
        if leader is None:
            post.send(self._failed, call)
        elif call.method == OPEN:
            post.send(post.write, leader, encode_open(customers.habits.lifetime_ms), self._to(call))
        elif call.method == WRITE:
            self._note_places(call)
            post.send(post.write, leader, call.arguments[0], self._to(call))
        else:
            post.read(leader, customers.acknowledged_position, self._to(call))

    def _note_places(self, call: LeaderCall) -> None:
        assert call.session is not None and call.batch is not None
        for number, response in enumerate(call.batch.responses, call.batch.first):
            wish, place = self._made.get(response), (call.session.name, number)
            if wish is not None and place not in wish.places:
                wish.places.append(place)

    # -- answers -----------------------------------------------------------------------------

    def _to(self, call: LeaderCall) -> partial[None]:
        return partial(self._heard, call)

    def _heard(self, call: LeaderCall, at: SimulatedCitizen, position: Position | None) -> None:
        """The citizen `at` has reported the outcome of a call."""
        post, application = self._customers.post, at.application
        assert isinstance(application, Counters)
        if position is None or (call.queries and not at.stateful):
            post.send(self._failed, call)
        elif call.method == OPEN:
            lifetime_ms = self._customers.habits.lifetime_ms
            post.send(self._take, call, SessionOpened(position, lifetime_ms))
        elif call.method == WRITE:
            replies = application.replies.get(position)
            if replies is not None:  # it has them only if it has applied the entry itself
                post.send(self._take, call, ClientAnswer(position, encode_replies(replies)))
        else:
            values = [Reply(OK, self._query(application, query)) for query, _ in call.queries]
            post.send(self._take, call, ClientAnswer(position, encode_replies(values)))

    def _failed(self, call: LeaderCall) -> None:
        if call in self._calls.open:
            self._calls.failed(call, TimedOut("the leader has changed"), self._now)
            self._make_calls()

    def _take(self, call: LeaderCall, answer: ClientAnswer | SessionOpened) -> None:
        if call not in self._calls.open:
            return  # it was given up, or this is a duplicate
        if isinstance(answer, SessionOpened):
            self._calls.opened(call, answer.position, answer.lifetime_ms)
        else:
            self._calls.answered(call, answer)
        self._make_calls()

    def _settled(self, response: Response[int]) -> None:
        """An operation has a result, or its outcome remains unknown."""
        wish = self._made.pop(response)
        if isinstance(response.error, OutcomeUnknown):
            return
        wish.acknowledged = True
        wish.result = self._learn(wish.call, response.result())
        if self._customers.now - wish.asked_ms <= self._customers.habits.patience_ms:
            self._customers.answer(wish.open, wish.result)

    def _seen_value(self, response: Response[int], open: OpenCall) -> None:
        if self._customers.answer(open, response.result()):
            self._seen = response.result()
