"""No name, key or value that is too large reaches the log. Stored ones stay accessible."""

import asyncio
import pickle
from decimal import Decimal

import pytest

import paxos_ray
from paxos_ray import TooLarge, UnknownObject, context, step, workflow
from paxos_ray.client import client as client_module
from paxos_ray.client import encodable
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.values import limits
from tests.support.soon import SOON_S

NAME_LENGTH = 1_000_000


@pytest.fixture
def low_limit(monkeypatch):
    """Keeps the tests quick."""
    for module in (limits, encodable):
        monkeypatch.setattr(module, "MAX_BYTES", 2 << 20)


def long_name():
    return "n" * (NAME_LENGTH + 1)


def large_text():
    return "x" * (limits.MAX_BYTES + 1)


def wide_text(extra=1):
    """Has fewer characters than the limit has bytes."""
    return "\N{LATIN SMALL LETTER E WITH ACUTE}" * (limits.MAX_BYTES // 2 + extra)


def large_integer():
    return 1 << 8 * (limits.MAX_BYTES + 1)


class Worker:
    def notify(self):
        context().island.map(long_name()).put.send("key", 1)

    @workflow
    async def wait(self):
        await context().receive("go")

    @workflow
    async def patch(self):
        context().patched(long_name())
        await step(int)

    @workflow
    async def rename(self):
        await step.options(key="key", name=long_name())(int)


@paxos_ray.replicated
class Empty:
    def touch(self):
        pass


def worker(island):
    return island.actors("workers", Worker, hosts=1)[1]


async def submit(island):
    await island.list("x").append.submit(large_text())


CALLS = {
    "bytes": lambda island: island.map("x").put("key", bytes(limits.MAX_BYTES + 1)),
    "bytearray": lambda island: island.queue("x").put(bytearray(limits.MAX_BYTES + 1)),
    "decimal": lambda island: island.set("x").add(Decimal("1" * (limits.MAX_BYTES + 1))),
    "typed": lambda island: island.map("x", of=str).put("key", large_text()),
    "coroutine": lambda island: asyncio.run(submit(island)),
    "message": lambda island: island.map("x").put.send("key", large_text()),
    "keyed": lambda island: island.queue("x").put.options(idempotency_key="k")(large_text()),
    "label": lambda island: island.lock("x").acquire(label=large_text()),
    "counter": lambda island: island.counter("x").increment.remote(large_integer()),
    "map key": lambda island: island.map("x").put(large_text(), 1),
    "large map key": lambda island: island.large_map("x").put(large_text(), 1),
    "limiter key": lambda island: island.rate_limiter("x", 1, period_s=1).pause(1, large_text()),
    "wide text": lambda island: island.map("x").put("key", wide_text()),
    "nested wide text": lambda island: island.map("x").put("key", {"text": [wide_text()]}),
    "wide message": lambda island: island.map("x").put.send(wide_text(), 1),
    "deleted key": lambda island: island.map("x").delete(large_text()),
    "deleted prefix": lambda island: island.map("x").delete_prefix(large_text()),
    "deleted large map key": lambda island: island.large_map("x").delete(large_text()),
    "removed value": lambda island: island.set("x").remove(wide_text()),
    "object name": lambda island: island.semaphore(long_name(), 1),
    "counter name": lambda island: island.counter(long_name()).increment(),
    "class name": lambda island: island.deploy(long_name(), Empty),
    "group name": lambda island: island.actors(long_name(), Worker),
    "recipient": lambda island: worker(island).notify(),
    "signal": lambda island: worker(island).wait.start().signal(long_name()),
    "request": lambda island: worker(island).wait.start().ask(long_name(), timeout_s=1),
    "patch": lambda island: worker(island).patch.start().result(SOON_S),
    "step name": lambda island: worker(island).rename.start().result(SOON_S),
}


@pytest.fixture
def logged(monkeypatch):
    """The sizes of the applied entries."""
    logged, apply = [0], Replica.apply

    def measure(replica, entry, *args, **kwargs):
        logged.append(len(pickle.dumps(entry)))
        return apply(replica, entry, *args, **kwargs)

    monkeypatch.setattr(Replica, "apply", measure)
    return logged


@pytest.mark.usefixtures("low_limit")
@pytest.mark.parametrize("call", CALLS)
def test_the_caller_refuses_it(paxos_island, call, logged):
    with pytest.raises(TooLarge, match="limit is"):
        CALLS[call](paxos_island)
    assert paxos_island.counter("other").increment() == 1
    assert max(logged) < NAME_LENGTH


def test_a_long_name_that_is_not_stored_is_not_retired_through_the_log(paxos_island, logged):
    with pytest.raises(UnknownObject):
        paxos_island.retire(long_name())
    assert max(logged) < NAME_LENGTH


@pytest.mark.usefixtures("low_limit")
def test_a_name_and_a_value_can_reach_their_limits(paxos_island):
    values = paxos_island.map("n" * NAME_LENGTH)
    values.put("key", bytes(limits.MAX_BYTES))
    assert len(values.get("key")) == limits.MAX_BYTES
    for text in wide_text(extra=0), [wide_text(extra=-2), "\ud800"]:
        values.put("key", text)
        assert values.get("key") == text


@pytest.mark.usefixtures("low_limit")
def test_what_an_earlier_release_stored_can_be_read_and_deleted(paxos_island, monkeypatch):
    values, named = paxos_island.map("values"), paxos_island.counter(long_name())
    key = large_text()
    with monkeypatch.context() as patch:
        patch.setattr(client_module, "check_sizes", lambda *_: None)
        values.put(key, 1)
        values.put("key", bytes(limits.MAX_BYTES + 1))
        named.increment()
        paxos_island.large_map("files").put(key, 1)
        paxos_island.set("seen").add(key)
    assert (values.get(key), len(values.get("key")), named.value()) == (1, limits.MAX_BYTES + 1, 1)
    with pytest.raises(TooLarge, match="delete_prefix"):
        values.delete(key)
    assert values.delete_prefix(key[:100]) and values.delete("key")
    assert paxos_island.large_map("files").clear() == paxos_island.set("seen").clear() == 1
    paxos_island.retire(named.name)
    assert paxos_island.objects() == {"values": "map", "seen": "set"}


@pytest.mark.usefixtures("low_limit")
def test_a_job_whose_answer_is_too_large_is_not_tried_again(paxos_island):
    jobs = paxos_island.queue("jobs")
    jobs.put("job")
    with pytest.raises(TooLarge), jobs.taking() as job:
        jobs.answer(job.delivery, large_text())
    assert len(jobs.dead()) == 1


def test_the_limit_is_64_mib(paxos_island):
    with pytest.raises(TooLarge, match="the limit is 64 MiB: store the data"):
        paxos_island.map("x").put("key", bytes((64 << 20) + 1))
