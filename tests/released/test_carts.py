"""Durable actors that an earlier release stored continue, with the code that it deployed.
`carts.py` wrote the files."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray.machines.classes.deployed_class import PYTHON
from tests.released.carts import OPTIONS
from tests.released.shop import HERE, shop_module
from tests.support.soon import until


@pytest.mark.slow
@pytest.mark.skipif(PYTHON != "3.11", reason="the stored code is for Python 3.11")
@pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk", "ignore::paxos_ray.FewCitizens")
@pytest.mark.parametrize("stored", sorted(HERE.glob("*/carts")), ids=lambda path: path.parent.name)
def test_the_actors_continue(stored: Path, name: str, tmp_path: Path) -> None:
    shutil.copytree(stored, tmp_path / name)
    island = paxos_ray.launch(name, 1, storage=tmp_path)
    carts = island.actors("carts")
    before = carts.status()
    assert (list(carts), before.timers) == ([7, "ann"], 2)
    assert [carts[key].total() for key in carts] == [(4, "EUR!"), (3, "EUR!")]
    carts["ann"].give("rope")
    until(lambda: carts[7].total() == (7, "EUR!"))
    with shop_module(stored.parent, "carts") as shop:
        (message,) = carts.dead()
        assert (message.method, message.args[0].name) == ("pay", "sail")
        island.actors("carts", shop.Cart, migrate=shop.shout, **OPTIONS)
    assert carts.status().version == before.version, "the unchanged class is recognised"
