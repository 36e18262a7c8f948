"""A query on a reloaded actor works however its objects refer to each other."""

from collections.abc import Callable
from types import MappingProxyType
from typing import Any

import pytest

import paxos_ray
from paxos_ray import DurableDict, query
from paxos_ray.durable.states.state_pickling import state_digest
from paxos_ray.testing import LocalIsland


class Node:
    def __init__(self, value: int, next: Any = None) -> None:
        self.value = value
        self.next = next
        self.neighbors: set[Node] = set()


class Tags(set[Any]):
    pass


def chain(length: int) -> list[Node]:
    nodes = [Node(0)]
    for value in range(1, length):
        nodes.append(Node(value, nodes[-1]))
    return nodes[::-1]


def ring() -> Node:
    nodes = [Node(0) for _ in range(40)]
    for index, node in enumerate(nodes):
        node.neighbors = {nodes[index - step] for step in (1, 2, 7)}
    nodes[5].value = 1
    return nodes[0]


def nested() -> Any:
    value: Any = []
    for _ in range(1_000):
        value = [{"inner": value}]
    return value


SHAPES: dict[str, Callable[[], Any]] = {
    "chain": lambda: chain(200)[0],
    "long chain": lambda: chain(2_000)[0],
    "set of a chain's nodes": lambda: set(chain(200)),
    "ring of sets": ring,
    "nested containers": nested,
    "subclass of set": lambda: Tags(map(Node, range(50))),
    "view": lambda: MappingProxyType({1: 2}),
}


class Holder:
    def fill(self, shape: str) -> None:
        self.value = SHAPES[shape]()
        self.nodes = set(map(Node, range(50)))  # its order changes on every load
        self.items = DurableDict({"a": (SHAPES[shape](), set(map(Node, range(50))))})

    @query
    def count(self) -> int:
        return len(self.nodes) + len(self.items["a"][1])

    @query
    def change_last(self) -> None:
        node = self.value
        while node.next:
            node = node.next
        node.value = -1


@pytest.mark.parametrize("shape", SHAPES)
def test_queries_work_after_a_restart(island: LocalIsland, shape: str) -> None:
    holder = island.actors("holders", Holder)[1]
    holder.fill(shape)
    island.kill_hosts()
    assert holder.count() == 100


def test_a_query_that_changes_the_end_of_a_chain_is_undone(island: LocalIsland) -> None:
    holder = island.actors("holders", Holder)[1]
    holder.fill("long chain")
    island.kill_hosts()
    with pytest.raises(paxos_ray.QueryWrites):
        holder.change_last()


def test_a_digest_covers_every_reference_in_a_cycle() -> None:
    def closed(target: int) -> Node:
        nodes = chain(30)
        for node in nodes:
            node.value = 0
        nodes[-1].value, nodes[-1].next = 1, nodes[target]
        return nodes[0]

    assert state_digest(closed(3)) == state_digest(closed(3))
    assert len({state_digest(closed(target)) for target in range(30)}) == 30
