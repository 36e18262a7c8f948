"""A class whose runs start children in each possible way."""

import asyncio
from contextlib import suppress

import paxos_ray
from paxos_ray import context, step

WAYS = (
    *("start", "send", "step calls", "step calls with a key", "step calls without keys"),
    *("step starts", "function calls", "function starts", "function sends", "detached calls"),
)


def use(method, how, *args):
    return (method if how == "calls" else getattr(method, how.removesuffix("s")))(*args)


async def begin(method, way, *args):
    """Start a child in one of the `WAYS`."""
    kind, _, how = way.partition(" ")
    if kind == "function":
        await step(use, method, how, *args)
    elif kind == "detached":
        await step.options(detached=True)(use, method, how, *args)
    elif how == "starts":
        await step(method.start, *args)
    elif how == "calls with a key":
        await step(method.options(idempotency_key="key"), *args)
    elif kind == "step":
        await step.options(idempotency_keys=how == "calls")(method, *args)
    else:
        getattr(method, kind)(*args)


def hold(name):
    from tests.durable import outside

    outside.hold(name)


def start_late(method):
    hold("late")
    return method.start()


class Node:
    def plain(self):
        pass

    def relay(self, other):
        other.wait.start()

    @paxos_ray.workflow
    async def wait(self):
        return await context().receive("go")

    @paxos_ray.workflow
    async def bear(self, method, way, *args):
        await begin(method_of(method), way, *args)
        await context().receive("go")

    @paxos_ray.workflow
    async def bear_many(self, group, count):
        for key in range(count):
            group[key].wait.start()
        await context().receive("go")

    @paxos_ray.workflow
    async def leave(self, child):
        child.wait.options(run_id="c").start()

    @paxos_ray.workflow
    async def clean_up(self, child, cleaner, way):
        child.wait.start()
        try:
            await context().receive("go")
        finally:
            await begin(cleaner.wait, way)

    @paxos_ray.workflow
    async def bear_late(self, child):
        await step(start_late, child.wait)

    @paxos_ray.workflow
    async def remind(self, child):
        child.wait.options(delay_ms=1_000).send()
        child.plain.options(delay_ms=1_000).send()
        await context().receive("go")

    @paxos_ray.workflow
    async def go_on(self, children, key=0):
        children[key].wait.start()
        with suppress(asyncio.CancelledError):
            await context().receive("go")
        context().continue_as_new(children, key + 1)

    @paxos_ray.workflow
    async def fail_once(self, children):
        children[0].wait.start()
        await step(outside_fault)
        children[1].wait.start()

    @paxos_ray.workflow
    async def stop(self, run):
        run.cancel(children=True)
        await asyncio.sleep(1)

    @paxos_ray.workflow
    async def ask(self, other, child):
        await step(other.relay, child)

    @paxos_ray.workflow
    async def circle(self, other, back):
        try:
            await context().receive("go")
        except asyncio.CancelledError:
            return await step(other.call_back, back)

    def call_back(self, back):
        back.plain()


def method_of(named):
    actor, name = named
    return getattr(actor, name)


def outside_fault():
    from tests.durable import outside

    if "fault" in outside.faults:
        raise ValueError("fault")
