"""How nodes for citizens are chosen, without a cluster."""

from collections import Counter
from functools import partial

import pytest

from paxos_ray.coordinator.membership import nodes as nodes_module
from paxos_ray.coordinator.membership import placement
from paxos_ray.coordinator.membership.launches import RateLimit
from paxos_ray.coordinator.membership.nodes import CONFIRMED_S, MIN_NODE_AGE_S, SHUN_S, Nodes
from paxos_ray.coordinator.membership.placement import Needs
from paxos_ray.wire.labels import NODE_ID, selects
from paxos_ray.wire.reports import Node
from paxos_ray.wire.settings import Settings


def mixed(classes: str) -> list[Node]:
    """One node for each letter: the head, a plain one, one with a GPU, or a spot node."""
    return [
        node._replace(is_head=letter == "h", has_accelerators=letter == "g", is_spot=letter == "s")
        for node, letter in zip(nodes("a" * len(classes)), classes, strict=True)
    ]


def ids(chosen: list[Node]) -> list[str]:
    return [node.id for node in chosen]


def nodes(zones: str) -> list[Node]:
    """Return one node for each letter, which is the name of its zone."""
    return [Node(f"n{i}", f"10.0.0.{i}", zone, 1.0) for i, zone in enumerate(zones)]


def place(zones: str, citizens: int, coordinator: str | None = None) -> list[str]:
    """Return the nodes of `citizens` citizens that are placed one after the other."""
    occupied: list[str] = []
    for _ in range(citizens):
        node = placement.choose(nodes(zones), occupied, coordinator)
        assert node is not None
        occupied.append(node)
    return occupied


@pytest.mark.parametrize(("zones", "citizens"), [("aaaaa", 3), ("aabbcc", 5), ("ab", 2)])
def test_each_citizen_has_a_node_of_its_own_if_there_are_enough(zones: str, citizens: int) -> None:
    assert len(set(place(zones, citizens))) == citizens


def test_with_fewer_nodes_than_citizens_they_share_evenly() -> None:
    assert sorted(Counter(place("aaa", 7)).values()) == [2, 2, 3]


def test_citizens_are_spread_evenly_over_zones_as_far_as_nodes_allow() -> None:
    known = {node.id: node.zone for node in nodes("aaabbc")}
    zones = Counter(known[node] for node in place("aaabbc", 5))
    assert zones == {"a": 2, "b": 2, "c": 1}


def test_one_citizen_is_on_the_coordinators_node() -> None:
    assert place("aaaa", 3, coordinator="n1")[0] == "n1", "the founder, which leads"
    assert len(set(place("aaaa", 3, coordinator="n1"))) == 3
    homes = {"leader": "n0", "majority": "n2", "minority": "n3"}
    assert placement.move(nodes("aaaa"), homes, "n1") == "minority"
    assert placement.move(nodes("aaaa"), homes, "n2") is None


def test_citizens_leave_a_node_that_is_drained(tracker: Nodes) -> None:
    one, other, last = nodes("aaa")
    homes = {"leader": one.id, "majority": other.id, "minority": one.id}
    tracker.update([one, other, last])
    assert tracker.move({"leader": one.id, "majority": other.id}) is None
    tracker.update([one._replace(draining=True), other, last])
    assert tracker.move(homes) == "minority", "the leader last"
    assert tracker.for_citizen([one.id, other.id], 3, 0) == last.id
    tracker.update([one._replace(draining=True)])
    assert tracker.move(homes) is None, "there is no other node"


@pytest.mark.parametrize(
    ("classes", "voters"),
    [
        ("sgppp", "ppp"),
        ("sgpp", "gpp"),
        ("hggg", "ggh"),
        ("ppsss", "pps"),
        ("pss", "pps"),
        ("hsss", "hss"),
        ("sss", "sss"),
    ],
)
def test_new_voters_are_spread_but_avoid_a_majority_on_spot(classes: str, voters: str) -> None:
    homes = placement.at_launch(mixed(classes), 3)
    assert "".join(sorted(classes[int(home[1:])] for home in homes)) == voters


def test_citizens_beyond_the_seats_are_spread_too(tracker: Nodes) -> None:
    """Any of them can get a vote."""
    tracker.update(mixed("pppg"))
    assert tracker.for_citizen(["n0", "n1", "n2"], 3, None) == "n3"


def test_citizens_leave_the_head_only_for_workers_of_a_class_that_they_use() -> None:
    assert placement.move(mixed("hgg"), {"a": "n0", "b": "n1", "c": "n0"}) == "c"
    assert placement.move(mixed("hgs"), {"a": "n0", "b": "n1", "c": "n0"}) is None
    assert placement.move(mixed("hgg"), {"a": "n0", "b": "n0", "c": "n0"}) is None


