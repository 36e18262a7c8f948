"""`paxos-ray deploy` deploys what it has checked, and a rejection changes nothing."""

import sys
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray.durable.checking.release import Release
from paxos_ray.durable.source import second_import
from paxos_ray.durable.source.transfer import download
from paxos_ray.testing.local.service import LocalService
from tests.durable.source.projects import Project

ORDERS = """
import os
import sys

sys.path.insert(0, os.path.join(os.path.dirname(__file__), ".."))

import paxos_ray
from common.prices import PRICE

class Order:
    note = ""

    def read(self):
        return PRICE, self.note

    @paxos_ray.workflow(pinned=True)
    async def place(self):
        await paxos_ray.context().receive("approval")
"""


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    monkeypatch.setattr(second_import, "check_second_import", lambda *_: None)
    project = Project(tmp_path)
    project.write({"till/orders.py": ORDERS, "common/prices.py": "PRICE = 1"})
    yield project
    project.forget()


@pytest.fixture
def deploy(shop, program, project):
    return lambda *words: program("deploy", "shop", "orders", "till.orders:Order", *words)


@pytest.fixture
def orders(deploy, shop, project):
    """A group with an open pinned run. Both packages have changed since."""
    deploy()
    orders = shop.actors("orders")
    orders["ann"].place.start()
    shop.advance(0)
    project.write({"till/orders.py": f"{ORDERS}\nNEW = 1", "common/prices.py": "PRICE = 2"})
    return orders


def test_an_earlier_version_does_not_lend_its_packages_to_a_release(orders, deploy):
    ran = deploy()
    assert ran[:2] == (0, "changed\tcommon/prices.py\nchanged\ttill/orders.py\n"), ran.err
    assert orders["bob"].read() == (2, "")


def test_a_program_deploys_its_own_files_after_check_runs(orders, shop, project):
    order = project.release({}, "till.orders").Order
    assert paxos_ray.check_runs(orders, order, source=True).checked == 1
    digest = shop.actors("orders", order, source=True).status().source
    assert download(shop._client, "orders", digest).contents["common/prices.py"] == b"PRICE = 2"


def test_a_late_import_does_not_get_an_earlier_version(deploy, shop, project):
    late = f"{ORDERS}\ndef later():\n    import taxes\n    return taxes.RATE"
    project.write({"till/orders.py": late, "taxes.py": "RATE = 1"})
    deploy()
    shop.actors("orders")["ann"].place.start()
    shop.advance(0)
    module = project.release({"taxes.py": "RATE = 2"}, "till.orders")
    shop.actors("orders", module.Order, source=True)
    assert paxos_ray.check_runs(shop.actors("orders"), module.Order).checked == 1
    assert module.later() == 2


def test_files_that_are_edited_during_the_check_are_not_deployed(orders, deploy, monkeypatch):
    check = Release.check

    def check_and_edit(release):
        result = check(release)
        Path("till/draft.txt").touch()
        Path("marks.py").write_text("def mark(order):\n    order.note = 'edited'\n")
        return result

    orders["bob"].read()
    Path("marks.py").write_text("def mark(order):\n    order.note = 'checked'\n")
    monkeypatch.setattr(Release, "check", check_and_edit)
    try:
        ran = deploy("--migrate", "marks:mark")
    finally:
        del sys.modules["marks"]
    assert ran.code == 0, ran.err
    assert orders["bob"].read() == (2, "checked")
    assert deploy("--dry-run").out == "added\ttill/draft.txt\n"


def test_a_release_that_cannot_start_leaves_the_number_of_hosts(deploy, shop, project, monkeypatch):
    async def refuse(*_):
        raise paxos_ray.InvalidClass("no torch")

    deploy("--hosts", 1)
    orders = shop.actors("orders")
    orders.scale(2)
    project.write({"common/prices.py": "PRICE = 2"})
    with monkeypatch.context() as patch:
        patch.setattr(LocalService, "run", refuse)
        assert "cannot start: no torch" in deploy("--hosts", 3, "--timeout", 20).err
    assert (orders.status().version, orders.status().wanted_hosts) == (1, 2)
    assert deploy("--hosts", 1).code == 0
    assert orders.status().wanted_hosts == 2, "the same number does not undo the scaling"
