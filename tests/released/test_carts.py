"""Durable actors that an earlier release stored continue, and are migrated only once.
`carts.py` wrote the files."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import paxos_ray
from tests.released.carts import OPTIONS
from tests.released.shop import HERE, shop_module
from tests.support.soon import until


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk", "ignore::paxos_ray.FewCitizens")
@pytest.mark.parametrize("stored", sorted(HERE.glob("*/carts")), ids=lambda path: path.parent.name)
def test_the_actors_continue(stored: Path, name: str, tmp_path: Path) -> None:
    shutil.copytree(stored, tmp_path / name)
    island = paxos_ray.launch(name, 1, storage=tmp_path)
    before = island.actors("carts").status()
    assert (list(island.actors("carts")), before.timers) == ([7, "ann"], 2)
    with shop_module(stored.parent, "carts") as shop:
        carts = island.actors("carts", shop.Cart, migrate=shop.shout, **OPTIONS)
        assert [carts[key].total() for key in carts] == [(4, "EUR!"), (3, "EUR!")]
        carts["ann"].give("rope")
        until(lambda: carts[7].total() == (7, "EUR!"))
        (message,) = carts.dead()
        assert (message.method, message.args[0].name) == ("pay", "sail")
