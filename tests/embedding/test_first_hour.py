"""What a newcomer meets: an embedded island is quiet, and follows each edit."""

import importlib
import sys
import threading
from types import ModuleType

import pytest

import paxos_ray
from paxos_ray.cli.ui.incidents import safety_of
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.durable import actors
from paxos_ray.durable.source import second_import
from tests.support.soon import SOON_S, until

SHOP = """
import dataclasses, threading
import paxos_ray

@dataclasses.dataclass
class Item:
    cents: int

class Cart:
    def put(self, item):
        self.item = item

    def read(self):
        return self.item
"""
LOCKED = SHOP.replace("int\n", "int\n    def f(self): return lock\n").replace(
    "= item", "= item or Item(0)"
)
LOCKED += "lock = threading.Lock()\n"


@pytest.fixture
def start(embed, tmp_path, monkeypatch):
    """Restarts the island with a module that has this source. Returns the module and its actors."""
    monkeypatch.syspath_prepend(tmp_path / "code")
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    (tmp_path / "code").mkdir()

    def start(text, **options):
        embed().shutdown()
        (tmp_path / "code" / "new_shop.py").write_text(text)
        sys.modules.pop("new_shop", None)
        importlib.invalidate_caches()
        shop = importlib.import_module("new_shop")
        return shop, embed().actors("carts", shop.Cart, **options)

    yield start
    sys.modules.pop("new_shop", None)


def test_an_undone_edit_of_a_class_that_only_states_have_counts(start, embed):
    shop, carts = start(SHOP)
    carts["a"].put(shop.Item(1))
    start(SHOP.replace("cents", "price"))
    shop, carts = start(SHOP)
    carts["b"].put(shop.Item(2))
    assert start(SHOP)[1].status().version == 3
    embed().shutdown()
    stored = embed().actors("carts")
    assert [stored[key].read().cents for key in "ab"] == [1, 2]
    _, carts = start(SHOP.replace("Item", "Article"))
    assert [carts[key].read().cents for key in "ab"] == [1, 2]


def test_the_choice_of_source_is_quiet(start, caplog):
    for text in (LOCKED, f"{LOCKED}# an edit\n"):
        assert start(text)[1].status().source
    assert not caplog.records


def test_hosts_start_without_a_spinner_unless_it_is_asked_for(start, monkeypatch):
    shown = []
    display = actors.display
    monkeypatch.setattr(
        actors, "display", lambda task, on: shown.append(on) or display(task, False)
    )
    start(SHOP)
    start(SHOP, progress=True)
    assert shown == [False, True]


def test_models_next_to_a_pinned_workflow_get_usable_advice(start, monkeypatch, caplog):
    monkeypatch.setattr(second_import, "defines_table", lambda module: module == "new_shop")
    start(f"{SHOP}    @paxos_ray.workflow(pinned=True)\n    async def pay(self): ...", source=True)
    assert "Move the models out of new_shop" in caplog.text
    assert "Source(shared=['models'])" in caplog.text


class Breakpoint:
    """Holds up a workflow's method, as a debugger does."""

    def __init__(self):
        self.is_reached = threading.Event()
        self.goes_on = threading.Event()
        self.charges = []


@pytest.mark.parametrize("goes_on_in_time", [False, True])
def test_a_stop_at_a_breakpoint_keeps_the_results_of_steps(embed, goes_on_in_time):
    debugger = Breakpoint()

    def charge():
        debugger.charges.append(250)
        return "paid"

    class Order:
        @paxos_ray.workflow
        async def place(self):
            receipt = await paxos_ray.step(charge)
            debugger.is_reached.set()
            debugger.goes_on.wait(SOON_S)
            return receipt

    island = embed()
    run = island.actors("orders", Order)["a"].place.start()
    assert debugger.is_reached.wait(SOON_S)
    hosts = island._running.hosts
    for host in island.actors("orders").status().hosts:  # the first part of a stop, without its end
        shared_loop().call_soon_threadsafe(hosts.ask, host.id, "stop", (), lambda *_: None)
    until(lambda: run.steps()[0].state == "completed")
    if goes_on_in_time:
        debugger.goes_on.set()
        assert run.result(SOON_S) == "paid"
    island.shutdown()
    debugger.goes_on.set()
    run = embed().actors("orders", Order).run("a", run.id)
    assert run.result(SOON_S) == "paid"
    assert debugger.charges == [250]
    (attempt,) = run.steps()[0].attempts
    assert attempt.state == "completed"
    assert not (goes_on_in_time and attempt.is_late)


