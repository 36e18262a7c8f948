"""What each fault does, and which citizens it hits. The island is a fake."""

from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path
from signal import SIGCONT, SIGSTOP
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray.chaos import faults
from paxos_ray.chaos.errors import FaultRefused, FaultSkipped
from paxos_ray.chaos.faults import FAULTS, RPC, RPC_EXAMPLE
from paxos_ray.chaos.schedule import ALL_KINDS, KINDS, LASTING, Strike
from paxos_ray.chaos.target import Target, kill
from paxos_ray.durable.status import HostStatus
from paxos_ray.island.status import CitizenStatus, CoordinatorStatus, IslandStatus, NodeStatus
from paxos_ray.wire.errors import NotEnoughCitizens, TimedOut
from paxos_ray.wire.settings import Autoscale, Limits

SEATS = ("leader", "majority", "majority", "minority", "minority", "constituent")


def citizen(number: int, alive: bool = True) -> CitizenStatus:
    address, pid = f"10.0.0.{number}", 100 + number if alive else None
    node = f"node{number}"
    return CitizenStatus(f"c{number}", SEATS[number], True, alive, node, address, pid)


def status(citizens: int = 6, dead: tuple[int, ...] = ()) -> IslandStatus:
    """A status with citizen n on node n, and the coordinator on a node without citizens."""
    members = tuple(citizen(number, number not in dead) for number in range(citizens))
    nodes = tuple(
        NodeStatus(f"node{n}", f"10.0.0.{n}", "", True, (), n == 9, False) for n in (*range(6), 9)
    )
    coordinator = CoordinatorStatus(99, "node9")
    return IslandStatus(
        "shop", "r", citizens, True, None, (), coordinator, members, (), Limits(), (), nodes
    )


class FakeIsland:
    name = "shop"

    def __init__(self) -> None:
        self.scaled: list[Any] = []

    def autoscale(self, rules: Autoscale, **_: Any) -> None:
        self.scaled.append(rules)

    def scale(self, citizens: int, **_: Any) -> None:
        self.scaled.append(citizens)
        if citizens < 3:
            raise NotEnoughCitizens("too few")
        raise TimedOut("not yet")


class FakeDriver:
    def __init__(self) -> None:
        self.done: list[Any] = []

    def hosts(self) -> list[str]:
        return [f"10.0.0.{number}" for number in range(1, 10)]

    def block(self, pairs: Iterable[tuple[str, str]]) -> None:
        self.done.append(sorted(pairs))

    def heal(self) -> None:
        self.done.append("heal")

    def kill(self, address: str) -> None:
        self.done.append(f"kill {address}")

    def start(self, address: str) -> None:
        self.done.append(f"start {address}")


class FakeTarget(Target):
    def __init__(self, current: IslandStatus, driver: FakeDriver | None = None) -> None:
        self.island: Any = FakeIsland()
        self.population = 3
        self.driver = driver
        self.breakable = () if driver is None else tuple(driver.hosts())
        self.addresses = {node.id: node.address for node in current.nodes}
        self.current = current
        self.done: list[tuple[str, str, tuple[Any, ...]]] = []
        self.lost: set[str] = set()
        self.lost_hosts = set()
        self._hit = set()
        self._started = {}
        self.undo = ExitStack()

    def status(self) -> IslandStatus:
        return self.current

    def begin(self, kind: str, part: str, draw: float = 0.0, majority: bool = False) -> str:
        """Start a fault. `undo.close` reverts all started faults."""
        return FAULTS[kind](self, Strike(kind, part, draw, majority), self.undo.callback)

    def is_alive(self, node: str | None) -> bool:
        return node not in self.lost

    def on(self, node: str, function: Callable[..., Any], *arguments: Any) -> Any:
        self.done.append((node, function.__name__, arguments))
        return "set" if node == "node0" else None


def test_the_leader_is_killed() -> None:
    target = FakeTarget(status())
    assert target.begin("kill", "leader") == "c0, leader killed"
    assert target.done == [("node0", kill.__name__, (100,))]


def test_a_voter_is_any_voting_citizen_except_the_leader() -> None:
    drawn = set()
    for number in range(20):
        target = FakeTarget(status())
        drawn.add(target.victim(Strike("kill", "voter", number / 20), target.current).id)
    assert drawn == {"c1", "c2", "c3", "c4"}


def test_a_frozen_citizen_is_continued_unless_its_node_is_gone() -> None:
    target = FakeTarget(status())
    target.begin("freeze", "voter")
    target.undo.close()
    target.undo.close()
    assert target.done == [
        ("node1", kill.__name__, (101, SIGSTOP)),
        ("node1", kill.__name__, (101, SIGCONT)),
    ]
    target.lost.add("node1")
    target.begin_round()
    target.begin("freeze", "leader")
    target.begin("freeze", "voter")
    target.undo.close()
    assert [node for node, _, done in target.done if SIGCONT in done] == ["node1", "node0"]


def test_never_more_than_a_minority_is_hit_in_one_round() -> None:
    target = FakeTarget(status())
    target.begin("kill", "leader")
    target.begin("kill", "voter")
    with pytest.raises(FaultSkipped, match="majority"):
        target.begin("kill", "voter")
    assert len(target.done) == 2
    target.begin_round()
    target.begin("kill", "leader")


def test_dead_citizens_count_as_hit() -> None:
    target = FakeTarget(status(dead=(3, 4)))
    with pytest.raises(FaultSkipped, match="majority"):
        target.begin("kill", "leader")
    target = FakeTarget(status(citizens=3, dead=(1,)))
    with pytest.raises(FaultSkipped):
        target.begin("freeze", "voter")
    assert target.done == []


