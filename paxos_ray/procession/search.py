"""An index over the nodes of a queue."""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Generic, Protocol, TypeVar

from sortedcontainers import SortedList

from paxos_ray.procession.node import Node
from paxos_ray.procession.queue import Procession


class Key(Protocol):
    """A type whose values can be ordered."""

    def __lt__(self, other: Any, /) -> bool:
        """Whether this key comes before the other."""


T = TypeVar("T")
K = TypeVar("K", bound=Key)


class Search(Generic[T, K]):
    """A listener that finds held nodes by `key(value)`, which is called once per value. A key must
    keep its order while it is indexed.

    As long as keys never decrease from one node to the next, adding a node takes constant time, and
    a search is a bisection. After a key has decreased, both take O(log n), until the queue is
    empty. Of nodes with equal keys, the first that was pushed is found. Nodes pushed before the
    index was made are not in it.
    """

    __slots__ = ("_keys", "_nodes", "_number", "_order", "_shifted", "_sorted", "key", "queue")

    def __init__(self, queue: Procession[T], key: Callable[[T], K]) -> None:
        self.queue = queue
        self.key = key
        self._reset()
        queue.listen(self)

    def _reset(self) -> None:
        # While keys do not decrease: keys and nodes in order, of which the first `_shifted` are
        # shifted.
        self._keys: list[K] = []
        self._nodes: list[Node[T] | None] = []
        self._shifted = 0
        # After one has decreased: (key, number, node), sorted by key, and in the order of pushing.
        self._sorted: SortedList | None = None
        self._order: deque[tuple[K, int, Node[T]]] = deque()
        self._number = 0

    def __len__(self) -> int:
        return len(self._keys) - self._shifted if self._sorted is None else len(self._order)

    def exact(self, key: K) -> Node[T] | None:
        """The first held node with this key."""
        for found, node in self._from(key):
            return None if key < found else node
        return None

    def at_or_after(self, key: K) -> Node[T] | None:
        """The held node with the least key that is not below `key`."""
        for _, node in self._from(key):
            return node
        return None

    def walk(self, key: K) -> Iterator[Node[T]]:
        """All held nodes with keys not below `key`, in the order of keys. The queue must not change
        while you iterate."""
        return (node for _, node in self._from(key))

    def close(self) -> None:
        """Stop listening, and empty the index."""
        self.queue.silence(self)
        self._reset()

    def pushed(self, node: Node[T], /) -> None:
        """Add the node to the index."""
        key = self.key(node.value)
        if self._sorted is None and self._keys and key < self._keys[-1]:
            self._switch_to_sorted()
        if self._sorted is None:
            self._keys.append(key)
            self._nodes.append(node)
        else:
            self._add(self._sorted, key, node)

    def shifted(self, node: Node[T], /) -> None:
        """Remove the node from the index."""
        if self._sorted is None:
            if self._nodes and self._nodes[self._shifted] is node:
                self._nodes[self._shifted] = None
                self._shifted += 1
                # Deleting only when half are shifted keeps the cost per node constant.
                if 2 * self._shifted >= len(self._nodes):
                    del self._nodes[: self._shifted], self._keys[: self._shifted]
                    self._shifted = 0
        elif self._order and self._order[0][2] is node:
            self._sorted.remove(self._order.popleft())
            if not self._order:
                self._reset()

    def _from(self, key: K) -> Iterator[tuple[K, Node[T]]]:
        if self._sorted is not None:
            for found, _, node in self._sorted.irange((key, -1)):
                yield found, node
            return
        for at in range(bisect_left(self._keys, key, self._shifted), len(self._keys)):
            held = self._nodes[at]
            assert held is not None
            yield self._keys[at], held

    def _switch_to_sorted(self) -> None:
        """Switch to the sorted index, because a key has decreased."""
        keys, nodes = self._keys[self._shifted :], self._nodes[self._shifted :]
        self._reset()
        self._sorted = SortedList()
        for key, node in zip(keys, nodes, strict=True):
            assert node is not None
            self._add(self._sorted, key, node)

    def _add(self, index: SortedList, key: K, node: Node[T]) -> None:
        self._number += 1
        entry = (key, self._number, node)
        self._order.append(entry)
        index.add(entry)
