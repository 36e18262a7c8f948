"""The durable actors that the tests of commands and pages look at."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import paxos_ray


@dataclass
class Line:
    article: Any
    count: int


class Cart:
    def __init__(self) -> None:
        self.lines: list[Line] = []

    def add(self, article: Any, count: int = 1) -> Line:
        self.lines.append(Line(article, count + 0))
        paxos_ray.context().after(timedelta(hours=1), self.expire, name="idle")
        return self.lines[-1]

    def expire(self) -> None:
        paxos_ray.context().delete()

    def key(self) -> str:
        return repr(paxos_ray.context().key)


class Job:
    async def hang(self) -> None:
        await asyncio.sleep(600)

    def fail(self) -> None:
        raise ValueError("no stock")


class Diary:
    def __init__(self) -> None:
        self.days = paxos_ray.DurableList(Line("rope", count) for count in range(300))

    def open(self) -> None:
        pass
