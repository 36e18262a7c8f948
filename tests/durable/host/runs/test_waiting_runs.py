"""Runs that wait: for a host that has their code, or for space on the island."""

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from types import ModuleType

import pytest

from paxos_ray.machines.actors.schema.keys import encode_key, slot_of
from paxos_ray.machines.errors import InvalidClass
from paxos_ray.testing.local.service import LocalService
from tests.durable import outside
from tests.durable.ballast import fill
from tests.durable.runs import reaches
from tests.support.soon import SOON_S

pytestmark = pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")

SHOP = """
import paxos_ray

def note(value):
    from tests.durable import outside
    outside.notes.append(value)

class Shop:
    def ping(self): return "pong"
    def ask(self): paxos_ray.context().actors["b"].pay.options(run_id="asked").start(1)
    {}
"""
PLAIN = "def pay(self, amount): note('old')"
WORKFLOW = "@paxos_ray.workflow\n    async def pay({}): await paxos_ray.step(note, {})"
NEW = WORKFLOW.format("self, amount", "await paxos_ray.context().receive('go')")
OLD = {"plain": PLAIN, "missing": "", "other parameters": WORKFLOW.format("self", "'old'")}


@pytest.fixture
def shop(island, monkeypatch):
    def deploy(method):
        module = ModuleType("shops")
        monkeypatch.setitem(sys.modules, "shops", module)
        exec(SHOP.format(method), vars(module))
        return island.actors("shops", module.Shop, hosts=1, attempts=1)

    return deploy


@contextmanager
def deploying(shop, monkeypatch, can_start=True):
    """Within this, the code `NEW` is deployed, but its host has not started."""
    is_waiting = threading.Event()
    may_start = threading.Event()
    run = LocalService.run

    async def run_later(self, *arguments):
        is_waiting.set()
        await asyncio.to_thread(may_start.wait, SOON_S)
        if not can_start:
            raise InvalidClass("it cannot start")
        await run(self, *arguments)

    monkeypatch.setattr(LocalService, "run", run_later)
    with ThreadPoolExecutor(1) as pool:
        deployment = pool.submit(shop, NEW)
        try:
            assert is_waiting.wait(SOON_S)
            yield
        finally:
            may_start.set()
        assert (deployment.exception(SOON_S) is None) == can_start


@pytest.mark.parametrize("old", OLD)
def test_a_start_waits_for_a_host_that_has_its_code(island, shop, monkeypatch, old):
    shops = shop(OLD[old])
    with deploying(shop, monkeypatch):
        run = shops["a"].pay.start(1)
        run.signal("go", "new")
        # This id looks like that of the message that starts it.
        disguised = shops["b"].pay.options(run_id=f"x-{slot_of(encode_key('b'))}-1").start(1)
        assert [shops[key].ping() for key in "ab"] == ["pong", "pong"]
        assert run.status().state == disguised.status().state == "queued"
    run.result(SOON_S)
    assert outside.notes == ["new"]


@pytest.mark.parametrize("old", OLD)
def test_a_start_fails_if_its_code_is_rolled_back(island, shop, monkeypatch, old):
    shops = shop(OLD[old])
    with deploying(shop, monkeypatch, can_start=False):
        run = shops["a"].pay.start(1)
        shops["a"].ping()
    island.advance(60_000)
    assert run.status().state == "failed"
    assert outside.notes == []


def test_a_start_never_runs_a_plain_method(island, shop):
    shops = shop(PLAIN)
    shops["a"].ask()
    island.advance(0)
    assert "pay is not marked" in shops.run("b", "asked").status().error
    assert outside.notes == []


GROWING = {
    "emits": "while True: context().emit(bytes(100_000)); await asyncio.sleep(1)",
    "continues": "context().emit(bytes(100_000)); context().continue_as_new(1)",
    "starts its successor": "context().actors['a'].place.start(bytes(100_000))",
    "is started by a timer": "x or context().every(1_000, self.place, 1); return bytes(100_000)",
}


@pytest.mark.parametrize("how", GROWING)
def test_runs_stop_growing_while_the_island_is_full(island, deploy, how):
    orders = deploy(f"x or await asyncio.sleep(1)\n{GROWING[how]}")
    reaches(orders["a"].place.start(), "waiting")
    fill(island)
    for _ in range(7):
        island.advance(1_000)
    size_bytes = orders.status().size_bytes
    assert size_bytes < 450_000
    island.set_quota(3 << 20)
    island.advance(10_000)
    assert orders.status().size_bytes > size_bytes + 100_000


def test_a_timer_cannot_queue_runs_on_a_full_island(island, shop):
    shops = shop(f"""{NEW}
    def arm(self): paxos_ray.context().every(1_000, self.fire)
    def fire(self): paxos_ray.context().actors["b"].pay.start(1)""")
    shops["a"].arm()
    fill(island)
    island.advance(5_000)
    assert shops.runs() == []
    island.set_quota(None)
    island.advance(5_000)
    assert shops.runs()


def test_a_run_that_waits_for_capacity_can_be_cancelled(island, start):
    run = start("while True: await asyncio.sleep(1); context().emit(1)")
    reaches(run, "waiting")
    fill(island)
    island.advance(5_000)
    assert run.status().outputs <= 2  # its host may learn of the quota only from the first commit
    assert "the island is full" in run.status().waits_for
    run.cancel()
    reaches(run, "cancelled")


def test_a_run_can_wake_up_to_free_capacity(island, start):
    run = start("await asyncio.sleep(1); context().delete()")
    reaches(run, "waiting")
    fill(island)
    island.advance(1_000)
    assert run.status().state == "completed"