def test_the_constituents_of_a_node_count_because_they_can_become_voters() -> None:
    target = FakeTarget(shown := status())
    with pytest.raises(FaultSkipped, match="majority"):
        target.hit(shown, ["c0", "c1", "c5"])
    target.hit(shown, ["c0", "c5"])


def test_a_constituent_may_be_hit_in_addition() -> None:
    target = FakeTarget(status(dead=(3, 4)))
    assert target.begin("kill", "any", 0.999) == "c5, constituent killed"


def test_a_majority_is_frozen_on_request() -> None:
    target = FakeTarget(status())
    target.begin("freeze", "leader", majority=True)
    assert [node for node, _, _ in target.done] == ["node0", "node1", "node2"]
    with pytest.raises(FaultSkipped):
        target.begin("freeze", "leader", majority=True)


def test_the_coordinator_is_killed() -> None:
    target = FakeTarget(status())
    target.begin("coordinator", "coordinator")
    assert target.done == [("node9", kill.__name__, (99,))]


def test_the_island_scales_and_comes_back_to_its_size() -> None:
    target = FakeTarget(status())
    assert target.begin("scale", "up", 0.9) == "scaled from 3 to 5"
    target.undo.close()
    assert target.begin("scale", "down") == "scaled from 3 to 4"
    assert target.island.scaled == [5, 3, 2, 4]


def test_an_island_that_scales_by_itself_gets_its_rules_back() -> None:
    target = FakeTarget(status())
    target.autoscale = rules = Autoscale(3, 7, 100)
    target.begin("scale", "up", 0.9)
    target.undo.close()
    assert target.island.scaled == [5, 3, rules]


class FakeAccounts:
    """Its first host is replaced after `reads` more reads of the status."""

    def __init__(self, reads: int) -> None:
        self.reads = reads

    def status(self) -> Any:
        self.reads -= 1
        numbers = (1, 2) if self.reads >= 0 else (2, 3)
        hosts = [HostStatus(f"h{n}", f"node{n}", 200 + n, 64, False) for n in numbers]
        return SimpleNamespace(hosts=hosts, wanted_hosts=2, settled=True)


def test_a_frozen_host_continues_only_after_it_was_given_up() -> None:
    target: Any = FakeTarget(status())
    target.accounts = FakeAccounts(reads=3)
    assert target.begin("host-freeze", "any") == "host h1 frozen"
    assert target._find_problem_of_hosts() == "host h1 is lost, but was not replaced"
    target.undo.close()
    assert [arguments for _, _, arguments in target.done] == [(201, SIGSTOP), (201, SIGCONT)]
    assert target.accounts.reads == -1
    assert target._find_problem_of_hosts() is None


def test_a_node_is_cut_off() -> None:
    target = FakeTarget(status(), driver := FakeDriver())
    description = target.begin("partition", "voter")
    assert description == "10.0.0.1 cut off, with c1, majority"
    (pairs,) = driver.done
    others = [f"10.0.0.{n}" for n in (0, 2, 3, 4, 5, 9)]
    assert pairs == sorted([(o, "10.0.0.1") for o in others] + [("10.0.0.1", o) for o in others])
    target.undo.close()
    assert driver.done[-1] == "heal"


@pytest.mark.parametrize("draw", [0.25, 0.251])
def test_a_node_is_cut_off_one_way(draw: float) -> None:
    target = FakeTarget(status(), driver := FakeDriver())
    description = target.begin("oneway", "coordinator", draw)
    (pairs,) = driver.done
    assert len(pairs) == 6
    (mute,) = {pair[0] == "10.0.0.9" for pair in pairs}
    assert (
        description
        == f"10.0.0.9 {'can only receive' if mute else 'can only send'}, with the coordinator"
    )


def test_a_node_dies_and_is_started_again() -> None:
    target = FakeTarget(status(), driver := FakeDriver())
    target.begin("node", "voter", 0.999)
    target.undo.close()
    assert driver.done == ["kill 10.0.0.4", "start 10.0.0.4"]


def test_only_nodes_of_the_driver_are_broken() -> None:
    target = FakeTarget(status(), driver := FakeDriver())
    for kind in ("partition", "oneway", "node"):
        with pytest.raises(FaultSkipped, match="may be broken"):
            target.begin(kind, "leader")  # on 10.0.0.0, unknown to the driver
        target.undo.close()
    assert set(driver.done) <= {"heal"}


def test_unavailable_faults_are_rejected_with_their_requirements() -> None:
    with pytest.raises(FaultRefused) as refused:
        faults.check(("kill", "partition", "node", "rpc"), FakeTarget(status()))
    message = str(refused.value)
    assert "\npartition: " in message
    assert "\nnode: " in message
    assert "--driver" in message
    assert RPC in message
    assert "is not set on 10.0.0.1, " in message  # it is set on node 0
    assert "kill: " not in message


def test_every_kind_can_start_or_lasts_for_the_whole_run() -> None:
    assert {*FAULTS, *LASTING} == {*ALL_KINDS}


def test_available_faults_are_not_rejected() -> None:
    target = FakeTarget(status(citizens=1), FakeDriver())
    faults.check(KINDS, target)


def test_a_driver_for_another_cluster_is_rejected() -> None:
    target = FakeTarget(status(), FakeDriver())
    target.breakable = ("192.168.0.1",)
    with pytest.raises(FaultRefused, match="no node in this cluster"):
        faults.check(("partition",), target)


def test_the_document_and_the_rejection_show_the_same_variable() -> None:
    document = Path(__file__).parents[2] / "docs" / "chaos.md"
    assert f"export {RPC}='{RPC_EXAMPLE}'" in document.read_text()