def test_ray_is_not_told_to_avoid_a_deputys_node(monkeypatch) -> None:
    head, gpu = (node._replace(labels={NODE_ID: node.id * 28}) for node in mixed("hg"))
    monkeypatch.setattr(nodes_module, "living_nodes", lambda: [head, gpu])
    for is_coordinator in (False, True):
        options = nodes_module.relay_options(Settings(), "1" * 56, is_coordinator)
        avoids_gpu = not selects(tuple(options["label_selector"].items()), gpu.labels)
        assert avoids_gpu is is_coordinator


def test_no_citizen_moves_to_a_worse_node_in_another_zone() -> None:
    cluster = [*mixed("ppp"), Node("spot", "", "b", 1.0, is_spot=True)]
    assert placement.move(cluster, {"a": "n0", "b": "n1", "c": "n2"}) is None


def test_a_successor_returns_to_a_plain_node_although_citizens_have_died_there(
    tracker: Nodes,
) -> None:
    tracker.update(mixed("pppg"))
    tracker.note_death("n2")
    assert tracker.for_citizen(["n0", "n1"], 3, 0) == "n2"


def test_of_equal_nodes_one_with_free_cpus_is_chosen() -> None:
    busy, free = nodes("aa")
    assert placement.choose([busy, free._replace(free={"CPU": 1.0})], ()) == free.id


def test_a_process_moves_only_to_capacity_that_has_stayed_free(tracker: Nodes) -> None:
    needs, (plain, gpu) = Needs(reserved={"CPU": 1.0}), mixed("pg")
    tracker.update([plain, gpu])
    for should_leave in (False, True):
        pass_time(tracker, MIN_NODE_AGE_S)
        tracker.update([plain._replace(free={"CPU": 1.0}), gpu])
        assert tracker.should_leave(gpu.id, needs, placement.best_class) is should_leave


def test_a_deputy_takes_a_worse_node_only_if_a_citizen_keeps_that_anyway() -> None:
    def suitable(kinds, citizens):
        nodes = mixed(kinds)
        return ids(placement.for_deputy(nodes, citizens, nodes[:1], citizens))

    assert suitable("ppg", ["n0", "n2"]) == ["n1"]
    assert suitable("pgg", ["n0", "n2"]) == ["n2"]
    assert suitable("pgg", ["n0"]) == ["n0"]


def test_hosts_use_the_nodes_of_citizens_if_all_workers_are_worse_than_the_head() -> None:
    assert ids(placement.for_host(mixed("hggg"), ["n0", "n1", "n2"])) == ["n0", "n1", "n2"]
    assert ids(placement.for_host(mixed("pggg"), ["n0", "n1", "n2"])) == ["n0"]


@pytest.mark.parametrize(
    ("num_cpus", "is_given", "reserved"), [(0.1, False, 0), (0.1, True, 0.1), (2, False, 2)]
)
def test_only_the_default_reserves_nothing(num_cpus, is_given, reserved) -> None:
    assert Settings(num_cpus=num_cpus, is_num_cpus_given=is_given).reserved_cpus == reserved


def test_islands_do_not_all_start_on_the_same_node() -> None:
    first = {placement.order(nodes("aaaa"), f"island {i}")[0].id for i in range(50)}
    assert len(first) == 4


def test_the_last_citizen_in_rank_moves_from_a_shared_node_to_a_new_one() -> None:
    homes = {"leader": "n0", "majority": "n1", "minority": "n0"}
    assert placement.move(nodes("aaa"), homes) == "minority"
    assert placement.move(nodes("aa"), homes) is None
    assert placement.move(nodes("aaa"), homes, targets=nodes("aa")) is None


def test_a_new_zone_gets_its_share_of_citizens() -> None:
    homes = {"leader": "n0", "majority": "n1", "minority": "n2"}
    assert placement.move(nodes("aaab"), homes) == "minority"
    assert placement.move(nodes("aaba"), homes) is None


def test_moving_eventually_stops() -> None:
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
    assert placement.surplus(nodes("aaa"), homes, 3, 3) == ["minority"]
    assert placement.surplus(nodes("aaa"), {"leader": "n0", "other": "n1"}, 1, 1) == ["other"]
    assert placement.surplus(nodes("aa"), {"leader": "draining", "other": "n1"}, 1, 1) == ["leader"]
    assert placement.surplus(mixed("sp"), {"leader": "n0", "other": "n1"}, 1, 1) == ["leader"]


