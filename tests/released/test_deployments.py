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
from tests.released.shop import HERE

FOLDER = HERE / "deployment-2"


def program(surcharge, monkeypatch):
    source = Template((FOLDER / "source.txt").read_text()).substitute(surcharge=surcharge)
    module = ModuleType("released_mall")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(source, vars(module))
    return module


@pytest.mark.skipif(sys.version_info[:2] != (3, 11), reason="it has the bytecode of Python 3.11")
def test_a_stored_deployment_runs_and_knows_its_programs(monkeypatch, caplog):
    stored = pickle.loads((FOLDER / "carts.pickle").read_bytes())
    with testing.island() as island:
        island._client.write(("carts", "actors.deploy", ("id", 0, stored, 1))).result()
        new = program(10, monkeypatch)
        island.actors("carts", new.Cart, migrate=new.to_cents)
        assert not caplog.messages
        old = program(0, monkeypatch)
        carts = island.actors("carts", old.Cart)
        assert "downgrade=True" in caplog.text
        assert (carts.status().version, carts["ann"].add(old.Line())) == (1, 120)
