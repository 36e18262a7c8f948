"""What a newcomer meets: an embedded island is quiet, and follows each edit."""

from __future__ import annotations

import importlib
import sys

import pytest

from paxos_ray.durable import actors
from paxos_ray.durable.source import second_import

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
    """Starts the island anew with a module of this text. Returns the module and its actors."""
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


def test_models_beside_a_pinned_workflow_get_advice_that_can_be_followed(
    start, monkeypatch, caplog
):
    monkeypatch.setattr(second_import, "_defines_table", lambda module: module == "new_shop")
    start(f"{SHOP}    @paxos_ray.workflow(pinned=True)\n    async def pay(self): ...", source=True)
    assert "Move the models out of new_shop" in caplog.text
    assert "Source(shared=['models'])" in caplog.text
