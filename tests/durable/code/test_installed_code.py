"""A pinned run of an installed application pauses when the package changes, and only then."""

import importlib
import sys
from unittest import mock

import pytest

from paxos_ray.durable.code import deployment
from paxos_ray.durable.runtime.detached.detached import AttemptProcess
from paxos_ray.machines.user_code import user_modules
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors

ORDERS = """
from paxos_ray import context, step, workflow
from installed_shop import prices

def bill():
    return getattr(prices, 'REGION', 'any') and prices.price()

class Shop:
    @workflow(pinned={pinned})
    async def order(self, detached):
        await context().receive("go")
        return await step.options(attempts=1, detached=detached)(bill)
"""
CONSTANT = "PRICE = {}\ndef price(): return PRICE"
REGION = "import os\nREGION = os.environ.get('SHOP_REGION', 'north')\n"
FUNCTION = REGION + "def price(): return {}"
MIXED = REGION + "PRICE = {}\ndef price(): return REGION and PRICE"
CHANGED = "the installed package `installed_shop` has changed"

either_release = pytest.mark.parametrize("is_recorded", [True, False], ids=["present", "0.13"])


class Application:
    def __init__(self, island, folder):
        self.island = island
        self.folder = folder
        self.prices = CONSTANT
        self.pinned = True

    def install(self, price):
        (self.folder / "__init__.py").write_text("")
        (self.folder / "orders.py").write_text(ORDERS.format(pinned=self.pinned))
        (self.folder / "prices.py").write_text(self.prices.format(price))

    def forget(self):
        for name in [name for name in sys.modules if name.startswith("installed_shop")]:
            del sys.modules[name]
        importlib.invalidate_caches()

    def restart_with(self, price):
        self.install(price)
        self.forget()
        self.island.kill_hosts()
        self.island.advance(0)

    def deploy(self, is_recorded=True):
        cls = importlib.import_module("installed_shop.orders").Shop
        parts = deployment.installed_parts if is_recorded else lambda _: {}
        with mock.patch.object(deployment, "installed_parts", parts):
            return self.island.actors("shops", cls, hosts=1)

    def begin(self, is_recorded=True, detached=False):
        self.install(100)
        run = self.deploy(is_recorded)["ann"].order.start(detached)
        reaches(run, "waiting")
        return run


@pytest.fixture
def app(island, tmp_path, monkeypatch):
    folder = tmp_path / "site-packages" / "installed_shop"
    folder.mkdir(parents=True)
    monkeypatch.syspath_prepend(folder.parent)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    user_modules._installed.cache_clear()
    application = Application(island, folder)
    yield application
    application.forget()
    user_modules._installed.cache_clear()


def pauses(run):
    run.signal("go")
    assert CHANGED in reaches(run, "paused").error


@pytest.mark.parametrize("pinned", [True, False])
def test_the_deployment_warns_of_pinned_workflows(app, caplog, pinned):
    app.pinned = pinned
    app.begin()
    assert ("source=True" in caplog.text) == pinned


@either_release
@pytest.mark.parametrize("prices", [CONSTANT, FUNCTION], ids=["constant", "function"])
def test_a_run_pauses_before_any_deployment_until_the_package_is_back(app, is_recorded, prices):
    app.prices = prices
    run = app.begin(is_recorded)
    app.restart_with(2500)
    pauses(run)
    app.restart_with(100)
    assert run.result(SOON_S) == 100


@either_release
@pytest.mark.parametrize("pinned", [True, False], ids=["declared", "by hand"])
def test_a_run_pauses_after_a_release_until_it_is_moved(app, is_recorded, pinned):
    app.prices = MIXED
    app.pinned = pinned
    run = app.begin(is_recorded)
    if not pinned:
        run.pin()
    app.restart_with(2500)
    shops = app.deploy()
    pauses(run)
    assert shops.move_runs(run).moved == 1
    assert run.result(SOON_S) == 2500


@either_release
def test_another_environment_pauses_nothing(app, monkeypatch, is_recorded):
    app.prices = MIXED
    run = app.begin(is_recorded, detached=True)
    monkeypatch.setenv("SHOP_REGION", "south")
    app.restart_with(100)
    run.signal("go")
    assert run.result(SOON_S) == 100


def test_an_unchanged_program_records_the_files_for_earlier_runs_once(app):
    app.prices = MIXED
    run = app.begin(is_recorded=False)
    version = app.deploy().status().version
    app.restart_with(100)
    assert app.deploy().status().version == app.deploy(False).status().version == version
    app.restart_with(2500)
    pauses(run)


def test_a_host_that_has_imported_other_files_keeps_the_run_paused(app):
    run = app.begin()
    app.restart_with(2500)
    app.install(100)
    pauses(run)


def test_a_run_that_is_not_pinned_takes_the_new_package(app):
    app.pinned = False
    run = app.begin()
    app.restart_with(2500)
    run.signal("go")
    assert run.result(SOON_S) == 2500


@either_release
@pytest.mark.parametrize("is_moved", [False, True])
def test_other_files_on_the_node_of_a_detached_step_pause_the_run(app, is_recorded, is_moved):
    run = app.begin(is_recorded, detached=True)
    load = AttemptProcess._load

    def load_on_other_node(*args):
        app.install(2500)
        app.forget()
        entry = load(*args)
        app.install(100)
        app.forget()
        importlib.import_module("installed_shop.orders")
        return entry

    with mock.patch.object(AttemptProcess, "_load", load_on_other_node):
        pauses(run)
    if is_moved:
        app.restart_with(2500)
        assert [each.misfit for each in app.deploy().move_runs(run).left] == []
    else:
        run.retry()
    assert run.result(SOON_S) == (2500 if is_moved else 100)
