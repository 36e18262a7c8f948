"""The network loses, duplicates, blocks and delays single messages as configured."""

from collections.abc import Callable
from random import Random
from typing import Any

from paxos_ray.core.messages import Denied, Envelope, Pulse, Reply
from tests.simulator.world.clock import VirtualClock
from tests.simulator.world.network import Network, NetworkConditions

PULSE: Any = Pulse("a/1", "a", (Envelope("b", "to b"), Envelope("c", "to c")))  # type: ignore[arg-type]


class Link:
    """A network between a, which sends, and b and c, which reply unless they are `away`."""

    def __init__(self, **conditions: Any) -> None:
        self.clock = VirtualClock()
        self.away: list[str] = []
        self.arrived: list[str] = []
        self.results: list[dict[str, Reply | None]] = []
        self.network = Network(
            self.clock, Random(1), NetworkConditions(**conditions), self.deliver, self.give_back
        )

    def deliver(self, envelope: Envelope, answer: Callable[[Reply | None], None]) -> None:
        self.arrived.append(envelope.to)
        answer(None if envelope.to in self.away else Denied(envelope.to))

    def give_back(self, pulse: Pulse, replies: dict[str, Reply | None]) -> None:
        self.results.append(replies)

    def carry(self) -> list[dict[str, Reply | None]]:
        self.network.carry(PULSE)
        self.clock.run(self.clock.now + 1_000)
        return self.results


BOTH = {"b": Denied("b"), "c": Denied("c")}


def test_the_results_are_returned_when_all_have_replied() -> None:
    link = Link()
    assert link.carry() == [BOTH]
    assert sorted(link.arrived) == ["b", "c"]
    assert link.network.delivered == 4


def test_a_lost_request_has_no_reply_at_the_limit() -> None:
    link = Link(lose_request=1.0)
    assert link.carry() == [{"b": None, "c": None}]
    assert link.arrived == []


def test_a_lost_reply_was_a_delivered_request() -> None:
    link = Link(lose_reply=1.0)
    assert link.carry() == [{"b": None, "c": None}]
    assert sorted(link.arrived) == ["b", "c"]


def test_a_duplicated_request_is_delivered_twice_with_one_response() -> None:
    link = Link(double=1.0)
    assert link.carry() == [BOTH]
    assert sorted(link.arrived) == ["b", "b", "c", "c"]


def test_a_cut_is_one_way_and_can_be_healed() -> None:
    link = Link()
    there = link.network.cut([("a", "b")])
    back = link.network.cut([("c", "a")])
    assert link.carry() == [{"b": None, "c": None}]
    assert link.arrived == ["c"]
    link.network.heal(there)
    link.network.heal(there)
    assert link.carry()[-1] == {"b": Denied("b"), "c": None}
    link.network.heal(back)
    assert link.carry()[-1] == BOTH


def test_two_cuts_of_one_pair_are_healed_one_by_one() -> None:
    link = Link()
    keys = [link.network.cut([("a", "b")]) for _ in range(2)]
    link.network.heal(keys[0])
    assert link.carry()[-1] == {"b": None, "c": Denied("c")}
    link.network.heal_all()
    assert link.carry()[-1] == BOTH


def test_a_blocked_message_may_be_reported_immediately() -> None:
    link = Link(refuse=1.0, limit_ms=500)
    link.network.cut([("a", "b")])
    link.network.carry(PULSE)
    link.clock.run(10)
    assert link.results == [{"b": None, "c": Denied("c")}]


def test_a_dead_recipient_is_reported_immediately_or_at_the_limit() -> None:
    for prompt in (True, False):
        link = Link(prompt=prompt, limit_ms=500)
        link.away = ["b"]
        link.network.carry(PULSE)
        link.clock.run(10)
        assert bool(link.results) is prompt
        link.clock.run(1_000)
        assert link.results == [{"b": None, "c": Denied("c")}]


def test_a_relay_dies_with_the_responses() -> None:
    link = Link(dies_late=1.0)
    assert link.carry() == []
    assert sorted(link.arrived) == ["b", "c"]


def test_a_relay_dies_after_it_has_sent_some_requests() -> None:
    arrived = []
    link = Link(dies=1.0)
    for _ in range(50):
        link.arrived.clear()
        assert link.carry() == []
        arrived.append(tuple(sorted(link.arrived)))
    assert set(arrived) == {(), ("b",), ("b", "c")}


def test_all_relays_are_lost_and_their_requests_arrive() -> None:
    link = Link()
    link.network.carry(PULSE)
    link.network.lose_carriers()
    link.clock.run(1_000)
    assert link.results == []
    assert sorted(link.arrived) == ["b", "c"]


def test_requests_of_a_silenced_sender_are_lost() -> None:
    link = Link()
    link.network.carry(PULSE)
    assert sorted(str(request) for request in link.network.in_flight()) == ["to b", "to c"]
    link.network.silence("a")
    link.clock.run(1_000)
    assert link.arrived == []


def test_messages_overtake_each_other() -> None:
    link = Link(spread_ms=50)
    orders = []
    for _ in range(30):
        link.arrived.clear()
        link.carry()
        orders.append(tuple(link.arrived))
    assert set(orders) == {("b", "c"), ("c", "b")}


def test_a_slow_relay_returns_the_results_late() -> None:
    link = Link(slow_carrier=1.0, slow_ms=500)
    link.network.carry(PULSE)
    link.clock.run(5)
    assert link.results == []
    link.clock.run(1_000)
    assert link.results == [BOTH]


def test_messages_to_a_paused_citizen_wait() -> None:
    link = Link(limit_ms=50)
    link.network.hold("b")
    link.carry()
    assert link.results == [{"b": None, "c": Denied("c")}]
    assert link.arrived == ["c"]
    assert len(list(link.network.in_flight())) == 1
    link.network.release("b")
    link.clock.run(link.clock.now)
    assert link.arrived == ["c", "b"]
    assert list(link.network.in_flight()) == []


def test_results_for_a_paused_sender_wait() -> None:
    link = Link()
    link.network.hold("a")
    assert link.carry() == []
    link.network.release("a")
    link.clock.run(link.clock.now)
    assert link.results == [BOTH]
