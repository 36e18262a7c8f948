"""Which citizens leave when an island shrinks or rebalances, while nodes fail. Runs without Ray."""

import asyncio
import random
from collections import Counter
from itertools import combinations, count
from types import SimpleNamespace

import pytest

from paxos_ray.coordinator.membership.membership import Membership
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.wire.reports import Node
from paxos_ray.wire.settings import Settings, TargetSize
from tests.coordinator.fake_citizens import Silent
from tests.core.harness import government


@pytest.fixture(autouse=True)
def eager_coordinator_on_node_a(monkeypatch):
    monkeypatch.setattr("paxos_ray.coordinator.membership.membership._REPLACE_DELAY_S", 0.0)
    monkeypatch.setattr("ray.get_runtime_context", lambda: SimpleNamespace(get_node_id=lambda: "A"))


class Scene:
    """A real `Membership` whose launches and removals take effect when the test says so.

    `homes` has each citizen's node, in order of seniority. Their IDs are "0", "1" and so on.
    """

    def __init__(self, nodes: str, homes: str, target: int, slow: str = "", **fields) -> None:
        self.router = Router("island", Settings())
        self.membership = membership = Membership(self.router, TargetSize(1, target))
        self.nodes = {id: Node(id, id, "", 1.0, **fields.get(id, {})) for id in nodes}
        membership.nodes.update(list(self.nodes.values()))
        membership.joining.launch = self._launch
        membership._remove = lambda _: asyncio.sleep(0)
        membership._launches._allowed = lambda missing: missing
        self.launched: dict[str, str] = {}
        self._ids = map(str, count())
        for home in homes:
            self._add(next(self._ids), home)
        for id in slow:
            self.router.members[id].is_slow = True
        self._govern()

    @property
    def homes(self) -> str:
        return "".join(member.node for member in self.router.members.values())

    @property
    def ids(self) -> str:
        return "".join(self.router.members)

    @property
    def voter_homes(self) -> str:
        return self.homes[: len(self.router.government.parliament)]

    async def reconcile(self) -> None:
        await self.membership._reconcile()

    def land(self, node: str | None = None) -> None:
        """Let the launched citizens join, on `node` if Ray ignores the chosen one."""
        for id, chosen in self.launched.items():
            self._add(id, node or chosen)
            del self.membership.joining.pending[id]
        self.launched.clear()
        self._govern()

    def depart(self) -> None:
        for id in self.membership._leaving:
            del self.router.members[id]
        self.membership._leaving.clear()
        self._govern()

    def lose(self, node: str) -> None:
        del self.nodes[node]
        self.membership.nodes.update(list(self.nodes.values()))
        for member in list(self.router.members.values()):
            if member.node == node:
                del self.router.members[member.id]
                self.membership._leaving.pop(member.id, None)
        self._govern()

    async def shrink(self) -> None:
        while len(self.homes) > self.membership.target.citizens:
            await self.reconcile()
            assert self.membership._leaving
            self.depart()

    async def settle(self) -> None:
        for _ in range(50):
            await self.reconcile()
            if not (self.launched or self.membership._leaving):
                return
            self.land()
            self.depart()
        raise AssertionError("the citizens keep moving")

    async def _launch(self, node: str) -> bool:
        id = next(self._ids)
        self.launched[id] = node
        self.membership.joining.pending[id] = "is being launched"
        return True

    def _add(self, id: str, node: str) -> None:
        member = self.router.members[id] = Member(id, Silent(), node=node)
        member.introduction = SimpleNamespace(node=node, target=self.membership.target)

    def _govern(self) -> None:
        """Give the seats to the most senior citizens, as the leader does."""
        ids = list(self.router.members)
        seats = self.router.settings.seats(len(ids))
        quorum = seats // 2 + 1
        self.router.government = government(ids[:quorum], ids[quorum:seats], ids[seats:])


def scene_test(test):
    """Run a coroutine as a test."""
    return lambda: asyncio.run(test())


def has_majority_on_one_node(voter_homes: str) -> bool:
    return 2 * max(Counter(voter_homes).values()) > len(voter_homes)


@scene_test
async def test_slow_and_silent_citizens_leave_first():
    scene = Scene("ABCDEFG", "ABCDEFG", 3, slow="1")
    scene.router.members["2"].hung_at = asyncio.get_running_loop().time()
    await scene.shrink()
    assert scene.ids == "034"


@scene_test
async def test_a_slow_citizen_stays_if_one_node_would_have_a_majority_without_it():
    scene = Scene("ABC", "ABABABC", 3, slow="6")
    await scene.shrink()
    assert scene.ids == "016"


@scene_test
async def test_a_node_that_dies_while_scaling_changes_who_leaves():
    scene = Scene("ABCDE", "ABCDE", 3)
    await scene.reconcile()
    scene.depart()
    scene.lose("B")
    await scene.settle()
    assert scene.ids == "023", "no citizen had to be launched"


