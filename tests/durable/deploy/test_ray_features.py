"""A Ray actor class that relies on a feature that hosts lack is told what to change."""

import asyncio
import random
from asyncio import Queue
from dataclasses import dataclass, field

import pytest
import ray

import paxos_ray

pytestmark = pytest.mark.slow


class Signal:
    def __init__(self):
        self.ready = asyncio.Event()

    def fire(self):
        self.ready.set()

    async def wait(self):
        await self.ready.wait()


class Gate:
    def __init__(self):
        self.changed = asyncio.Condition(asyncio.Lock())

    async def open(self):
        async with self.changed:
            self.changed.notify_all()

    async def enter(self):
        async with self.changed:
            await self.changed.wait_for(bool)


class Mailbox:
    def __init__(self):
        self.letters = Queue(maxsize=10)

    async def post(self, letter):
        await self.letters.put(letter)

    async def take(self):
        return await asyncio.wait_for(self.letters.get(), 60)


class Permits:
    def __init__(self):
        self.free = asyncio.Semaphore(2)

    async def acquire(self):
        await self.free.acquire()

    def release(self):
        self._give_back()

    def _give_back(self):
        self.free.release()


@dataclass
class Meeting:
    arrived: int = 0
    complete: asyncio.Event = field(default_factory=asyncio.Event)

    async def arrive(self):
        self.arrived += 1
        if self.arrived == 2:
            self.complete.set()
        await self.complete.wait()


@pytest.mark.parametrize(
    ("cls", "expected"),
    [
        (Permits, "`Permits.acquire` can wait on `self.free` for `release`"),
        (Meeting, "`Meeting.arrive` can wait on `self.complete` for `arrive`"),
        (Signal, "`Signal.wait` can wait on `self.ready` for `fire`"),
        (Gate, "`Gate.enter` can wait on `self.changed` for `open`"),
        (Mailbox, "`Mailbox.take` can wait on `self.letters` for `post`"),
    ],
)
def test_a_method_that_waits_for_another_gets_a_warning(paxos_island, caplog, cls, expected):
    paxos_island.actors("waiting", ray.remote(cls), hosts=1)
    assert expected in caplog.text
    assert "do not interleave" in caplog.text
    assert "context().receive" in caplog.text


class Harmless:
    """Uses asyncio's primitives only within one turn, or without waiting."""

    def __init__(self):
        self.jobs = asyncio.Queue()
        self.done = asyncio.Event()
        local = asyncio.Queue()
        self.client = {"size": local.maxsize}

    async def add(self, job):
        await self.jobs.put(job)
        await self.client.put(job)

    async def take(self):
        return self.jobs.get_nowait(), await self.client.get()

    async def run(self):
        asyncio.get_running_loop().call_soon(self._finish)
        await self.done.wait()

    def _finish(self):
        self.done.set()


def test_a_class_whose_methods_do_not_wait_for_each_other_gets_no_warning(paxos_island, caplog):
    paxos_island.actors("harmless", ray.remote(max_concurrency=1)(Harmless), hosts=1)
    assert caplog.text == ""


class Splitter:
    @ray.method(num_returns=2)
    def split(self):
        return 1, 2

    @ray.method(num_returns=1)
    def one(self):
        return 1


def test_several_returns_are_explained(paxos_island, caplog):
    splitter = paxos_island.actors("splitters", ray.remote(Splitter), hosts=1)[1]
    assert "`Splitter.split` has num_returns=2" in caplog.text
    assert "a, b = actor.split()" in caplog.text
    assert "Splitter.one" not in caplog.text
    for handle in (splitter, paxos_ray.typed(splitter)):
        with pytest.raises(TypeError, match=r"'num_returns'.*a, b = actor\.method\(\)"):
            handle.split.options(num_returns=2)


class Ticker:
    def __init__(self):
        self.me = ray.get_runtime_context().current_actor

    def tick(self):
        self.me.tick.remote()


def test_a_deployment_explains_current_actor(paxos_island, caplog):
    paxos_island.actors("tickers", Ticker, hosts=1)
    assert "`Ticker.__init__` uses Ray's current_actor" in caplog.text
    assert "context().actors[context().key]" in caplog.text


@pytest.mark.ray
@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")
def test_the_error_in_a_host_explains_current_actor(cluster, name):
    island = paxos_ray.launch(name, 1)
    try:
        with pytest.raises(AttributeError) as raised:
            island.actors("tickers", Ticker, hosts=1)[1].tick()
    finally:
        island.shutdown()
    assert "context().actors[context().key]" in "".join(raised.value.__notes__)


@pytest.mark.ray
@pytest.mark.usefixtures("cluster")
def test_the_error_in_a_program_explains_current_actor(paxos_island):
    with pytest.raises(RuntimeError) as raised:
        paxos_island.actors("tickers", Ticker, hosts=1)[1].tick()
    assert "context().actors[context().key]" in "".join(raised.value.__notes__)


@pytest.mark.parametrize("options", [{"max_concurrency": 100}, {"concurrency_groups": {"io": 2}}])
def test_concurrency_options_get_a_warning(paxos_island, caplog, options):
    paxos_island.actors("concurrent", ray.remote(**options)(Harmless), hosts=1)
    (option,) = options
    assert f"{option} of `Harmless` is ignored" in caplog.text
    assert "do not interleave" in caplog.text


class Batcher:
    def __init__(self):
        self.waiting = []
        self.task = asyncio.get_event_loop().create_task(self._flush())

    async def predict(self, value):
        self.waiting.append(future := asyncio.get_running_loop().create_future())
        return await future

    async def _flush(self):
        for future in self.waiting:
            future.set_result(0)


class Seeded:
    def __init__(self):
        random.seed(1)

    def draw(self):
        return random.random()


class SeedsEachCall:
    def __init__(self):
        self.random = random.Random()
        self.random.seed(1)

    async def draw(self, seed):
        random.seed(seed)
        future = asyncio.get_running_loop().create_future()
        future.set_result(random.random())
        return await future


@pytest.mark.parametrize(
    ("cls", "expected"),
    [
        (Batcher, "`Batcher.__init__` starts an asyncio task"),
        (Batcher, "`Batcher.predict` can wait on a future"),
        (Seeded, "`Seeded.__init__` seeds a global random number generator"),
    ],
)
def test_what_outlasts_a_call_on_ray_gets_a_warning(paxos_island, caplog, cls, expected):
    paxos_island.actors("lasting", cls, hosts=1)
    assert expected in caplog.text


def test_what_stays_within_a_call_gets_no_warning(paxos_island, caplog):
    paxos_island.actors("harmless", SeedsEachCall, hosts=1)
    assert caplog.text == ""


class Squares:
    def start(self):
        self.squares = (number * number for number in range(9))


def test_an_iterator_is_not_sent_to_a_transient_attribute(paxos_island):
    with pytest.raises(paxos_ray.CannotSnapshot, match=r"`self\.squares`: store its position"):
        paxos_island.actors("squares", Squares, hosts=1)[1].start()
