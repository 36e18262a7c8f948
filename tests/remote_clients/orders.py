"""The classes that the worker and its clients share."""

import os
import time
from dataclasses import dataclass
from pathlib import Path

import paxos_ray


@dataclass
class Item:
    name: str


class OutOfStock(Exception):
    def __init__(self, item):
        super().__init__(f"no {item.name}")
        self.item = item


class Order:
    total = 0

    def add(self, count: int = 1) -> int:
        self.total += count
        return self.total

    def echo(self, value):
        return value

    def reserve(self, item: Item):
        if item.name == "anchor":
            raise OutOfStock(item)
        return Item(item.name.upper())

    def wait_for(self, file):
        Path(f"waiting-{os.getpid()}").touch()
        while not Path(file).exists():
            time.sleep(0.05)
        return file

    @paxos_ray.workflow
    async def quote(self):
        while True:
            request = await paxos_ray.context().request("quote")
            paxos_ray.context().emit("asked")
            await paxos_ray.context().receive("priced")
            request.reply(request.value)

    def add_to(self, other):
        other.add()
        return other

    @paxos_ray.workflow
    async def place(self, value):
        paxos_ray.context().emit("placed")
        await paxos_ray.context().receive("paid")
        paxos_ray.context().emit("paid")
        return value
