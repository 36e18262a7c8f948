"""An object that would load as something else is refused, unless it is already stored."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

import paxos_ray
from paxos_ray import CannotSnapshot, DurableDict, context, query, step, testing, workflow
from paxos_ray.testing import LocalIsland
from tests.support.soon import until

cachetools = pytest.importorskip("cachetools")
gymnasium = pytest.importorskip("gymnasium")
rtree = pytest.importorskip("rtree")

pytestmark = pytest.mark.slow


class Walker(gymnasium.Env, gymnasium.utils.EzPickle):
    def __init__(self) -> None:
        gymnasium.utils.EzPickle.__init__(self)
        self.position = 0


class StoredWalker(Walker):
    def __getstate__(self) -> dict[str, Any]:
        return vars(self)

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)


class Codes(cachetools.TTLCache):
    pass


REFUSED: dict[str, tuple[Callable[[], Any], str]] = {
    "environment": (Walker, "start over"),
    "wrapped environment": (lambda: gymnasium.Wrapper(Walker()), "start over"),
    "index": (rtree.Index, "start over"),
    "TTLCache": (lambda: cachetools.TTLCache(9, 60), "timer=time.time"),
    "subclass": (lambda: Codes(9, 60), "timer=time.time"),
    "TLRUCache": (lambda: cachetools.TLRUCache(9, max), "timer=time.time"),
    "other clock": (lambda: cachetools.TTLCache(9, 60, time.perf_counter), "timer=time.time"),
    "wrapped clock": (lambda: Codes(9, 60, lambda: time.monotonic() / 60), "timer=time.time"),
}
ACCEPTED: dict[str, Callable[[], Any]] = {
    "own pickling": StoredWalker,
    "pure Python": lambda: gymnasium.make("CartPole-v1"),
    "wall clock": lambda: cachetools.TTLCache(9, 60, timer=time.time),
    "no clock": lambda: cachetools.LRUCache(9),
    "stopwatch": lambda: time.perf_counter,
}


def make(kind: str) -> Any:
    return ACCEPTED[kind]() if kind in ACCEPTED else REFUSED[kind][0]()


class Keeper:
    def __init__(self, kind: str = "no clock") -> None:
        self.value = make(kind)

    def keep(self, kind: str) -> None:
        self.value = make(kind)

    def keep_item(self, kind: str) -> None:
        self.value = DurableDict({"a": make(kind)})

    def count(self) -> None:
        self.counted = True

    @query
    def kind(self) -> str:
        return type(self.value).__name__

    @workflow
    async def by_step(self, kind: str) -> str:
        await context().receive("go")
        self.value = await step(make, kind)
        return type(self.value).__name__


@pytest.fixture
def reloading() -> Iterator[LocalIsland]:
    with testing.island(reload=True) as made:
        yield made


@pytest.mark.parametrize("kind", REFUSED)
def test_it_is_refused_wherever_it_would_be_stored(reloading: LocalIsland, kind: str) -> None:
    _, advice = REFUSED[kind]
    keepers = reloading.actors("keepers", Keeper)
    keepers[1].keep("wall clock")
    with pytest.raises(CannotSnapshot, match=f"{advice}.*The cause is `self.value`$"):
        keepers[1].keep(kind)
    with pytest.raises(CannotSnapshot, match=advice):
        keepers[1].keep_item(kind)
    with pytest.raises(CannotSnapshot, match=advice):
        reloading.actors("others", Keeper, args=(kind,))[1].kind()
    run = keepers[1].by_step.start(kind)
    run.signal("go")
    with pytest.raises(paxos_ray.OperationFailed, match=advice):
        run.result()


@pytest.mark.parametrize("kind", ACCEPTED)
def test_its_nearest_relatives_are_stored(reloading: LocalIsland, kind: str) -> None:
    keeper = reloading.actors("keepers", Keeper)[1]
    keeper.keep(kind)
    assert keeper.kind() == type(make(kind)).__name__


@contextmanager
def earlier_release() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            "paxos_ray.machines.user_code.checks.unfaithful_pickles._problem_with", lambda _: ""
        )
        patch.setattr("paxos_ray.durable.workflows.journal.VERSION", 4)
        yield


def unrelated(keeper: Keeper) -> None:
    keeper.counted = False


def replace(keeper: Keeper) -> None:
    keeper.value = make("wall clock")


@pytest.mark.parametrize("kind", ["environment", "TTLCache"])
def test_a_stored_one_answers_queries_migrates_and_lets_its_run_finish(
    reloading: LocalIsland, kind: str
) -> None:
    name = type(make(kind)).__name__
    keepers = reloading.actors("keepers", Keeper)
    with earlier_release():
        keepers[1].keep(kind)
        run = keepers[1].by_step.start(kind)
        until(lambda: run.status().state == "waiting")
    assert keepers[1].kind() == name
    reloading.actors("keepers", Keeper, migrate=unrelated)
    assert keepers[1].kind() == name
    run.signal("go")
    assert run.result() == name
    with pytest.raises(CannotSnapshot):
        keepers[1].count()
    reloading.actors("keepers", Keeper, migrate=[unrelated, replace])
    keepers[1].count()
