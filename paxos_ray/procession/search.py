"""An index over the nodes of a queue."""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Protocol

from sortedcontainers import SortedList

from paxos_ray.procession.node import Node
from paxos_ray.procession.queue import Procession


class Key(Protocol):
    """A type whose values can be ordered."""

    def __lt__(self, other: Any, /) -> bool:
        """Return whether this key sorts before `other`."""


class Search[T, K: Key]:
    """A listener that indexes a queue's held nodes by key.

    If several nodes have equal keys, a search finds the one that was pushed first. Nodes pushed
    before the index was created are not indexed.

    Args:
        queue: The queue to index.
        key: Returns a value's key. Called once per value. A key's sort order must not change while
            it is indexed.

    #### Performance

    As long as keys never decrease from one node to the next, adding a node takes constant time and
    a lookup is a binary search. Once a key decreases, both take O(log n) until the queue is empty.
    """

    __slots__ = ("_keys", "_nodes", "_number", "_order", "_shifted", "_sorted", "key", "queue")

    def __init__(self, queue: Procession[T], key: Callable[[T], K]) -> None:
        self.queue = queue
        self.key = key
        self._reset()
        queue.listen(self)

    def _reset(self) -> None:
        # Used while keys do not decrease: keys and nodes in order. The first `_shifted` have
        # already been shifted.
        self._keys: list[K] = []
        self._nodes: list[Node[T] | None] = []
        self._shifted = 0
        # Used once a key has decreased: (key, number, node) tuples, in key order and in push order.
        self._sorted: SortedList | None = None
        self._order: deque[tuple[K, int, Node[T]]] = deque()
        self._number = 0

    def __len__(self) -> int:
        return len(self._keys) - self._shifted if self._sorted is None else len(self._order)

    def exact(self, key: K) -> Node[T] | None:
        """Return the first held node with the given key, or None if there is none.

        Args:
            key: The key to look up.
        """
        for found, node in self._from(key):
            return None if key < found else node
        return None

    def at_or_after(self, key: K) -> Node[T] | None:
        """Return the held node with the smallest key that is at least `key`, or None.

        Args:
            key: The inclusive lower bound.
        """
        for _, node in self._from(key):
            return node
        return None

    def walk(self, key: K) -> Iterator[Node[T]]:
        """Iterate in key order over the held nodes whose keys are at least `key`.

        The queue must not change during iteration.

        Args:
            key: The inclusive lower bound.
        """
        return (node for _, node in self._from(key))

    def close(self) -> None:
        """Stop listening and clear the index."""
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
