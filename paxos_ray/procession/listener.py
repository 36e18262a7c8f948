"""Listeners: objects that a queue notifies of each push and shift."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Protocol, TypeVar

from paxos_ray.procession.node import Node

T = TypeVar("T")


class Listener(Protocol[T]):
    """Gets one `pushed` for each node that is pushed after `Procession.listen`, and one `shifted`
    for each of these nodes, both in order and after the fact.

    It must not change the queue, and should not raise: its exception comes out of `push` or
    `shift`, and other listeners may then not have been called.
    """

    def pushed(self, node: Node[T], /) -> None:
        """The node was added."""

    def shifted(self, node: Node[T], /) -> None:
        """All tracked consumers have passed the node."""


@dataclass(slots=True, eq=False)
class Metrics:
    """Counts the nodes that were pushed and shifted since it listens, and the most held at once."""

    pushed_total: int = field(default=0, init=False)
    shifted_total: int = field(default=0, init=False)
    held_peak: int = field(default=0, init=False)

    @property
    def held(self) -> int:
        """How many of the counted nodes are held now."""
        return self.pushed_total - self.shifted_total

    def pushed(self, node: Node[Any], /) -> None:
        """Count a push."""
        self.pushed_total += 1
        if self.held > self.held_peak:
            self.held_peak = self.held

    def shifted(self, node: Node[Any], /) -> None:
        """Count a shift."""
        self.shifted_total += 1
