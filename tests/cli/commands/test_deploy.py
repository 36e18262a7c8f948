"""`paxos-ray deploy`, for a project with a `src` layout that is not installed."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
import ray

import paxos_ray
from paxos_ray.durable.checking.release import Release
from paxos_ray.wire.settings import namespace
from tests.durable.source.projects import Project
from tests.support.soon import until

ORDERS = """
import os
import paxos_ray
from till.prices import PRICE

print("imported")

class Order:
    def __init__(self, count=1, unit="kg"):
        self.amount = count, unit

    def read(self):
        return PRICE, *self.amount

    def variables(self):
        return os.environ.get("TILL_KEY"), os.environ.get("TILL_URL")

    @paxos_ray.workflow
    async def place(self):
        await paxos_ray.step(abs, PRICE)
        await paxos_ray.context().receive("approval")

def in_grams(order):
    order.amount = 1000, "g"
"""


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", sys.path.copy())
    project = Project(tmp_path / "src")
    project.write({"till/orders.py": ORDERS, "till/prices.py": "PRICE = 1", "till/old.txt": ""})
    yield project
    project.forget()


@pytest.fixture
def deploy(shop, program, project):
    return lambda *words: program("deploy", "shop", "orders", "till.orders:Order", *words)


def outcome(ran):
    result = json.loads(ran.out)
    return ran.code, result["outcome"], result["version"]


def test_a_group_is_created_and_then_unchanged(deploy, shop, program):
    assert outcome(deploy("--dry-run", "--json")) == (0, "created", None)
    assert "orders" not in shop.objects()
    assert deploy("--hosts", 1).err == "orders: created, version 1.\n"
    assert deploy("--hosts", 1) == (0, "", "orders: unchanged, version 1.\n")
    assert outcome(deploy("--hosts", 2, "--json")) == (0, "deployed", 1)
    assert shop.actors("orders").status().wanted_hosts == 2
    assert shop.actors("orders").status().source and not shop.actors("carts").status().source


def test_a_release_lists_its_files_and_migrates(deploy, shop, project):
    deploy()
    order = shop.actors("orders")["ann"]
    order.read()
    project.write({"till/prices.py": "PRICE = 2", "till/new.txt": "", "till/old.txt": None})
    files = "added\ttill/new.txt\nchanged\ttill/prices.py\nremoved\ttill/old.txt\n"
    assert deploy("--dry-run")[:2] == (0, files)
    assert shop.actors("orders").status().version == 1
    assert deploy("--migrate", "till.orders:in_grams")[:2] == (0, files)
    assert order.read() == (2, 1000, "g")


def test_the_imports_of_shared_modules_are_listed_but_not_stored(deploy, shop, project):
    project.write({"till/models.py": "from till import status", "till/status.py": ""})
    assert "import them: till.status.\n" in deploy("--shared", "till.models").err
    result = json.loads(deploy("--json").out)
    assert (result["outcome"], result["shared_imports"]) == ("unchanged", ["till.status"])
    project.write({"till/models.py": ""})
    assert json.loads(deploy("--json").out)["shared_imports"] == []


def test_a_run_that_would_pause_blocks_the_release(deploy, shop, project):
    deploy()
    shop.actors("orders")["ann"].place.options(run_id="first").start()
    shop.advance(0)
    project.write({"till/prices.py": "PRICE = 2"})
    ran = deploy()
    assert "ann\tfirst\tplace\twould pause" in ran.out and "--force" in ran.err
    assert outcome(deploy("--json", "--dry-run")) == outcome(deploy("--json")) == (1, "blocked", 1)
    assert outcome(deploy("--json", "--force")) == (0, "deployed", 2)
    assert outcome(deploy("--json")) == (0, "unchanged", 2)


def test_a_reverted_commit_needs_downgrade(deploy, shop, project):
    for price in (2, 1):
        deploy()
        project.write({"till/prices.py": f"PRICE = {price}"})
    ran = deploy("--json", "--force")
    assert outcome(ran) == (4, "outdated", 2) and "--downgrade" in ran.err
    assert outcome(deploy("--json", "--downgrade")) == (0, "deployed", 3)
    assert shop.actors("orders")["ann"].read()[0] == 1


def test_a_release_that_is_overtaken_fails(deploy, shop, monkeypatch):
    def overtake(_):
        shop.actors("orders", sys.modules["till.orders"].Order, source=True, args=[5])

    deploy()
    monkeypatch.setattr(Release, "check", overtake)
    ran = deploy()
    assert ran.code == 4 and "another program" in ran.err


def test_arguments_are_not_dropped_silently(deploy, shop):
    deploy(-2, "--kwarg", "unit=g", "--exact")
    ran = deploy()
    assert ran.code == 4 and "these arguments: 1, unit." in ran.err
    assert shop.actors("orders")["ann"].read() == (1, -2, "g")
    assert deploy("--reset-args").code == 0
    assert shop.actors("orders")["bob"].read() == (1, 1, "kg")


def test_explicit_creation_is_not_switched_silently(deploy, shop):
    deploy(-2, "--exact")
    assert "these arguments: 1." in deploy("--no-auto-create").err
    assert "pass them to create" in deploy(3, "--no-auto-create").err
    assert deploy("--no-auto-create", "--reset-args").code == 0
    assert "unchanged" in deploy("--no-auto-create").err
    ran = deploy()
    assert ran.code == 4 and "these arguments: --no-auto-create." in ran.err
    orders = shop.actors("orders")
    assert orders.create("ann", 7).read() == (1, 7, "kg")
    with pytest.raises(paxos_ray.UnknownActor):
        orders["bob"].read()


def test_an_option_replaces_only_its_own_list(deploy, program):
    assert "old.txt" not in deploy("--exclude", "*.txt").out
    assert deploy("--shared", "till.prices")[:2] == (0, "")
    assert deploy("--exclude", "").out == "added\ttill/old.txt\n"
    check = "runs", "check", "shop", "orders", "till.orders:Order", "--kwarg", "unit=g"
    assert program(*check, "--source").code == 0
    assert "till.absent" in program(*check, "--shared", "till.absent").err


def test_a_warning_comes_once(deploy, project, caplog):
    project.write({"till/private.pem": ""})
    deploy()
    assert caplog.text.count("till/private.pem") == 1


def test_an_installed_copy_is_passed_over(deploy, shop, tmp_path):
    Project(tmp_path / "site").write({"till/orders.py": ORDERS, "till/prices.py": "PRICE = 0"})
    sys.path.insert(0, str(tmp_path / "site"))
    deploy()
    assert shop.actors("orders")["ann"].read()[0] == 1


@pytest.mark.parametrize("option", ["--env=KEY=hunter2", "--env=hunter2", "--kwarg=hunter2"])
def test_wrong_usage_shows_no_value(deploy, shop, option):
    ran = deploy(option)
    assert ran.code == 2 and "hunter2" not in ran.err
    assert "orders" not in shop.objects()


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")
def test_the_hosts_keep_their_environment(cluster, name, program, project, monkeypatch):
    island = paxos_ray.launch(name, 1)
    words = "deploy", name, "orders", "till.orders:Order", "--hosts=1", "--json"

    def variables(*options):
        ran = program(*words, *options)
        assert ran.code == 0, ran.err
        return island.actors("orders")["ann"].variables()

    def starters():
        actors = ray.util.list_named_actors(all_namespaces=True)
        return [a for a in actors if a["namespace"] == namespace(name) and "starter" in a["name"]]

    monkeypatch.setenv("TILL_KEY", "key")
    monkeypatch.setenv("TILL_URL", "url")
    assert variables("--env=TILL_KEY") == ("key", None)
    assert "code of orders: from source" in program("actors", name).out
    assert outcome(program(*words, "--env=TILL_KEY")) == (0, "unchanged", 1)
    assert variables("--env=TILL_URL") == ("key", "url")
    project.write({"till/prices.py": "PRICE = 2"})
    assert variables() == ("key", "url")

    until(lambda: len(starters()) == 1)
    ray.kill(ray.get_actor(**starters()[0]))
    until(lambda: not starters())
    ran = program(*words, "--env=TILL_URL")
    assert ran.code == 4 and "with the variable TILL_KEY. Pass" in ran.err
    assert variables("--env=TILL_URL", "--reset-env") == (None, "url")

    options = {"runtime_env": {"env_vars": {"TILL_KEY": "stored"}}}
    island.actors("orders", sys.modules["till.orders"].Order, ray_options=options)
    assert "--env cannot change TILL_KEY" in program(*words, "--env=TILL_KEY").err


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")
def test_a_process_prints_only_json_and_its_namespace_stays(
    cluster, name, program, project, monkeypatch
):
    paxos_ray.launch(name, 1)
    noise = "import atexit, os; os.system('echo child'); atexit.register(print, 'exit')"
    Path("src/till/__init__.py").write_text(noise)
    words = "deploy", name, "orders", "till.orders:Order", "--hosts=1", "--json"
    command = [sys.executable, "-m", "paxos_ray.cli", *words, "--address", cluster]
    monkeypatch.setenv("RAY_NAMESPACE", "sales")
    ran = subprocess.run(command, capture_output=True, text=True, timeout=200)
    assert {"child", "imported", "exit"} <= set(ran.stderr.split()), ran.stderr
    assert json.loads(ran.stdout)["environment"] == ["the namespace"]
    monkeypatch.delenv("RAY_NAMESPACE")
    ran = subprocess.run([*command, "--env=HOME"], capture_output=True, text=True, timeout=200)
    assert ran.returncode == 4 and "RAY_NAMESPACE=sales" in ran.stderr
