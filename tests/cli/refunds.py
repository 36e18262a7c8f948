"""The workflows whose runs the tests of commands and pages look at."""

import asyncio
from typing import Any

import paxos_ray
from tests.cli.carts import Line
from tests.support.soon import until


def pay(amount: Any) -> Line:
    from tests.durable import outside

    paxos_ray.context().emit("paying")
    if "slow" in outside.faults:
        outside.hold("pay")
    if "declined" in outside.faults:
        raise ValueError("declined\nby the bank")
    return Line("refund", amount)


def reserve() -> None:
    paxos_ray.context().island.counter("reserved").increment()
    pay(1)


class Refund:
    @paxos_ray.workflow
    async def request(self, amount: int) -> Line | None:
        await paxos_ray.step(abs, amount)
        if await paxos_ray.context().receive("approval"):
            return await paxos_ray.step(pay, amount)
        return None

    @paxos_ray.workflow
    async def grant(self, amount: int) -> Line:
        return await paxos_ray.step(pay, amount)

    @paxos_ray.workflow
    async def reserve(self) -> None:
        await paxos_ray.step(reserve)

    @paxos_ray.workflow
    async def grant_in_group(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(paxos_ray.step(pay, 1))


def reaches(run: Any, state: str) -> Any:
    until(lambda: run.status().state == state)
    return run
