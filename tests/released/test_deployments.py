"""Stored deployments of durable actors run, and know the programs that have made them.

`deployment-2` is of release 0.8.0. Its source was deployed with a surcharge of 0, and then with one
of 10 and with the migration.
"""

from __future__ import annotations

import pickle
import sys
from string import Template
from types import ModuleType

import pytest

from paxos_ray import testing
from tests.released.evaluation import evaluate
from tests.released.shop import HERE

FOLDER = HERE / "deployment-2"

DEPLOY_BOTH = """
import string, types
from paxos_ray import testing

with testing.island() as island:
    for surcharge in (0, 10):
        module = sys.modules["released_mall"] = types.ModuleType("released_mall")
        exec(string.Template(argument).substitute(surcharge=surcharge), vars(module))
        island.actors("carts", module.Cart, migrate=module.to_cents if surcharge else None)
    deployment = island._server._replica._objects._machines["carts"]._hosts.deployment
"""


def program(surcharge, monkeypatch):
    source = Template((FOLDER / "source.txt").read_text()).substitute(surcharge=surcharge)
    module = ModuleType("released_mall")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(compile(source, "<string>", "exec", dont_inherit=True), vars(module))
    return module


def test_a_stored_deployment_takes_its_class_again(monkeypatch):
    stored = pickle.loads((FOLDER / "carts.pickle").read_bytes())
    with testing.island() as island:
        island._client.write(("carts", "actors.deploy", ("id", 0, stored, 1))).result()
        new = program(10, monkeypatch)
        carts = island.actors("carts", new.Cart, migrate=new.to_cents)
        assert (carts.status().version, carts["ann"].add(new.Line())) == (2, 120)


@pytest.mark.slow
def test_a_deployment_from_this_python_runs_and_knows_its_programs(monkeypatch, caplog):
    """Fingerprints differ between Python versions, so the release deploys them again here."""
    stored = evaluate("0.8.0", DEPLOY_BOTH, "deployment", (FOLDER / "source.txt").read_text())
    with testing.island() as island:
        island._client.write(("carts", "actors.deploy", ("id", 0, stored, 1))).result()
        new = program(10, monkeypatch)
        island.actors("carts", new.Cart, migrate=new.to_cents)
        assert not caplog.messages
        version = island.actors("carts").status().version
        old = program(0, monkeypatch)
        carts = island.actors("carts", old.Cart)
        assert "downgrade=True" in caplog.text
        assert (carts.status().version, carts["ann"].add(old.Line())) == (version, 120)
