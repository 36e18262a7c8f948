"""A class that stores the times and ids which its context gives it."""

from datetime import datetime
from typing import Any

import paxos_ray


@paxos_ray.replicated
class Orders:
    def __init__(self, padding: int = 0) -> None:
        self.padding = bytes(padding)
        self.placed: list[Any] = []

    def place(self) -> Any:
        context = paxos_ray.context()
        self.placed.append((context.now, context.uuid(), context.uuid()))
        return self.placed[-1]

    def place_later(self, ms: int) -> None:
        paxos_ray.context().after(ms, "place")

    def fail(self) -> None:
        self.placed.clear()
        raise KeyError

    @paxos_ray.query
    def all(self) -> list[Any]:
        return self.placed

    @paxos_ray.query
    def time(self) -> datetime:
        return paxos_ray.context().now
