"""How nodes for citizens are chosen, without a cluster."""

from __future__ import annotations

from collections import Counter

import pytest

from paxos_ray.coordinator.membership import placement
from paxos_ray.coordinator.membership.placement import CONFIRMED_S, SETTLED_S, SHUN_S, Nodes, Pace
from paxos_ray.wire.reports import Node


def nodes(zones: str) -> list[Node]:
    """Return one node for each letter, which is the name of its zone."""
    return [Node(f"n{i}", f"10.0.0.{i}", zone, 1.0) for i, zone in enumerate(zones)]


def settle(zones: str, citizens: int, coordinator: str | None = None) -> list[str]:
    """Return the nodes of `citizens` citizens that are placed one after the other."""
    occupied: list[str] = []
    for _ in range(citizens):
        node = placement.choose(nodes(zones), occupied, coordinator)
        assert node is not None
        occupied.append(node)
    return occupied


@pytest.mark.parametrize(("zones", "citizens"), [("aaaaa", 3), ("aabbcc", 5), ("ab", 2)])
def test_each_citizen_has_a_node_of_its_own_if_there_are_enough(zones: str, citizens: int) -> None:
    assert len(set(settle(zones, citizens))) == citizens


def test_with_fewer_nodes_than_citizens_they_share_evenly() -> None:
    assert sorted(Counter(settle("aaa", 7)).values()) == [2, 2, 3]


def test_citizens_are_spread_evenly_over_zones_as_far_as_nodes_allow() -> None:
    known = {node.id: node.zone for node in nodes("aaabbc")}
    zones = Counter(known[node] for node in settle("aaabbc", 5))
    assert zones == {"a": 2, "b": 2, "c": 1}


def test_one_citizen_is_on_the_coordinators_node() -> None:
    assert settle("aaaa", 3, coordinator="n1")[0] == "n1", "the founder, which leads"
    assert len(set(settle("aaaa", 3, coordinator="n1"))) == 3
    homes = {"leader": "n0", "majority": "n2", "minority": "n3"}
    assert placement.move(nodes("aaaa"), homes, "n1") == "minority"
    assert placement.move(nodes("aaaa"), homes, "n2") is None


def test_citizens_leave_a_node_that_is_drained() -> None:
    sites = Nodes("island", 0.1, Clock())
    one, other, last = nodes("aaa")
    homes = {"leader": one.id, "majority": other.id, "minority": one.id}
    sites.see([one, other, last])
    assert sites.move({"leader": one.id, "majority": other.id}) is None
    sites.see([one._replace(draining=True), other, last])
    assert sites.move(homes) == "minority", "the leader last"
    assert sites.choose([one.id, other.id]) == last.id
    sites.see([one._replace(draining=True)])
    assert sites.move(homes) is None, "there is no other node"


def test_relays_are_apart_from_each_other_and_from_citizens() -> None:
    assert placement.relay_node(nodes("aaaa"), ["n0", "n1"], None) == "n3"
    assert placement.relay_node(nodes("aaaa"), ["n0", "n1"], "n3") == "n2"
    assert placement.relay_node(nodes("aa"), ["n0"], "n1") == "n0"


def test_ray_is_left_to_choose_where_there_is_no_choice() -> None:
    assert placement.choose(nodes("a"), []) is None
    assert placement.relay_node(nodes("a"), [], None) is None


def test_islands_do_not_all_begin_on_the_same_node() -> None:
    first = {placement.order(nodes("aaaa"), f"island {i}")[0].id for i in range(50)}
    assert len(first) == 4


def test_the_last_citizen_in_rank_moves_from_a_shared_node_to_a_new_one() -> None:
    homes = {"leader": "n0", "majority": "n1", "minority": "n0"}
    assert placement.move(nodes("aaa"), homes) == "minority"
    assert placement.move(nodes("aa"), homes) is None
    assert placement.move(nodes("aaa"), homes, shunned=["n2"]) is None


def test_a_new_zone_gets_its_share_of_citizens() -> None:
    homes = {"leader": "n0", "majority": "n1", "minority": "n2"}
    assert placement.move(nodes("aaab"), homes) == "minority"
    assert placement.move(nodes("aaba"), homes) is None


def test_moving_comes_to_an_end() -> None:
    """Each move makes the placement better, so citizens do not move in circles."""
    for zones in ("aaaab", "aabbcc", "abc", "aaa", "abcabcabc", "aaaaabbbbb"):
        for citizens in range(1, 8):
            for coordinator in (None, "n0", "n2"):
                homes = {f"c{i}": "n0" for i in range(citizens)}
                moves = 0
                while (id := placement.move(nodes(zones), homes, coordinator)) is not None:
                    del homes[id]
                    node = placement.choose(nodes(zones), homes.values(), coordinator)
                    assert node is not None
                    homes[id] = node
                    moves += 1
                    assert moves <= 2 * citizens
                loads = Counter({node.id: 0 for node in nodes(zones)} | Counter(homes.values()))
                assert max(loads.values()) - min(loads.values()) <= 1


