"""Garbage collection and freeing large objects do not block a citizen's process."""

import gc
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest
import ray

from paxos_ray.citizen import gc_tuning
from paxos_ray.citizen.gc_tuning import FreezeAfterSlowCollection, start_release_thread
from paxos_ray.machines.paging.paged_map import PAGE, Pages
from paxos_ray.transport.ray_internals import is_ray_worker
from tests.support.clocks import time_with
from tests.support.soon import until

SOON_S = 60.0


@pytest.fixture
def collections() -> Iterator[FreezeAfterSlowCollection]:
    """A `FreezeAfterSlowCollection` that is registered with the garbage collector during a test."""
    gc.unfreeze()  # tests/conftest.py has frozen the collected tests
    callback = FreezeAfterSlowCollection()
    gc.callbacks.append(callback)
    yield callback
    gc.callbacks.remove(callback)
    gc.unfreeze()
    gc.collect()
    gc.freeze()


@pytest.mark.usefixtures("collections")
@pytest.mark.parametrize(("long_s", "frozen"), [(-1.0, True), (1000.0, False)])
@pytest.mark.slow
def test_after_a_long_collection_objects_are_frozen(
    long_s: float, frozen: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gc_tuning, "SLOW_COLLECTION_S", long_s)
    gc.collect()
    assert (gc.get_freeze_count() > 0) is frozen


@pytest.mark.usefixtures("collections")
def test_a_collection_of_young_objects_freezes_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gc_tuning, "SLOW_COLLECTION_S", -1.0)
    gc.collect(1)
    assert gc.get_freeze_count() == 0


def test_released_pages_are_freed() -> None:
    pages = Pages((key, key) for key in range(3 * PAGE))
    start_release_thread()(pages)
    until(lambda: not len(pages))


@pytest.mark.slow
@pytest.mark.usefixtures("cluster")
def test_only_processes_of_ray_are_recognised_as_such() -> None:
    """`is_ray_worker` relies on behaviour that Ray does not document."""
    remote: Any = ray.remote(num_cpus=0)(is_ray_worker)
    assert ray.get(remote.remote(), timeout=SOON_S)
    assert not is_ray_worker()


def test_waiting_for_a_large_value_does_not_count_as_work(monkeypatch: pytest.MonkeyPatch) -> None:
    """Or freeing it would pause for as long as the citizen has run without one."""
    clock, slept = [0.0], list[float]()
    fake = time_with(perf_counter=lambda: clock[0], sleep=slept.append)
    monkeypatch.setattr("paxos_ray.serving.pauses.time", fake)
    release = start_release_thread()
    for _ in range(2):
        steps = [False, True, True]
        release(SimpleNamespace(let_go=steps.pop))
        until(lambda steps=steps: not steps)
        clock[0] += 3_600
    assert not slept
