"""The user code that the rows run. Hosts receive it by value, so it refers to little else."""

import asyncio
from dataclasses import dataclass
from typing import Any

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


def records(count: int) -> list[dict[str, Any]]:
    """Return this many different records as plain values."""
    return [vars(item) for item in items(count)]


class Ledger:
    """A durable actor with a collection and timers."""

    def __init__(self) -> None:
        self.entries = paxos_ray.DurableList[Item]()

    def replace(self, count: int) -> None:
        """Replace the collection with this many records."""
        self.entries = paxos_ray.DurableList(items(count))

    @paxos_ray.query
    def total(self) -> float:
        """Read the whole collection."""
        return sum(entry.price for entry in self.entries)

    def postpone(self, count: int) -> None:
        """Set this many timers, which never get to fire."""
        for number in range(count):
            paxos_ray.context().after(86_400_000, "replace", 0, name=str(number))


class Mirror:
    """A durable actor."""

    def echo(self, value: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Return the argument."""
        return value


@paxos_ray.replicated
class ReplicatedMirror(Mirror):
    """A replicated class."""


class Job:
    """A durable actor with workflows."""

    @paxos_ray.workflow
    async def echo(self, value: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Return the argument."""
        return value

    @paxos_ray.workflow
    async def collect(self, count: int) -> None:
        """Run a step that returns this many records."""
        await paxos_ray.step(items, count)

    @paxos_ray.workflow
    async def chain(self, count: int) -> None:
        """Run this many steps, one after another."""
        for number in range(count):
            await paxos_ray.step(abs, number)

    @paxos_ray.workflow
    async def fan_out(self, count: int) -> None:
        """Run this many steps concurrently."""
        await asyncio.gather(*(paxos_ray.step(abs, number) for number in range(count)))

    @paxos_ray.workflow
    async def chatter(self, count: int) -> None:
        """Emit this many values."""
        for number in range(count):
            paxos_ray.context().emit(number)

    @paxos_ray.workflow
    async def listen(self, count: int) -> None:
        """Receive this many signals."""
        for _ in range(count):
            await paxos_ray.context().receive("ping")
