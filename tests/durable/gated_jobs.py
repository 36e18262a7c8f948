"""Workflows whose steps run under a limit until a test opens their gates."""

import asyncio
import time

from paxos_ray import context, step, workflow
from tests.support.soon import until


def shared(name):
    return context().island.map(name)


def note(name):
    context().island.list("starts").append(name)
    return name


def gated(name):
    """It runs until the test opens its gate, even if it is cancelled."""
    note(name)
    while not (shared("gates").get(name) or shared("gates").get("all")):
        time.sleep(0.005)
    return name


class Job:
    @workflow
    async def perform(self, function, name, **options):
        return await step.options(idempotency_keys=False, **options)(function, name)

    @workflow
    async def many(self, count):
        limited = step.options(limit="model")
        return sum(await asyncio.gather(*(limited(abs, each) for each in range(count))))

    @workflow
    async def wait(self):
        await step.options(idempotency_keys=False)(note, context().key)
        return await context().receive("go")

    @workflow
    async def parent(self, group, by_handle):
        child = context().island.actors(group)[f"child of {context().key}"]
        if by_handle:
            return await step((await step(child.perform.start, abs, -1)).result)
        return await step(child.perform, abs, -1)

    def ping(self):
        return "pong"


def starts(island):
    return island.list("starts").items()


def use(jobs, name="model"):
    limit = jobs.status().limits[name]
    return limit.running, limit.waiting


def start_gated(jobs, names, **options):
    """One after the other, so that their order in the queue is known."""
    runs = []
    for name in names:
        before = sum(use(jobs))
        runs.append(jobs[name].perform.start(gated, name, limit="model", **options))
        until(lambda: sum(use(jobs)) > before)  # noqa: B023
    return runs
