"""The last test island undoes what the package has changed in its process."""

import asyncio
import importlib
import logging
import pkgutil
import sqlite3
import threading
from types import SimpleNamespace

import pytest

from paxos_ray import InvalidArgument, testing
from paxos_ray.durable.runtime import service
from paxos_ray.durable.source import loading
from paxos_ray.system import process_changes
from paxos_ray.system.process_changes import Hold, replace
from tests.durable import outside
from tests.durable.runs import reaches
from tests.durable.source.projects import project  # noqa: F401 - a fixture
from tests.support.soon import SOON_S, until

# ruff: noqa: F811 - the fixture

ORDERS = """
    import importlib, paxos_ray

    def price():
        return importlib.import_module("shop.prices").PRICE

    def hang():
        importlib.import_module("tests.durable.outside").hold("step")

    class Order:
        @paxos_ray.query(live=True)
        def is_open(self):
            return True

        @paxos_ray.workflow(pinned=True)
        async def place(self):
            await paxos_ray.context().receive("go")
            return await paxos_ray.step(price)

        @paxos_ray.workflow
        async def wait(self):
            await paxos_ray.step(hang)
"""


@pytest.fixture(autouse=True)
def without_other_holds(monkeypatch):
    """Earlier tests may have left islands open, or steps running."""
    monkeypatch.setattr(process_changes, "_holds", set())
    Hold().release()
    yield
    outside.end_test()


def functions(*others):
    modules = asyncio.tasks, importlib._bootstrap, pkgutil, sqlite3, sqlite3.dbapi2
    owners = *modules, logging.Logger, logging.Logger.manager, threading.Thread, *others
    return [{name: each for name, each in vars(o).items() if callable(each)} for o in owners]


def deploy(island, project, price):
    module = project.release({"shop/orders.py": ORDERS, "shop/prices.py": f"PRICE = {price}"})
    return island.actors("orders", module.Order, source=True, hosts=1)


def test_the_last_island_undoes_the_changes_and_the_next_makes_them_again(project):
    before = functions()
    handle = logging.Logger.handle
    for _ in range(2):
        with testing.island() as island:
            run = deploy(island, project, 1)["a"].place.start()
            reaches(run, "waiting")
            assert deploy(island, project, 22)["a"].is_open()  # after a replay without logging
            assert logging.Logger.handle is not handle
            run.signal("go")
            assert run.result(SOON_S) == 1
            changed = functions()
            assert sum(old != new for old, new in zip(before, changed, strict=True)) >= 7
            testing.island("other").shutdown()
            assert functions() == changed
        until(lambda: functions() == before)


def test_a_step_that_outlasts_its_island_keeps_them(project):
    before = functions()
    with testing.island() as island:
        deploy(island, project, 1)["a"].wait.start()
        outside.wait("step")
    assert functions() != before
    outside.release("step")
    until(lambda: functions() == before)


@pytest.mark.slow
def test_an_import_that_outlasts_its_island_leaves_no_changes(project, monkeypatch):
    unpack = loading._unpack
    importers = []

    def unpack_slowly(*arguments):
        folder = unpack(*arguments)
        importers.append(threading.current_thread())
        outside.hold("unpack")
        return folder

    monkeypatch.setattr(service, "IMPORT_WAIT_S", 0.0)
    before = functions()
    with testing.island() as island:
        run = deploy(island, project, 333)["a"].place.start()
        reaches(run, "waiting")
        monkeypatch.setattr(loading, "_unpack", unpack_slowly)
        deploy(island, project, 4444)
        run.signal("go")
        outside.wait("unpack")
        reaches(run, "paused")
    outside.release("unpack")
    importers[0].join(SOON_S)
    until(lambda: functions() == before)


@pytest.mark.parametrize("option", ["reload", "replay"])
def test_an_island_that_is_rejected_keeps_no_changes(option):
    library = SimpleNamespace(name="own")
    with pytest.raises(InvalidArgument):
        testing.island(**{option: "yes"})
    with testing.island():
        replace(library, "name", "ours({})".format)
    assert library.name == "own"


def test_the_changes_of_ray_are_undone():
    import ray

    from paxos_ray.hosting.task_versions import pass_versions_to_tasks

    owners = ray.actor.ActorClass, ray.remote_function.RemoteFunction, ray.cloudpickle.CloudPickler
    before = functions(*owners)
    with testing.island():
        pass_versions_to_tasks()
        assert functions(*owners) != before
    assert functions(*owners) == before


def test_the_patches_of_other_code_are_respected():
    library = SimpleNamespace(name="own")
    with Hold():
        replace(library, "name", "ours({})".format)
        replace(library, "name", "ours({})".format)
        ours = library.name
        library.name = f"theirs({ours})"
    assert library.name == "theirs(ours(own))"
    with Hold():
        replace(library, "name", "ours({})".format)
        assert library.name == "ours(theirs(ours(own)))"
    assert library.name == "theirs(ours(own))"
    library.name = ours  # their patch ends
    with Hold():
        replace(library, "name", "ours({})".format)
        assert library.name == "ours(own)"
    assert library.name == "own"
