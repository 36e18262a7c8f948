"""An untracked iterator over nodes: the queue holds nothing for it."""

from __future__ import annotations

from typing import Generic, TypeVar

from paxos_ray.procession.chain import Chain
from paxos_ray.procession.errors import Shifted
from paxos_ray.procession.node import Node
from paxos_ray.procession.shifter import Shifter

T = TypeVar("T")


class Walk(Generic[T]):
    """An iterator over nodes, made by `Procession.walk`. After the last node it stops; call `next`
    again once more was pushed, and it continues."""

    __slots__ = ("_next", "_queue", "node")

    node: Node[T] | None
    """The node handed out last; None before the first."""

    def __init__(self, queue: Chain[T], node: Node[T]) -> None:
        self._queue = queue
        self._next = node
        self.node = None

    def __iter__(self) -> Walk[T]:
        return self

    def __next__(self) -> Node[T]:
        node = self._next
        following = node._next
        if following is None:
            self._queue._link()
            following = node._next
            if following is None:
                raise StopIteration
        self.node, self._next = node, following
        return node

    def rest(self) -> list[Node[T]]:
        """All nodes that the walk has not handed out yet: the same as `list(walk)`, but faster."""
        self._queue._link()
        nodes: list[Node[T]] = []
        append, node = nodes.append, self._next
        following = node._next
        while following is not None:
            append(node)
            node, following = following, following._next
        self._next = node
        if nodes:
            self.node = nodes[-1]
        return nodes

    @property
    def shifted(self) -> bool:
        """Whether `promote` would raise `Shifted`."""
        return (self.node or self._next).shifted

    def promote(self) -> Shifter[T]:
        """A tracked consumer that begins with `node`, or with the first node if none was handed out
        yet. The iterator remains usable. Raises `Shifted` if all consumers have passed that node.
        """
        node = self.node or self._next
        if node.shifted:
            raise Shifted(f"node {node.sequence} is not held any more: all consumers passed it")
        return self._queue._track(Shifter(self._queue), node)
