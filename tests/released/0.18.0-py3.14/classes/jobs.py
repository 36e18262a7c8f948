"""A user's workflows, whose steps have every kind of function and argument that a digest tells
apart."""

import asyncio
import dataclasses
import datetime
import decimal
import enum
import functools
import pathlib
import time
import typing
import uuid

import attrs
import numpy
import pydantic
import ray

import paxos_ray
from paxos_ray import context, step, workflow


class Colour(enum.Enum):
    RED = 1


class Label(str):
    pass


class Point(typing.NamedTuple):
    x: int
    y: int


@dataclasses.dataclass(frozen=True)
class FrozenLine:
    article: str
    remark: str = dataclasses.field(default="", compare=False)


@dataclasses.dataclass
class MutableLine:
    article: str


@attrs.frozen
class FrozenSize:
    width: int


class FrozenModel(pydantic.BaseModel, frozen=True):
    name: str


class MutableModel(pydantic.BaseModel):
    name: str


class Tool:
    def __call__(self):
        return "called"

    def use(self):
        return "used"


@paxos_ray.replicated
class Stock:
    def reserve(self, article):
        return article


class Adder:
    def add(self, first, second):
        return first + second


def ignore(*args, **kwargs):
    return None


async def ignore_async(*args):
    return None


def logged(function):
    @functools.wraps(function)
    def wrapper(*args):
        return function(*args)

    return wrapper


@logged
def decorated(number):
    return number


@ray.remote
def double(number):
    return 2 * number


def pay_and_wait():
    island = context().island
    island.counter("payments").increment(5)
    while not island.counter("restarts").value():
        time.sleep(0.05)


def handles(island):
    """The handles that a program passes to a run."""
    return {
        "barrier": island.barrier("a barrier"),
        "counter": island.counter("a counter"),
        "election": island.election("an election"),
        "large map": island.large_map("a large map"),
        "list": island.list("a list"),
        "lock": island.lock("a lock"),
        "map": island.map("a map"),
        "object": island.deploy("stock", Stock),
        "queue": island.queue("a queue"),
        "semaphore": island.semaphore("a semaphore", 2),
        "sequence": island.sequence("a sequence"),
        "set": island.set("a set"),
        "typed map": island.map("a typed map", of=int),
    }


class Job:
    def __init__(self):
        self.notes = paxos_ray.DurableList(["a note"])

    @paxos_ray.transient
    def adder(self):
        return ray.remote(num_cpus=0)(Adder).remote()

    def note(self, text):
        self.notes.append(text)
        return len(self.notes)

    @workflow
    async def child(self):
        return await step(context().island.counter("children").increment)

    @workflow
    async def work(self, kind, handles):
        await getattr(self, f"_{kind}")(handles)
        return await context().receive("go")

    async def _plain_values(self, _):
        for value in ("text", "\udc80", 7, -(2**70), 0.5, True, None, b"raw", bytearray(b"x")):
            await step(ignore, value)
        await step(ignore, 7)
        await step(ignore, name="value", other=2)

    async def _containers(self, _):
        cycle = [1]
        cycle.append(cycle)
        for value in ([1, "a"], (2, "b"), {"a", "b"}, frozenset([3]), {"k": [1]}, Point(1, 2), cycle):
            await step(ignore, value)

    async def _standard_types(self, _):
        await step(ignore, datetime.date(2026, 1, 1))
        await step(ignore, datetime.datetime(2026, 1, 1, 12, tzinfo=datetime.UTC))
        await step(ignore, datetime.time(12, 30))
        await step(ignore, datetime.timedelta(days=2))
        await step(ignore, decimal.Decimal("1.50"))
        await step(ignore, uuid.UUID(int=7))
        await step(ignore, pathlib.PurePosixPath("a/b"))
        await step(ignore, range(3))
        await step(ignore, 1j)
        await step(ignore, Colour.RED)
        await step(ignore, Label("label"))

    async def _records(self, _):
        await step(ignore, FrozenLine("rope", "not compared"))
        await step(ignore, {FrozenLine("rope"), FrozenLine("tar")})
        await step(ignore, MutableLine("rope"))
        await step(ignore, FrozenSize(3))
        await step(ignore, FrozenModel(name="ann"))
        await step(ignore, MutableModel(name="ann"))
        await step(ignore, FrozenLine)

    async def _arrays(self, _):
        await step(ignore, numpy.arange(3))
        await step(ignore, numpy.ones((2, 2)))
        await step(ignore, numpy.int64(4))
        await step(ignore, numpy.float32(0.25))
        await step(ignore, memoryview(b"raw"))

    async def _functions(self, _):
        price = 3

        def inner(tax=2, *, unit="eur"):
            return price + tax

        await step(inner)
        await step(lambda: price * 2 + len("text"))
        await step(lambda: (lambda: abs(1.5))())
        await step(functools.partial(ignore, 1, name="value"), 2)
        await step(decorated, 1)
        await step(ignore_async, 1)
        await step(ignore, decorated)
        await step(Tool())
        await step(Tool().use)
        await step(len, "text")
        await step.options(key="chosen")(ignore, object())

    async def _objects(self, handles):
        for name in sorted(handles):
            await step(ignore, handles[name])
        await step(handles["counter"].increment, 2)
        await step(handles["counter"].value)
        await step(handles["map"].put, "key", 1)
        await step(handles["typed map"].get, "key")
        await step(handles["queue"].put, "job")
        await step(handles["object"].reserve, "rope")
        await step(handles["object"].reserve.remote, "tar")
        await step(handles["object"].reserve.options(idempotency_key="once"), "sail")

    async def _actors(self, _):
        group = context().actors
        for value in (group, group["other"], group[7], group[uuid.UUID(int=7)], group[7].note):
            await step(ignore, value)
        await step(group["other"].note, "called")
        await step(group["other"].note.remote, "remote")

    async def _runs(self, _):
        for key in ("parent of one", 8, uuid.UUID(int=8)):
            run = await step(context().actors[key].child.options(run_id="first").start)
            await step(ignore, run)
            await step(run.result)
        await step(run.status)

    async def _parts_of_the_package(self, _):
        for value in (context(), context().island, step, self.notes, [self.notes], self):
            await step(ignore, value)

    async def _messages(self, handles):
        handles["counter"].increment.send(1)
        handles["map"].put.send("sent", 1)
        handles["object"].reserve.send(FrozenLine("rope"))
        context().actors["other"].note.send({"a", "b"})
        run = context().actors["second parent"].child.start()
        await asyncio.sleep(0.01)
        await step(run.result)
        run.signal("unread", FrozenLine("tar"))

    async def _ray(self, _):
        await step(double.remote, 1)
        await step(double.options(num_cpus=0).remote, 2)
        await step(self.adder.add.remote, 1, 2)
        await step(self.adder.add.options(name="sum").remote, 3, 4)
        await step(ignore, double, double.remote, self.adder)

    async def _running_step(self, _):
        await step(pay_and_wait)


KINDS = (
    *("plain_values", "containers", "standard_types", "records", "arrays", "functions"),
    *("objects", "actors", "runs", "parts_of_the_package", "messages", "ray", "running_step"),
)
"""Each has a run of `Job.work`, whose actor has that key."""
