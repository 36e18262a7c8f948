"""Listeners: objects that a queue notifies of each push and shift."""

from dataclasses import dataclass, field
from typing import Any, Protocol

from paxos_ray.procession.node import Node


class Listener[T](Protocol):
    """An object that a queue notifies of pushes and shifts.

    A listener receives one `pushed` call and one `shifted` call for each node pushed after
    `Procession.listen`. The calls are made in order, after the event.

    A listener must not modify the queue and should not raise. An exception propagates out of `push`
    or `shift` and may prevent other listeners from being called.
    """

    def pushed(self, node: Node[T], /) -> None:
        """Handle a push.

        Args:
            node: The node that was added.
        """

    def shifted(self, node: Node[T], /) -> None:
        """Handle a shift.

        Args:
            node: The node that all tracked consumers have now passed.
        """


@dataclass(slots=True, eq=False)
class Metrics:
    """A listener that counts pushed and shifted nodes.

    Attributes:
        pushed_total: The number of nodes pushed since the listener was added.
        shifted_total: How many of those nodes have been shifted.
        held_peak: The largest number of those nodes held at one time.
    """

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
