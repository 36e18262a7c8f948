"""Storing a state takes no more work than it must, and still notices what it must."""

import copyreg
from collections import ChainMap, Counter
from dataclasses import dataclass
from typing import Any

import pytest

from paxos_ray import CannotSnapshot, QueryWrites, query
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.states.state_reducer import StateReducer
from paxos_ray.machines.user_code import reducer
from paxos_ray.machines.user_code.by_value import pack, unpack
from paxos_ray.testing import LocalIsland

ITEMS = 500


@dataclass
class Item:
    number: int


class Fragile:
    def __init__(self) -> None:
        self.is_broken = False

    def __setstate__(self, state: dict[str, Any]) -> None:
        if state["is_broken"]:
            raise ValueError("broken")
        vars(self).update(state)


class Marker:
    pass


MISSING = Marker()


class Shelf:
    def __init__(self) -> None:
        self.items = [Item(number) for number in range(ITEMS)]
        self.fragile = Fragile()
        self.marker = Marker()

    def add(self) -> None:
        self.items.append(Item(-1))

    def damage(self) -> None:
        self.fragile.is_broken = True

    def store_constant(self) -> None:
        self.marker = MISSING

    @query
    def count(self) -> int:
        return len(self.items)

    @query
    def tamper(self) -> None:
        self.items[7].number += 1


@pytest.fixture
def shelf(paxos_island: LocalIsland) -> Any:
    shelf = paxos_island.actors("shelves", Shelf)["a"]
    shelf.add()
    shelf.count()
    return shelf


@pytest.fixture
def calls(shelf: Any, monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    counts = Counter[str]()

    def count(owner: Any, name: str) -> None:
        original = getattr(owner, name)

        def counted(*args: Any, **kwargs: Any) -> Any:
            counts[name] += 1
            return original(*args, **kwargs)

        monkeypatch.setattr(owner, name, counted)

    count(ActorClass, "test_load")
    count(StateReducer, "reduce")
    count(ChainMap, "__missing__")  # cloudpickle's dispatch table
    count(reducer, "reduce_annotated")
    return counts


def test_only_a_changed_state_is_test_loaded(shelf: Any, calls: Counter[str]) -> None:
    assert shelf.count() == ITEMS + 1
    assert calls["test_load"] == 0
    shelf.add()
    assert calls["test_load"] == 1


def test_ordinary_objects_do_not_pass_the_reducers(shelf: Any, calls: Counter[str]) -> None:
    shelf.add()
    assert 0 < calls.total() < ITEMS / 10


def test_a_registered_reducer_still_applies() -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(copyreg.dispatch_table, Item, lambda item: (int, (item.number,)))
        assert unpack(pack(Item(7), ordinary=[Item])) == 7


def test_changes_are_still_checked(shelf: Any) -> None:
    with pytest.raises(QueryWrites):
        shelf.tamper()
    with pytest.raises(CannotSnapshot, match="broken"):
        shelf.damage()


def test_a_constant_of_an_ordinary_class_is_still_reported(
    shelf: Any, caplog: pytest.LogCaptureFixture
) -> None:
    assert "MISSING" not in caplog.text
    shelf.store_constant()
    assert "MISSING" in caplog.text