def test_the_surplus_citizen_is_the_last_one_of_the_fullest_node() -> None:
    homes = {"leader": "n0", "majority": "n1", "minority": "n0", "constituent": "n2"}
    assert placement.surplus(homes) == "minority"
    assert placement.surplus({"leader": "n0", "other": "n1"}) == "other"


@pytest.mark.parametrize(
    ("citizens", "nodes", "bears"),
    [(3, 3, True), (3, 2, False), (5, 3, True), (5, 2, False), (7, 4, True), (1, 3, False)],
)
def test_whether_an_island_survives_the_loss_of_a_node(
    citizens: int, nodes: int, bears: bool
) -> None:
    assert placement.survives_node_loss(citizens, nodes) is bears


class Clock:
    def __init__(self) -> None:
        self.now = 100.0

    def __call__(self) -> float:
        return self.now


def test_the_rate_of_launches_is_limited() -> None:
    clock = Clock()
    pace = Pace(5.0, clock)
    assert pace.take(1) == 0
    pace.refill(4)
    assert [pace.take(3), pace.take(3)] == [3, 1]
    clock.now += 4.9
    assert pace.take(1) == 0
    clock.now += 0.2
    assert pace.take(2) == 1
    clock.now += 1_000
    assert pace.take(9) == 4


@pytest.fixture
def sites(monkeypatch: pytest.MonkeyPatch) -> Nodes:
    class Context:
        def get_node_id(self) -> str:
            return "elsewhere"

    monkeypatch.setattr("ray.get_runtime_context", Context)
    return Nodes("island", 0.1, Clock())


def pass_time(sites: Nodes, time_s: float) -> None:
    clock = sites._clock
    assert isinstance(clock, Clock)
    clock.now += time_s


def test_a_node_where_citizens_die_is_avoided_longer_each_time(sites: Nodes) -> None:
    sites.see(nodes("aaa"))
    first = sites.choose([])
    assert first is not None
    sites.died(first)
    assert sites.shunned() == [first]
    assert sites.choose([]) != first
    others = [node.id for node in nodes("aaa") if node.id != first]
    assert sites.choose(others) == first, "rather than to share a node"
    pass_time(sites, SHUN_S)
    assert sites.shunned() == []
    sites.died(first)
    pass_time(sites, SHUN_S)
    assert sites.shunned() == [first]
    pass_time(sites, SHUN_S)
    assert sites.shunned() == []


def test_no_citizen_moves_to_a_node_that_has_just_joined(sites: Nodes) -> None:
    homes = {"leader": "n0", "majority": "n1", "minority": "n0"}
    sites.see(nodes("aa"))
    sites.see(nodes("aaa"))
    assert sites.move(homes) is None
    pass_time(sites, SETTLED_S)
    sites.see(nodes("aaa"))
    assert sites.move(homes) == "minority"
    sites.see(nodes("aa"))
    sites.see(nodes("aaa"))
    assert sites.move(homes) is None, "it has gone and come again"


def test_one_death_on_the_coordinators_node_does_not_make_citizens_avoid_it(sites: Nodes) -> None:
    """Otherwise the next citizen would be started elsewhere, and then have to move."""
    sites.here = "n1"
    sites.see(nodes("aaa"))
    sites.died("n1")
    assert sites.choose(["n0"]) == "n1"
    sites.died("n1")
    assert sites.choose(["n0"]) == "n2"


def test_the_coordinators_node_gets_no_citizen_if_there_is_no_room_beside_it(sites: Nodes) -> None:
    sites.here, sites._num_cpus = "n1", 1.0
    sites.see(nodes("aaa"))
    assert {node.id for node in sites.nodes} == {"n0", "n2"}


def test_a_coordinator_that_ray_may_have_given_up_knows_it(sites: Nodes) -> None:
    sites.here = "n1"
    assert not sites.confirmed
    sites.see(nodes("aaa"))
    assert sites.confirmed
    pass_time(sites, CONFIRMED_S)
    assert not sites.confirmed, "Ray does not answer"
    sites.see(nodes("a"))
    assert not sites.confirmed, "Ray takes its node for dead"


def test_a_node_without_enough_cpus_gets_no_citizens(sites: Nodes) -> None:
    sites.see([*nodes("aa"), Node("head", "10.0.0.9", "a", 0.0)])
    assert {node.id for node in sites.nodes} == {"n0", "n1"}
    assert len(sites.all) == 3
