"""The variables of `paxos-ray deploy`, and of `env_file`: no host starts without them."""

import json
import os
import sys
from pathlib import Path

import pytest
import ray

import paxos_ray
from paxos_ray.transport.ray_calls import find_named, names
from paxos_ray.wire.settings import STARTER
from tests.durable.source.projects import Project
from tests.support.soon import SOON_S, await_status, until

pytestmark = pytest.mark.filterwarnings(
    "ignore::paxos_ray.SharedDisk", "ignore::paxos_ray.FewCitizens"
)

ORDERS = """
import os
import paxos_ray

PRICE = int(os.getenv("TILL_PRICE", "0"))

class Order:
    def variable(self, name):
        return os.getenv(name, "sandbox")

    @paxos_ray.workflow
    async def place(self):
        await paxos_ray.step(abs, PRICE)
        await paxos_ray.context().receive("approval")

    @paxos_ray.workflow
    async def pay(self):
        return await paxos_ray.step.options(detached=True)(os.getenv, "TILL_KEY", "sandbox")
"""
KEY = "pa$HOME$$ ${PATH} \\'é"
"""Ray expands variables in the values of a `runtime_env`."""


@pytest.fixture
def project(tmp_path, monkeypatch):
    (tmp_path / "backend").mkdir()
    monkeypatch.chdir(tmp_path / "backend")
    monkeypatch.setattr(sys, "path", [os.getcwd(), *sys.path])
    project = Project(tmp_path / "backend")
    project.write({"till/orders.py": ORDERS})
    yield project
    project.forget()


def test_the_import_and_the_check_see_the_variables(shop, program, project, monkeypatch):
    def deploy(*options):
        project.write({"till/notes.txt": str(options)})
        return program("deploy", "shop", "orders", "till.orders:Order", *options)

    Path("../.env").write_text("TILL_PRICE=5")
    assert deploy("--env-file", "../.env").code == 0
    assert "TILL_PRICE" not in os.environ
    shop.actors("orders")["ann"].place.start()
    shop.advance(0)
    assert "would pause" in deploy("--dry-run").out
    monkeypatch.setenv("TILL_PRICE", "6")
    assert deploy("--dry-run", "--env-file", "../.env").code == 0
    assert "would pause" in deploy("--dry-run", "--env-file", "../.env", "--env=TILL_PRICE").out


@pytest.mark.parametrize("content", [None, "TILL_PRICE hunter2", "TILL_PRICE=hunter2"])
def test_a_wrong_file_shows_no_value(shop, program, project, content):
    if content:
        Path(".env").write_text(content)
    ran = program("deploy", "shop", "orders", "till.orders:Order", "--env-file", ".env")
    assert ran.code == 2 and "hunter2" not in ran.err
    assert "'.env'" in ran.err or "'$TILL_PRICE'" in ran.err
    assert "orders" not in shop.objects()


@pytest.mark.slow
def test_work_waits_after_a_restart(cluster, name, program, project, tmp_path, monkeypatch):
    def deploy(group, *options):
        return program("deploy", name, group, "till.orders:Order", "--hosts=1", "--json", *options)

    island = paxos_ray.launch(name, 1, storage=tmp_path / "files")
    monkeypatch.setenv("TILL_KEY", KEY)
    assert deploy("orders", "--env=TILL_KEY").code == 0
    assert deploy("paths", "--env=PATH").code == 0
    project.write({"till/notes.txt": ""})
    assert deploy("orders").code == 0
    island.shutdown()
    files = b"".join(path.read_bytes() for path in tmp_path.glob("files/**/*") if path.is_file())
    assert b"TILL_KEY" in files and b"HOME$$" not in files

    island = paxos_ray.launch(name, 1, storage=tmp_path / "files")
    orders = island.actors("orders")
    run = orders["ann"].pay.start()
    call = orders["bob"].variable.remote("TILL_KEY")
    assert island.actors("paths")["ann"].variable("PATH") != "sandbox", "its node has that"
    until(lambda: orders.status().error or orders.status().running_hosts)
    assert not orders.status().running_hosts
    await_status(island, lambda status: "environment lacks TILL_KEY," in str(status.alarms))

    assert deploy("orders", "--env=TILL_KEY").code == 0
    assert run.result(SOON_S) == call.result(SOON_S) == KEY
    assert json.loads(deploy("orders", "--env=TILL_KEY").out)["outcome"] == "unchanged"
    assert deploy("orders", "--reset-env").code == 0
    assert orders["bob"].variable("TILL_KEY") == "sandbox"


@pytest.mark.slow
def test_the_variables_of_a_program_stay(cluster, name, project):
    island = paxos_ray.launch(name, 1)

    def deploy(version, **options):
        order = project.release({"till/notes.txt": str(version)}, "till.orders").Order
        orders = island.actors("orders", order, source=True, hosts=1, **options)
        return orders.status().version, orders[1].variable("TILL_KEY")

    file = Path("../.env")
    file.write_text("TILL_KEY=live")
    assert deploy(1, env_file=file) == deploy(1, env_file=file) == deploy(1) == (1, "live")
    assert "TILL_KEY" not in os.environ
    file.write_text("TILL_KEY=rotated")
    assert deploy(1, env_file=file) == (2, "rotated")
    assert deploy(2) == deploy(2, adopt_environment=True) == (3, "rotated")

    file.write_text("TILL_PRICE=hunter2")
    with pytest.raises(paxos_ray.InvalidClass, match=r"base 10: '\$TILL_PRICE'"):
        deploy(2, env_file=file)
    assert "hunter2" not in island.actors("orders").status().error

    for starter in names(name):
        if starter.startswith(STARTER) and (actor := find_named(starter, name)):
            ray.kill(actor)
    until(lambda: not any(each.startswith(STARTER) for each in names(name)))
    with pytest.raises(paxos_ray.InvalidClass, match=r"lacks TILL_KEY.* previous version keeps"):
        deploy(3, adopt_environment=True)
    assert deploy(3, env_file=[], adopt_environment=True)[1] == "sandbox"


SETTINGS = """
from pydantic import SecretStr
from pydantic_settings import BaseSettings

class Settings(BaseSettings, env_file="../.env" if __file__.startswith({folder!r}) else None):
    till_region: str
    till_token: SecretStr

Settings()
"""
TOKEN = "tok_" + "WXYZ" * 12


def test_pydantic_shows_no_part_of_a_value(shop, program, project):
    project.write({"till/__init__.py": SETTINGS.format(folder="/nowhere")})
    Path("../.env").write_text(f"TILL_TOKEN={TOKEN}")
    ran = program("deploy", "shop", "orders", "till.orders:Order", "--env-file=../.env")
    assert "till_region" in ran.err
    assert "WXYZ" not in ran.out + ran.err


@pytest.mark.slow
def test_a_forgotten_file_is_named_and_no_part_of_a_value_is_stored(cluster, name, project, caplog):
    island = paxos_ray.launch(name, 1)
    file = Path("../.env")
    file.write_text(f"TILL_TOKEN={TOKEN}")
    order = project.release({}, "till.orders").Order
    orders = island.actors("orders", order, source=True, hosts=1, env_file=file)
    file.write_text(f"TILL_TOKEN={TOKEN}\nTILL_REGION=eu")
    settings = {"till/__init__.py": SETTINGS.format(folder=str(project.folder))}
    with pytest.raises(paxos_ray.InvalidClass, match="till_region"):
        island.actors("orders", project.release(settings, "till.orders").Order, source=True)
    assert "WXYZ" not in orders.status().error
    assert "the hosts will not have TILL_REGION" in caplog.text
    island.shutdown()
