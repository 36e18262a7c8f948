"""An application for an embedded island, with one open run for each way of waiting."""

import asyncio
import threading
from dataclasses import dataclass

import paxos_ray
from paxos_ray import context, step

CARRIER = "post"
RUN_ID = "open"


@dataclass
class Receipt:
    carrier: str


def pay():
    context().island.counter("payments").increment()
    return Receipt(CARRIER)


def ship():
    return CARRIER


def scan():
    return b"scan" * 1_250_000  # above 4 MiB, so it is stored as a large value


def pack():
    """Hang after saving a checkpoint. The next attempt returns the checkpoint."""
    if context().last_checkpoint is None:
        context().checkpoint("half packed")
        context().island.counter("checkpoints").increment()
        threading.Event().wait()
    return context().last_checkpoint


class Delivery:
    async def _deliver(self):
        receipt = await step(pay)
        address = await context().receive("address")
        return [receipt.carrier, address, await step(ship)]

    @paxos_ray.workflow
    async def deliver(self):
        return await self._deliver()

    @paxos_ray.workflow(pinned=True)
    async def deliver_pinned(self):
        return await self._deliver()

    @paxos_ray.workflow
    async def delegate(self):
        child = await step(context().actors["child"].deliver.options(run_id=RUN_ID).start)
        return await step(child.result)

    @paxos_ray.workflow
    async def sleep(self, seconds):
        await step(pay)
        await asyncio.sleep(seconds)
        return await step(ship)

    @paxos_ray.workflow
    async def pack(self, detached):
        await step(pay)
        return await step.options(detached=detached)(pack)

    @paxos_ray.workflow
    async def scan(self):
        image = await step(scan)
        await context().receive("address")
        return image == scan()
