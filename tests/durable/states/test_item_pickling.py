"""The items of a collection share a pickler and a loader, but each is a pickle of its own."""

import copyreg
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import date
from enum import Enum
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray import CannotSnapshot, DurableList, QueryWrites, query
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.states.item_pickling import ItemReducer
from paxos_ray.durable.states.state_reducer import StateReducer
from paxos_ray.machines.user_code.applications import key_of
from paxos_ray.machines.user_code.by_value import Catalogue, pack, unpack
from paxos_ray.machines.user_code.reducer import based_on_cloudpickle
from paxos_ray.testing import LocalIsland

ITEMS = 200


class Color(Enum):
    RED = 1


@dataclass
class Sale:
    day: date
    color: Color = Color.RED


class Fragile:
    def __init__(self, is_broken: bool) -> None:
        self.is_broken = is_broken

    def __setstate__(self, state: dict[str, Any]) -> None:
        if state["is_broken"]:
            raise ValueError("broken")
        vars(self).update(state)


class Ledger:
    def __init__(self) -> None:
        self.items = DurableList[Any]()

    def sell(self) -> None:
        self.items.extend(Sale(date.min) for _ in range(ITEMS))

    def damage(self) -> None:
        self.items.extend(map(Fragile, (False, False, True)))

    @query
    def count(self) -> int:
        return len(self.items.copy())

    @query
    def tamper(self) -> None:
        self.items.copy()[-1].day = date.max


CATALOGUE = Catalogue({key_of(cls): cls for cls in (Color, Sale)})


@pytest.fixture
def reducer() -> Any:
    return SimpleNamespace(reduce=lambda value, is_item: None, skipped=lambda: {Sale})


@pytest.fixture
def pickler(reducer: Any) -> ItemReducer:
    return based_on_cloudpickle(ItemReducer)(CATALOGUE, reducer)


@pytest.fixture
def np() -> Any:
    return pytest.importorskip("numpy")


@pytest.fixture
def ledger(paxos_island: LocalIsland) -> Any:
    ledger = paxos_island.actors("ledgers", Ledger)["a"]
    ledger.sell()
    return ledger


@pytest.fixture
def calls(ledger: Any) -> Iterator[Counter[str]]:
    counts = Counter[str]()

    def count(owner: Any, name: str) -> None:
        original = getattr(owner, name)

        def counted(*args: Any, **kwargs: Any) -> Any:
            counts[name] += 1
            return original(*args, **kwargs)

        patch.setattr(owner, name, counted)

    with pytest.MonkeyPatch.context() as patch:
        count(ActorClass, "loader")
        count(Catalogue, "find")
        count(StateReducer, "reduce")
        yield counts


def test_a_pickle_does_not_depend_on_earlier_items(pickler: ItemReducer) -> None:
    sale = Sale(date.min)
    large = [Sale(date.max) for _ in range(1_000)]
    for item in (sale, sale, "a", [sale, Sale, sale], large, large, {"sale": sale}, pack):
        assert pickler.pack(item)[0] == pack(item, CATALOGUE)


def test_a_function_gets_no_variables_of_earlier_items(pickler: ItemReducer) -> None:
    scope: dict[str, Any] = {"__name__": "first"}
    function = eval("lambda: 1", scope)
    pickler.pack(function)
    scope["__name__"] = "second"
    assert pickler.pack(function)[0] == pack(function)


def test_a_registered_reducer_still_applies(
    pickler: ItemReducer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(copyreg.dispatch_table, Sale, lambda sale: (int, ()))
    packed, _ = pickler.pack([Sale, Sale(date.min)])
    assert unpack(packed, CATALOGUE) == [Sale, 0]


def test_each_item_reports_the_code_that_it_uses(pickler: ItemReducer) -> None:
    items = Fragile(False), Sale(date.min), [Fragile(False)]
    first, second, third = (pickler.pack(item)[1] for item in items)
    assert first and first == third
    assert second == {}


def test_numeric_items_need_no_test_load(pickler: ItemReducer, np: Any) -> None:
    grid = np.arange(12.0).reshape(3, 4)
    for item in (1, np.float32(2), grid, grid[::2], grid.T, (grid, {"done": np.True_}, grid), "a"):
        assert pickler.pack(item) == (pack(item), None)


def test_other_items_do(pickler: ItemReducer, reducer: Any, np: Any) -> None:
    class Reward(np.float64):
        pass

    others = np.array([None]), np.ma.array([1]), Reward(1), [np.zeros(99_999), lambda: 1], np.sum
    assert None not in [pickler.pack(item)[1] for item in others * 2]
    assert pickler.pack([1]) == (pack([1]), None)
    reducer.reduce = lambda value, is_item: (list, ()) if type(value) is np.ndarray else None
    packed, used = pickler.pack(np.zeros(1))
    assert (unpack(packed), used) == ([], {})


def test_a_turn_looks_at_each_class_once(ledger: Any, calls: Counter[str]) -> None:
    ledger.sell()
    assert ledger.count() == 2 * ITEMS
    assert len(calls) == 3
    assert calls.total() < ITEMS / 2


def test_the_last_item_is_checked_like_the_first(ledger: Any) -> None:
    with pytest.raises(QueryWrites):
        ledger.tamper()
    with pytest.raises(CannotSnapshot, match="broken"):
        ledger.damage()
    assert ledger.count() == ITEMS
