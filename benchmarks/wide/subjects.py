"""The user code that the rows run. Hosts receive it by value, so it refers to little else."""

from dataclasses import dataclass

import paxos_ray


@dataclass
class Item:
    """A typical small record."""

    id: int
    name: str
    price: float


def items(count: int) -> list[Item]:
    """Return this many different records."""
    return [Item(number, f"item {number}", number / 4) for number in range(count)]


class Shelf:
    """A durable actor."""

    def __init__(self) -> None:
        self.items: list[Item] = []

    def fill(self, count: int) -> None:
        """Replace the state with this many records."""
        self.items = items(count)

    @paxos_ray.query
    def count(self) -> int:
        """Read almost nothing."""
        return len(self.items)

    def produce(self, size: int) -> bytes:
        """Return a reply that is stored."""
        return bytes(size)

    @paxos_ray.query
    def peek(self, size: int) -> bytes:
        """Return a reply that is not stored."""
        return bytes(size)

    def ignore(self) -> None:
        """Do nothing."""

    def scatter(self, count: int) -> None:
        """Send this many empty messages to the actor `sink`."""
        sink = paxos_ray.context().island.actors("shelves")["sink"]
        for _ in range(count):
            sink.ignore.send()
