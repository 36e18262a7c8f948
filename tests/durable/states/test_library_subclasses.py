"""What a user's subclass adds to a library's class is stored with it."""

import threading
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator
from datetime import date
from decimal import Decimal
from fractions import Fraction
from pathlib import PurePosixPath
from random import Random
from typing import Any

import numpy as np
import pytest

import paxos_ray
from paxos_ray import DurableDict, query, step, testing, workflow
from paxos_ray.machines.user_code.reductions.added_attributes import library_subclass
from paxos_ray.testing import LocalIsland


class Tally(Counter[str]):
    def __init__(self, label: str) -> None:
        super().__init__(label=2)
        self.label = label


class Groups(defaultdict[str, list[int]]):
    def __init__(self, label: str) -> None:
        super().__init__(list, a=[1])
        self.label = label


class Window(deque[int]):
    def __init__(self, label: str) -> None:
        super().__init__([1, 2, 3], maxlen=2)
        self.label = label


class Members(set[int]):
    def __init__(self, label: str) -> None:
        super().__init__({1, 2})
        self.label = label


class Recent(OrderedDict[int, int]):
    def __init__(self, label: str = "") -> None:
        super().__init__()
        self.label = label
        self.update({1: 1, 2: 2})

    def __setitem__(self, key: int, value: int) -> None:
        super().__setitem__(key, value + 1)


class Dice(Random):
    def __init__(self, label: str) -> None:
        super().__init__(7)
        self.label = label

    def __eq__(self, other: Any) -> bool:
        return bool(self.getstate() == other.getstate())

    __hash__ = Random.__hash__


class Money(Decimal):
    __slots__ = ("label",)
    label: str

    def __new__(cls, label: str) -> Any:
        money = super().__new__(cls, "2.35")
        money.label = label
        return money


class Day(date):
    pass


class Share(Fraction):
    pass


class File(PurePosixPath):
    pass


class Samples(np.ndarray):
    pass


def labeled(value: Any) -> Callable[[str], Any]:
    def make(label: str) -> Any:
        made = value()
        made.label = label
        return made

    return make


MAKERS: dict[str, Callable[[str], Any]] = {
    **{cls.__name__: cls for cls in (Tally, Groups, Window, Members, Recent, Dice, Money)},
    "Day": labeled(lambda: Day(2030, 1, 2)),
    "Share": labeled(lambda: Share(1, 3)),
    "File": labeled(lambda: File("/a/b")),
    "Samples": labeled(lambda: np.ones(1).view(Samples)),
}


class Keeper:
    def keep(self, kind: str) -> None:
        self.value = MAKERS[kind]("first")
        self.items = DurableDict({"a": MAKERS[kind]("item")})

    def relabel(self) -> None:
        self.value.label = self  # a cycle

    @query
    def relabel_in_query(self) -> None:
        self.value.label = "second"

    @query
    def view(self, kind: str) -> Any:
        label = "self" if self.value.label is self else self.value.label
        is_same = type(self.value).__name__ == kind and bool(self.value == MAKERS[kind](""))
        return is_same, label, self.items["a"].label

    @workflow
    async def by_step(self, kind: str) -> Any:
        return (await step(MAKERS[kind], "result")).label


@pytest.fixture
def reloading() -> Iterator[LocalIsland]:
    with testing.island(reload=True) as made:
        yield made


@pytest.mark.parametrize("kind", MAKERS)
def test_added_attributes_survive_a_reload(
    reloading: LocalIsland, caplog: pytest.LogCaptureFixture, kind: str
) -> None:
    keeper = reloading.actors("keepers", Keeper)[1]
    keeper.keep(kind)
    assert keeper.view(kind) == (True, "first", "item")
    with pytest.raises(paxos_ray.QueryWrites):
        keeper.relabel_in_query()
    if kind != "Samples":  # inspection builds arrays with NumPy, which needs the real class
        shown = reloading.actors("keepers").inspect(1).attributes["value"]
        assert (shown.class_name, shown.fields) == (kind, {"label": "first"})
    keeper.relabel()
    assert keeper.view(kind) == (True, "self", "item")
    assert keeper.by_step(kind) == "result"
    assert caplog.messages == []


class Forgetful(Counter[str]):
    label = ""

    def __reduce__(self) -> tuple[Any, ...]:
        return Forgetful, (dict(self),)


class Locked(Counter[str]):
    def __init__(self, *counts: Any) -> None:
        super().__init__(*counts)
        self.lock = threading.Lock()


class Other:
    def forget(self) -> None:
        self.value: Any = Forgetful("a")
        self.value.label = "lost"

    def lock(self) -> None:
        self.value = Locked("a")

    @query
    def view(self) -> Any:
        return dict(self.value), getattr(self.value, "label", "")


def test_a_subclass_can_define_its_own_pickling(reloading: LocalIsland) -> None:
    actor = reloading.actors("others", Other)[1]
    actor.forget()
    assert actor.view() == ({"a": 1}, "")


def test_an_attribute_that_cannot_be_stored_is_refused_except_in_a_stored_state(
    reloading: LocalIsland, monkeypatch: pytest.MonkeyPatch
) -> None:
    actor = reloading.actors("others", Other)[1]
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(
            "paxos_ray.machines.user_code.reductions.added_attributes._HOOKS", {"__init__"}
        )
        library_subclass.cache_clear()
        actor.lock()
    library_subclass.cache_clear()
    reloading.kill_hosts()
    assert actor.view() == ({"a": 1}, "")
    with pytest.raises(paxos_ray.CannotSnapshot, match=r"lock.*`self.value`"):
        actor.lock()
