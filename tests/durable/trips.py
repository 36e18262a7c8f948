"""A parent that reaches a hotel's run in one of several ways, for tests of their shared rules."""

import asyncio

import paxos_ray
from paxos_ray import context, step


class SoldOut(Exception):
    pass


def note(text):
    """Record a side effect, or fail if the test has planted a fault for it."""
    from tests.durable import outside

    if text in outside.faults:
        raise SoldOut(text)
    outside.notes.append(text)
    return text


class Hotel:
    @paxos_ray.workflow(on_failure="retry_later")
    async def book(self, is_asked=False):
        request = await context().request("book") if is_asked else None
        await context().receive("go")
        result = await step(note, "booked")
        context().emit(result)
        if request is not None:
            request.reply(result)
            await context().receive("close")
        return result

    def retry_later(self, run, error):
        context().after(3_600_000, self.retry, run)

    def retry(self, run):
        run.retry()


def wait_in_function(way, hotel, run):
    """Do what the direct steps do, but in a function that can fail afterward."""
    match way:
        case "call":
            result = hotel.book()
        case "result" | "join":
            result = run.result()
        case "ask":
            result = run.ask("book", timeout_s=None)
        case "follow":
            result = [output.value for output in run.follow()]
        case "start":
            result = hotel.book.start().id
        case "signal":
            result = run.signal("hello")
    note("reached")
    return result


async def follow(run):
    return [output.value async for output in run.follow()]


async def reach(way, hotel, options, in_function):
    """Reach the run in one way, and return what that way returns."""
    waiting = step.options(**options)
    run = None
    if way == "join":
        run = await step(hotel.book.options(if_open="join").start)
    elif way not in ("call", "start"):
        run = hotel.book.start(way == "ask")
        await asyncio.sleep(1)  # the start is a message, so let it arrive
    if in_function:
        return await waiting(wait_in_function, way, hotel, run)
    match way:
        case "call":
            return await waiting(hotel.book)
        case "result" | "join":
            return await waiting(run.result)
        case "ask":
            return await waiting(run.ask, "book", timeout_s=None)
        case "follow":
            return await waiting(follow, run)
        case "start":
            return (await waiting(hotel.book.start)).id
        case "signal":
            return await waiting(run.signal, "hello")


class Trip:
    @paxos_ray.workflow
    async def plain(self, way, hotel, options, in_function=False):
        result = await reach(way, hotel, options, in_function)
        await context().receive("end")
        return result

    @paxos_ray.workflow
    async def with_undo(self, way, hotel, options):
        try:
            async with asyncio.timeout(60):
                await reach(way, hotel, options, in_function=False)
                await context().receive("end")
        except TimeoutError:
            await step.options(undo=True)(note, "unbooked")

    @paxos_ray.workflow
    async def with_fallback(self, way, hotel, options):
        try:
            await reach(way, hotel, options, in_function=False)
        except SoldOut, paxos_ray.WrongRunState:
            await step(note, "invoiced")
        await context().receive("end")