@scene_test
async def test_no_citizen_leaves_in_favor_of_one_that_has_not_started():
    scene = Scene("ABCD", "ABC", 4)
    await scene.reconcile()
    scene.membership.target = TargetSize(2, 3)
    await scene.reconcile()
    assert not scene.membership._leaving
    scene.land("B")
    await scene.settle()
    assert scene.ids == "012"


@scene_test
async def test_a_move_is_abandoned_if_ray_starts_the_new_citizen_next_to_a_voter():
    scene = Scene("ABCD", "ABC", 3, C={"is_spot": True})
    await scene.reconcile()
    assert scene.launched == {"3": "D"}
    scene.lose("D")
    scene.land("B")
    await scene.settle()
    assert scene.ids == "012"


@scene_test
async def test_a_move_waits_for_a_silent_newcomer():
    scene = Scene("ABCD", "ABC", 3, C={"is_spot": True})
    await scene.reconcile()
    scene.land()
    scene.router.members["3"].hung_at = asyncio.get_running_loop().time()
    await scene.reconcile()
    assert not scene.membership._leaving


@scene_test
async def test_a_renewal_tries_again_if_ray_starts_the_new_citizen_next_to_a_voter():
    scene = Scene("ABC", "ABC", 3)
    scene.membership.renewal.request("2")
    await scene.reconcile()
    scene.land("B")
    await scene.shrink()
    assert scene.ids == "012"
    await scene.settle()
    assert (scene.ids, scene.homes) == ("014", "ABC")


@scene_test
async def test_a_renewal_shares_a_node_if_there_is_no_other_way():
    scene = Scene("ABC", "ABC", 3, B={"free": {"CPU": 1.0}})
    nodes = scene.membership.nodes
    nodes.needs = nodes.needs._replace(reserved={"CPU": 1.0})
    scene.membership.renewal.request("2")
    await scene.settle()
    assert scene.homes == "ABB"


@scene_test
async def test_a_renewal_shares_a_node_if_a_disk_is_too_small_for_a_second_copy():
    scene = Scene("ABC", "ABC", 3)
    scene.membership.renewal.request("2")
    scene.membership.disks.too_small = lambda: ["C"]
    await scene.reconcile()
    scene.membership.disks.too_small = list  # the measurement expires during a long copy
    scene.land()
    await scene.shrink()
    assert scene.ids == "013"


@scene_test
async def test_a_renewal_passes_no_seat_to_a_node_with_enough_voters():
    scene = Scene("ABC", "AABBCB", 6)
    scene.membership.renewal.request("034")
    await scene.reconcile()
    scene.land()
    await scene.shrink()
    assert not has_majority_on_one_node(scene.voter_homes)


@scene_test
async def test_citizens_leave_a_draining_node_even_if_they_must_share_one():
    scene = Scene("ABC", "ABC", 3, C={"draining": True})
    await scene.settle()
    assert "C" not in scene.homes


@scene_test
async def test_a_seat_passes_to_another_node_if_the_citizens_are_spread_but_the_voters_are_not():
    scene = Scene("ABC", "AAABBCC", 7)
    await scene.settle()
    assert not has_majority_on_one_node(scene.voter_homes)


@scene_test
async def test_an_island_has_not_settled_while_a_move_is_due():
    scene = Scene("ABC", "ABB", 3)
    assert scene.membership.shaped and not scene.membership.is_settled
    await scene.settle()
    assert scene.membership.is_settled


async def check_seed(seed: int) -> None:
    chance = random.Random(seed)
    nodes = "ABCDEF"[: chance.randint(3, 6)]
    homes = "A" + "".join(chance.choices(nodes, k=chance.randint(3, 8)))
    target = chance.randint(3, len(homes))
    slow = "".join(chance.sample("012345678"[: len(homes)], chance.randint(0, 2)))
    kinds = [{}, {}, {"is_spot": True}, {"has_accelerators": True}]
    scene = Scene(nodes, homes, target, slow, **{id: chance.choice(kinds) for id in nodes})
    seats = scene.router.settings.seats(target)
    was_spread = not has_majority_on_one_node(homes[:seats])
    await scene.shrink()
    assert not (was_spread and has_majority_on_one_node(scene.voter_homes))
    if target == seats:
        choices = combinations(range(len(homes)), target)
        spread = [c for c in choices if not has_majority_on_one_node([homes[i] for i in c])]
        if spread:
            assert not has_majority_on_one_node(scene.homes)
            fewest = min(sum(str(index) in slow for index in choice) for choice in spread)
            assert sum(id in slow for id in scene.ids) == fewest
    for _ in range(8):  # Ray ignores the chosen node for half of the moves
        was_spread = not has_majority_on_one_node(scene.voter_homes)
        await scene.reconcile()
        scene.land(chance.choice([None, chance.choice(nodes)]))
        await scene.shrink()
        assert not (was_spread and has_majority_on_one_node(scene.voter_homes))
    await scene.settle()


def test_generated_islands_never_gather_a_majority_on_one_node_voluntarily():
    for seed in range(150):
        try:
            asyncio.run(check_seed(seed))
        except AssertionError as error:
            error.add_note(f"seed {seed}")
            raise