WITH_RUN = SHOP.replace(
    "cents: int\n", "cents: int\n    def euros(self): return self.cents / 100\n"
)
WITH_RUN += """
    def price(self):
        return self.item.euros()

    @paxos_ray.workflow
    async def pay(self, item):
        await paxos_ray.step(repr, item.cents)
        await paxos_ray.context().receive("go")
        return item.euros()
"""


@pytest.mark.parametrize(
    "rest",
    [
        "from moved_shop import Cart",
        "from moved_shop import Article as Item, Cart",
        "from moved_shop import Cart  # it lacks the alias for Article",
    ],
)
def test_classes_from_source_move_to_another_module(start, tmp_path, monkeypatch, rest):
    monkeypatch.setitem(sys.modules, "moved_shop", None)  # so that it is removed afterwards
    del sys.modules["moved_shop"]
    shop, carts = start(WITH_RUN, source=True)
    carts["a"].put(shop.Item(50))
    run = carts["b"].pay.start(shop.Item(250))
    until(lambda: run.status().state == "waiting")
    moved = WITH_RUN.replace("Item", "Article") if "Article" in rest else WITH_RUN
    (tmp_path / "code" / "moved_shop.py").write_text(moved)
    _, carts = start(rest, source=True)
    if "lacks" in rest:
        with pytest.raises(paxos_ray.MigrationFailed, match="keep its old name as an alias"):
            carts["a"].price()
        return
    assert carts["a"].price() == 0.5
    run = carts.run("b", run.id)
    run.signal("go")
    assert run.result(SOON_S) == 2.5


def test_a_class_that_needs_source_does_not_go_back_to_the_pickle_of_a_script(
    start, embed, monkeypatch, caplog
):
    script = ModuleType("__main__")
    monkeypatch.setitem(sys.modules, "__main__", script)
    exec(compile(LOCKED, "new_shop.py", "exec", dont_inherit=True), vars(script))
    embed().actors("carts", script.Cart)
    for text in (LOCKED, f"{LOCKED}# an edit\n"):
        assert start(text)[1].status().source
    assert not caplog.records


def test_an_undone_edit_goes_back_from_source_quietly(start, caplog):
    assert [bool(start(text)[1].status().source) for text in (SHOP, LOCKED, SHOP)] == [0, 1, 0]
    assert not caplog.records


def test_a_held_copy_says_how_it_runs(embed, tmp_path):
    class Counter:
        def read(self):
            return 1

    embed().backup(tmp_path / "shop.backup")
    options = {"storage": tmp_path / "copies", "from_backup": tmp_path / "shop.backup"}
    copy = embed("copy", **options)
    with pytest.raises(paxos_ray.IslandHeld, match="pass hold=False to embed"):
        copy.actors("counters", Counter)
    copy.shutdown()
    assert embed("copy", hold=False, **options).actors("counters", Counter)[1].read() == 1


@pytest.mark.parametrize("was_synced", [True, False])
def test_a_restart_rules_out_a_loss_if_the_writes_were_synced(embed, was_synced):
    embed(storage_sync=was_synced).shutdown()
    island = embed()
    safety = safety_of(island.status(), island.events(), now=0.0)
    assert ("cannot be ruled out" not in safety.text) == was_synced
    assert (safety.verdict == "safe") == was_synced
    assert "voters" not in safety.text


def test_all_steps_run_on_the_same_node(embed):
    class Job:
        @paxos_ray.workflow
        async def work(self):
            await paxos_ray.step(int)
            await paxos_ray.step.options(detached=True)(str)

    run = embed().actors("jobs", Job)[1].work.start()
    run.result(SOON_S)
    assert [step.attempts[0].address for step in run.steps()] == ["embedded", "embedded"]