@pytest.mark.parametrize(
    ("citizens", "nodes", "survives"),
    [(3, 3, True), (3, 2, False), (5, 3, True), (5, 2, False), (7, 4, True), (1, 3, False)],
)
def test_whether_an_island_survives_the_loss_of_a_node(
    citizens: int, nodes: int, survives: bool
) -> None:
    assert placement.survives_node_loss([str(i % nodes) for i in range(citizens)]) is survives


class FakeClock:
    def __init__(self) -> None:
        self.now = 100.0

    def __call__(self) -> float:
        return self.now


def test_the_rate_of_launches_is_limited() -> None:
    clock = FakeClock()
    rate_limit = RateLimit(5.0, clock)
    assert rate_limit.take(1) == 0
    rate_limit.refill(4)
    assert [rate_limit.take(3), rate_limit.take(3)] == [3, 1]
    clock.now += 4.9
    assert rate_limit.take(1) == 0
    clock.now += 0.2
    assert rate_limit.take(2) == 1
    clock.now += 1_000
    assert rate_limit.take(9) == 4


@pytest.fixture
def tracker(monkeypatch: pytest.MonkeyPatch) -> Nodes:
    class Context:
        def get_node_id(self) -> str:
            return "elsewhere"

    monkeypatch.setattr("ray.get_runtime_context", Context)
    return Nodes("island", Needs(0.1), FakeClock())


def pass_time(tracker: Nodes, time_s: float) -> None:
    clock = tracker._clock
    assert isinstance(clock, FakeClock)
    clock.now += time_s


def test_new_hosts_spread_over_zones_but_running_ones_stay(tracker: Nodes) -> None:
    tracker.update(nodes("aaabbc"))
    zones = {node.id: node.zone for node in tracker.all}
    suitable = partial(placement.for_host, citizens=())
    hosts = []
    for _ in range(3):
        hosts.append(tracker.choose(Needs(0.0), suitable, hosts))
    assert sorted(zones[node] for node in hosts) == ["a", "b", "c"]
    pass_time(tracker, MIN_NODE_AGE_S)
    assert not any(tracker.should_leave(node, Needs(0.0), suitable) for node in zones)


def test_a_node_where_citizens_die_is_avoided_longer_each_time(tracker: Nodes) -> None:
    tracker.update(nodes("aaa"))
    first = tracker.for_citizen([], 3, 0)
    assert first is not None
    tracker.note_death(first)
    assert first in tracker.shunned()
    assert tracker.for_citizen([], 3, 0) != first
    others = [node.id for node in nodes("aaa") if node.id != first]
    assert tracker.for_citizen(others, 3, 0) == first, "rather than to share a node"
    pass_time(tracker, SHUN_S)
    assert not tracker.shunned()
    tracker.note_death(first)
    pass_time(tracker, SHUN_S)
    assert first in tracker.shunned()
    pass_time(tracker, SHUN_S)
    assert not tracker.shunned()


def test_no_citizen_moves_to_a_node_that_has_just_joined(tracker: Nodes) -> None:
    homes = {"leader": "n0", "majority": "n1", "minority": "n0"}
    tracker.update(nodes("aa"))
    tracker.update(nodes("aaa"))
    assert tracker.move(homes) is None
    pass_time(tracker, MIN_NODE_AGE_S)
    tracker.update(nodes("aaa"))
    assert tracker.move(homes) == "minority"
    tracker.update(nodes("aa"))
    tracker.update(nodes("aaa"))
    assert tracker.move(homes) is None, "it has gone and come again"


def test_one_death_on_the_coordinators_node_does_not_make_citizens_avoid_it(tracker: Nodes) -> None:
    """Otherwise the next citizen would be started elsewhere, and then have to move."""
    tracker.here = "n1"
    tracker.update(nodes("aaa"))
    tracker.note_death("n1")
    assert tracker.for_citizen(["n0"], 3, 0) == "n1"
    tracker.note_death("n1")
    assert tracker.for_citizen(["n0"], 3, 0) == "n2"


def test_a_coordinator_that_ray_may_have_given_up_knows_it(tracker: Nodes) -> None:
    tracker.here = "n1"
    assert not tracker.confirmed
    tracker.update(nodes("aaa"))
    assert tracker.confirmed
    pass_time(tracker, CONFIRMED_S)
    assert not tracker.confirmed, "Ray does not answer"
    tracker.update(nodes("a"))
    assert not tracker.confirmed, "Ray takes its node for dead"


def test_a_node_without_enough_cpus_gets_no_citizens(tracker: Nodes) -> None:
    tracker.update([*nodes("aa"), Node("head", "10.0.0.9", "a", 0.0)])
    assert {node.id for node in tracker.eligible} == {"n0", "n1"}
    assert len(tracker.all) == 3
