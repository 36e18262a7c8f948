"""An untracked iterator over nodes: the queue holds nothing for it."""

from paxos_ray.procession.chain import Chain
from paxos_ray.procession.errors import Shifted
from paxos_ray.procession.node import Node
from paxos_ray.procession.shifter import Shifter


class Walk[T]:
    """An untracked iterator over nodes, created by `Procession.walk`.

    Iteration stops after the last node, but resumes if you call `next` again after more values are
    pushed.
    """

    __slots__ = ("_next", "_queue", "node")

    node: Node[T] | None
    """The most recently returned node, or None before the first."""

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
        """Return all remaining nodes. Equivalent to `list(walk)`, but faster."""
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
        """Create a tracked consumer at the walk's position.

        The walk remains usable.

        Returns:
            A consumer that starts at `node`, or at the walk's first node if none was returned yet.

        Raises:
            Shifted: All consumers have already passed that node.
        """
        node = self.node or self._next
        if node.shifted:
            raise Shifted(f"node {node.sequence} is no longer held: all consumers passed it")
        return self._queue._track(Shifter(self._queue), node)
