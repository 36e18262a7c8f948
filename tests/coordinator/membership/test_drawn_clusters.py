"""Seeds draw clusters and their changes. The island's processes follow the choices of `Nodes`."""

import random
from collections import Counter
from functools import partial
from types import SimpleNamespace

import pytest

from paxos_ray.coordinator.membership import placement
from paxos_ray.coordinator.membership.nodes import MIN_NODE_AGE_S, Nodes
from paxos_ray.coordinator.membership.placement import Needs
from paxos_ray.wire.reports import Node, NodeClass


class Model:
    """The nodes of a cluster, and on which of them an island's processes run."""

    def __init__(self, seed: int) -> None:
        self.chance = chance = random.Random(seed)
        self.now = 0.0
        self.added = 0
        selector = chance.choice([(), (), (("pool", "!other"),)])
        self.needs = Needs(0.1, selector, chance.choice([{}, {}, {"CPU": 1.0}]))
        self.light = Needs(0.1, selector)  # of relays and hosts
        self.tracker = Nodes(f"island {seed}", self.needs, lambda: self.now)
        head = Node("head", "", "a", chance.choice([0.0, 16.0]), is_head=True)
        self.nodes = {"head": head, "first": Node("first", "", "a", 16.0)}
        self.full: set[str] = set()  # other work has all CPUs that the island has left there
        self.citizens: dict[str, str] = {}
        for _ in range(chance.randrange(6)):
            self.add_node()
        self.refresh()
        self.tracker.here = placement.choose(self.tracker.eligible, ())
        size = chance.choice([3, 3, 5, 7])
        self.seats = min(size, 5)
        for number in range(size):
            self.citizens[f"c{number}"] = self.tracker.for_citizen(self.homes(), self.seats, None)
        self.others = dict.fromkeys(["deputy", "host 1", "host 2", "host 3"], "")
        for name in self.others:
            self.place(name)

    def add_node(self) -> None:
        chance = self.chance
        self.added += 1
        self.nodes[f"n{self.added}"] = Node(
            id=f"n{self.added}",
            address="",
            zone=chance.choice("abc"),
            cpus=16.0,
            is_spot=chance.random() < 0.35,
            has_accelerators=chance.random() < 0.35,
            labels={"pool": chance.choice(["island", "island", "other"])},
        )

    def refresh(self) -> None:
        """Let so much time pass that the nodes count as steady."""
        nodes = [
            node._replace(free={"CPU": 0.0 if id in self.full else node.cpus})
            for id, node in self.nodes.items()
        ]
        for _ in range(2):
            self.now += MIN_NODE_AGE_S
            self.tracker.update(nodes)

    def homes(self, without: str = "") -> list[str]:
        return [home for id, home in self.citizens.items() if id != without]

    def suitable(self, name: str):
        if name == "deputy":
            relays = [node for node in self.tracker.all if node.id == self.tracker.here]
            homes = self.homes()
            voters = homes[: self.seats]
            return partial(placement.for_deputy, citizens=homes, relays=relays, voters=voters)
        return partial(placement.for_host, citizens=self.homes())

    def place(self, name: str) -> None:
        peers = [home for other, home in self.others.items() if other != name]
        self.others[name] = self.tracker.choose(self.light, self.suitable(name), peers)

    def replace(self, id: str) -> None:
        others = self.homes(without=id)
        sharing = others.count(self.citizens[id])
        self.citizens[id] = new = self.tracker.for_citizen(others, self.seats, sharing)
        with_room = self.needs.with_room(self.tracker.all)
        if apart := [node for node in with_room if others.count(node.id) <= sharing]:
            assert new in {node.id for node in apart}
            best = min(self.class_of(node.id, others) for node in apart)
            assert self.class_of(new, others) == best

    def class_of(self, id: str, others: list[str]) -> NodeClass:
        """A head that is better than all workers counts like those that `others` use."""
        workers = [node for node in self.tracker.eligible if not node.is_head]
        used = [node.node_class for node in workers if node.id in others]
        is_exception = id == "head" and used and all(node.node_class for node in workers)
        return min(used) if is_exception else self.nodes[id].node_class

    def change(self) -> None:
        node = self.chance.choice(sorted(self.nodes))
        kind = self.chance.choice(["add", "add", "lose", "drain", "fill", "fill", "kill"])
        is_spare = node != "head" and any(each.id != node for each in self.tracker.eligible)
        if kind == "add":
            self.add_node()
        elif kind == "fill":
            self.full ^= {node}
        elif kind == "lose" and is_spare:
            del self.nodes[node]
        elif kind == "drain" and is_spare:
            self.nodes[node] = self.nodes[node]._replace(draining=True)
        self.refresh()
        if self.tracker.here not in self.nodes:  # Ray restarts it, here on any node
            self.tracker.here = self.chance.choice(self.tracker.eligible).id
        killed = self.chance.choice(sorted(self.citizens)) if kind == "kill" else None
        for id, home in self.citizens.items():
            if home not in self.nodes or id == killed:
                self.replace(id)
        for name, home in self.others.items():
            if home not in self.nodes:
                self.place(name)

    def move_one(self) -> bool:
        """Make the next move that the island would make. Returns False if there is none."""
        tracker = self.tracker
        if tracker.should_leave(tracker.here, self.light, placement.best_class):
            tracker.here = tracker.choose(self.light, placement.best_class, ())
            return True
        if (id := tracker.move(self.citizens)) is not None:
            old, fullest = self.nodes[self.citizens[id]], max(Counter(self.homes()).values())
            self.replace(id)
            if not old.draining:
                others = self.homes(without=id)
                assert self.class_of(self.citizens[id], others) <= self.class_of(old.id, others)
                assert max(Counter(self.homes()).values()) <= fullest
            return True
        for name, home in self.others.items():
            if tracker.should_leave(home, self.light, self.suitable(name)):
                self.place(name)
                return True
        return False

    def check_at_rest(self) -> None:
        tracker = self.tracker
        used = {tracker.here, *self.homes(), *self.others.values()}
        assert used <= {node.id for node in tracker.eligible}
        best = min(node.node_class for node in tracker.eligible)
        worse = {id for id in used if self.nodes[id].node_class > best}
        assert worse <= set(self.homes()), "only a citizen keeps a worse node running"
        empty = [node for node in self.needs.with_room(tracker.all) if node.id not in self.homes()]
        for id, home in self.citizens.items():
            others = self.homes(without=id)
            own = self.class_of(home, others)
            for other in (self.class_of(node.id, others) for node in empty):
                assert other > own or (other == own and home not in others)


@pytest.mark.parametrize("first_seed", range(0, 200, 50))
def test_processes_come_to_rest_on_the_best_nodes(first_seed: int, monkeypatch) -> None:
    monkeypatch.setattr("ray.get_runtime_context", lambda: SimpleNamespace(get_node_id=str))
    moves = 0
    for seed in range(first_seed, first_seed + 50):
        model = Model(seed)
        for _ in range(15):
            model.change()
            most = moves + 2 * (len(model.citizens) + len(model.others))
            while model.move_one():
                moves += 1
                assert moves <= most, f"seed {seed}"
            model.check_at_rest()
    assert moves > 200, "the changes cause moves"
