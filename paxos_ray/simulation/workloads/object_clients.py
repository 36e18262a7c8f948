"""Customers that use standard objects, and one of a user's class."""

from __future__ import annotations

from random import Random
from typing import Any

from paxos_ray.core.position import Position
from paxos_ray.machines import (
    LEVEL,
    Operation,
    encode_close,
    encode_pass,
    encode_raise,
)
from paxos_ray.simulation.schedules.plan import Plan
from paxos_ray.simulation.workloads.bank_calls import packed, told
from paxos_ray.simulation.workloads.clients import Customer, Customers
from paxos_ray.simulation.workloads.models import BANK, MODELS, STANDARD, CallContext, Refusal
from paxos_ray.simulation.workloads.random_calls import (
    ClientKnowledge,
    random_query,
    random_write,
    setup_calls,
    untimed,
)
from paxos_ray.simulation.workloads.replica_application import Counters
from paxos_ray.simulation.world.citizen import SimulatedCitizen
from paxos_ray.simulation.world.monitor import History
from paxos_ray.simulation.world.random_world import Island

KINDS_AT_ONCE = 2
"""The number of objects in a schedule. Each is of another kind, and has its name."""

CLOSING = 0.05
"""The probability that a customer closes its session, each ping, if the feature level permits it.
Only with some seeds do customers close sessions."""

PASSING = 0.1
"""The probability that a leader only lets log time pass, each ping."""

LATER = ("list", "set")
"""The kinds that there are from the highest feature level on."""

ABSENT = Refusal("UnknownObject")


class ObjectCustomer(Customer):
    """A client of objects. In each session it first creates those that do not exist."""

    def __init__(self, name: str, customers: ObjectCustomers, random: Random, timeout: int) -> None:
        super().__init__(name, customers, random)
        self._kinds = customers.kinds
        self.known = {kind: ClientKnowledge(name, timeout, random) for kind in customers.kinds}

    @property
    def _present(self) -> list[str]:
        """The kinds of objects that this client knows to be possible."""
        return [kind for kind in self._kinds if kind not in LATER or self.known[kind].newest]

    def advance(self) -> None:
        """From now on use all that the highest feature level has."""
        if any(known.newest for known in self.known.values()):
            return
        for kind, known in self.known.items():
            known.newest = True
            if kind in LATER:
                self._waiting.append(self._wish(("", "create", (kind, kind))))

    def _choose(self) -> Operation:
        kind = self._random.choice(self._present)
        return kind, *random_write(kind, self.known[kind])

    def _choose_query(self) -> Operation:
        kind = self._random.choice(self._present)
        return kind, *random_query(kind, self.known[kind])

    def _query(self, application: Counters, call: Operation) -> Any:
        name, method, arguments = packed(call)
        answer = told(application.replica.ask(name, method, arguments))
        if answer == ABSENT:  # not created yet, or retired
            model = MODELS[call[0]]
            answer = model.step(model.initial, call[1], (CallContext((0, 0), None), *call[2]))[1]
        return untimed(call[1], answer)

    def _opened(self, session: Position) -> None:
        if self._takes(session):
            first = []
            for kind in self._present:
                if kind != BANK:
                    first.append(self._wish(("", "create", (kind, kind))))
                first += [self._wish((kind, *call)) for call in setup_calls(kind)]
            self._waiting[:0] = first
        super()._opened(session)

    def _learn(self, call: Operation, result: Any) -> Any:
        name, method, arguments = call
        if name in self.known:
            self.known[name].learn(method, arguments, result)
        return untimed(method, result)

    def close_session(self, leader: SimulatedCitizen) -> None:
        """Close the session. The outcome of unanswered operations remains unknown."""
        if self.session is not None:
            post = self._customers.post
            post.send(post.write, leader, encode_close(self.session), lambda *_: None)
            self._expired()

    def _expired(self) -> None:
        super()._expired()
        for known in self.known.values():
            known.forget()


class ObjectCustomers(Customers):
    """All customers of objects. The seed chooses the `kinds`."""

    def __init__(
        self, seed: int, island: Island, history: History, plan: Plan, random: Random
    ) -> None:
        super().__init__(seed, island, history, plan, random)
        chance = Random(f"objects {seed}")
        self.kinds = sorted(chance.sample(sorted(STANDARD.keys() - {*LATER}), KINDS_AT_ONCE))
        # What follows is not drawn at random, but depends on the seed directly: so the schedules of
        # all other seeds remain what they were before it was added.
        if seed % 5 == 3:
            self.kinds.append(BANK)
        self._closing = Random(f"goodbyes {seed}") if seed % 7 == 6 else None
        # Customers use all that the highest feature level has; seeds of the first kind have a bank.
        self._newest = seed % 25 == 13 or seed % 7 == 6
        if seed % 14 == 13:
            self.kinds += LATER
        self._chance = chance
        timeout = plan.settings.timeout
        self.objects = [
            ObjectCustomer(each.name, self, Random(chance.getrandbits(64)), timeout)
            for each in self._customers
        ]
        self._customers = list[Customer](self.objects)

    def _resend_if_late(self) -> None:
        super()._resend_if_late()
        leader = self.believed_leader(self._chance)
        if leader is not None and self._chance.random() < PASSING:
            self.post.send(self.post.write, leader, encode_pass(), lambda *_: None)
        if leader is not None and self._newest and not self._raise_level(leader):
            for each in self.objects:
                each.advance()
        if leader is not None and self._closing is not None:
            self._close_a_session(leader, self._closing)

    def _close_a_session(self, leader: SimulatedCitizen, random: Random) -> None:
        if random.random() >= CLOSING or leader.legislator.government is None:
            return
        if not self._raise_level(leader):
            random.choice(self.objects).close_session(leader)

    def _raise_level(self, leader: SimulatedCitizen) -> bool:
        """Raise the feature level. Returns False if the leader has the highest already."""
        assert isinstance(leader.application, Counters)
        government = leader.legislator.government
        if government is None or leader.application.replica.level == LEVEL:
            return False
        raised = encode_raise(LEVEL, sorted(government.citizens))
        self.post.send(self.post.write, leader, raised, lambda *_: None)
        return True
