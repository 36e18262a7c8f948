"""A trip whose undo follows a hotel's run, which is in the middle of its `book` step."""

import asyncio
from contextlib import suppress

import paxos_ray
from paxos_ray import TimedOut, context, step
from paxos_ray.client.event_loop import shared_loop
from tests.durable import outside
from tests.durable.runs import reaches
from tests.durable.trips import note
from tests.support.soon import until


def book():
    from tests.durable import outside

    outside.hold("book")
    note("booked")


def wait_for(run):
    from tests.durable import outside

    outside.event("book").set()
    run.wait()


class Hotel:
    @paxos_ray.workflow
    async def book(self, options=None):
        await step.options(**options or {})(book)

    @paxos_ray.workflow
    async def delegate(self, options=None):
        await step(context().actors["annex"].book, options)

    @paxos_ray.workflow
    async def serve(self, options=None):
        request = await context().request("book")
        await step.options(**options or {})(book)
        request.reply(None)
        await context().receive("close")

    @paxos_ray.workflow
    async def follow(self, trip):
        await step(wait_for, trip)

    @paxos_ray.workflow
    async def retry(self, options=None):
        await step.options(attempts=2, pause_s=60)(note, "booked")

    def reserve(self):
        book()


def give_up(way, target):
    with suppress(TimedOut):
        if way == "result":
            target.result(0)
        elif way == "ask":
            target.ask("book", timeout_s=0)
        else:
            getattr(target, way).remote().result(0)


async def unbook(options=None):
    await step.options(undo=True, **options or {})(note, "unbooked")


class Trip:
    @paxos_ray.workflow
    async def cancel(self, hotel, method, options=None, undo=None, waits=True, **how):
        """Cancel the hotel's run and then undo its work."""
        argument = context().actors.run(context().key, context().run_id)
        child = getattr(hotel, method).start(argument if method == "follow" else options)
        waiting = asyncio.ensure_future(step(child.result)) if waits else None
        await context().receive("give up")
        if waiting is not None:
            waiting.cancel()
        await step.options(undo=True)(child.cancel, **how)
        await unbook(undo)

    @paxos_ray.workflow
    async def phone(self, hotel):
        try:
            await step(hotel.book)
        finally:
            await unbook()

    @paxos_ray.workflow
    async def time_out(self, target, way, method=None, options=None, undo=None, cancels=False):
        """Catch a timeout in a step and then undo. With `method`, wait for a new child."""
        if method is not None:
            argument = context().actors.run(context().key, context().run_id)
            target = getattr(target, method).start(argument if method == "follow" else None)
        await step.options(**options or {})(give_up, way, target)
        await context().receive("give up")
        if cancels:
            await step.options(undo=True)(target.cancel)
        else:
            await unbook(undo)


def start_undo(run):
    """Let a trip give up while its hotel is booking."""
    outside.wait("book")
    run.signal("give up")


def waits(run):
    """Wait until a trip either holds back its undo or has ended, and return whether it holds."""
    until(lambda: run.status().has_ended or "has a step running" in str(run.status().waits_for))
    return not run.status().has_ended


def assert_undo_follows_booking(run, state="completed"):
    assert waits(run), outside.notes
    outside.release("book")
    reaches(run, state)
    assert outside.notes == ["booked", "unbooked"]


def kill_host(island, group):
    """Kill a group's only host, and wait until its successor has nothing left to do."""
    services = island._hosts._services
    ((id, service),) = [each for each in services.copy().items() if each[1].name == group]
    shared_loop().call_soon_threadsafe(service.kill)
    until(lambda: id not in island._hosts._services)
    island.advance(0, hanging="book")
