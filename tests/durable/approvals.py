"""A guest whose undo follows a hotel's run, which waits for an approval."""

import asyncio
from contextlib import suppress

import paxos_ray
from paxos_ray import TimedOut, context, step
from tests.durable.trips import note


class Hotel:
    @paxos_ray.workflow
    async def book(self, is_asked=True, patience_s=None):
        request = await context().request("book") if is_asked else None
        try:
            async with asyncio.timeout(patience_s):
                await context().receive("approval")
            await step(note, "booked")
            if request is not None:
                request.reply("booked")
        except asyncio.CancelledError:
            await step(note, "cancelled")
            raise

    @paxos_ray.workflow
    async def book_slowly(self):
        request = await context().request("book")
        await context().receive("approval")
        await step(note, "booking")
        await asyncio.sleep(100)
        await step(note, "booked")
        request.reply("booked")

    @paxos_ray.workflow
    async def delegate(self, run):
        request = await context().request("book")
        request.reply(await step(run.result))


def ask(run):
    run.ask("book", timeout_s=0)


async def ask_async(run):
    await run.ask_async("book", timeout_s=0)


def result(run):
    run.result(0)


def block(run):
    run.ask("book", timeout_s=None)


def try_asking(run):
    with suppress(TimedOut):
        ask(run)


async def try_result(run):
    with suppress(TimedOut):
        await run.result_async(0)


def withdraw(runs):
    for run in runs:
        run.cancel()


async def withdraw_async(runs):
    for run in runs:
        await run.cancel_async()


def fail_once(runs):
    from tests.durable import outside

    note("undoing")
    if outside.notes.count("undoing") == 1:
        raise OSError("try again")


def hang():
    from tests.durable import outside

    outside.hold("hang")


def ignore(runs):
    note("ignored")


STEPS = {
    function.__name__: function
    for function in (
        *(ask, ask_async, result, block, try_asking, try_result),
        *(withdraw, withdraw_async, fail_once, ignore),
    )
}


class Guest:
    @paxos_ray.workflow
    async def book_and_hang(self, run):
        with suppress(TimedOut):
            await step(run.ask, "book", timeout_s=0)
        with suppress(TimedOut):
            await step.options(timeout_s=1)(hang)
        await step.options(undo=True)(ignore, [run])

    @paxos_ray.workflow
    async def book(self, runs, way, undos, options, undo_options, pauses=False):
        """Give up on each run, and then run the `undos`."""
        for run in runs:
            with suppress(TimedOut):
                if way == "direct":
                    await step.options(**options)(run.ask, "book", timeout_s=0)
                elif way == "call":  # it queues behind the run
                    hotel = context().island.actors(run.group)[run.key]
                    await step.options(**options)(hotel.book)
                else:
                    await step.options(**options)(STEPS[way], run)
        if pauses:
            await context().receive("continue")
        undo = step.options(undo=True, **undo_options)
        for name in undos:
            if name == "cancel":
                for run in runs:
                    await undo(run.cancel)
            elif name == "unbook":
                await undo(note, "unbooked")
            else:
                await undo(STEPS[name], runs)
