"""Islands and their handles belong to one launch, even if the name is used again later."""

import os
import pickle
import signal
from collections.abc import Callable
from typing import Any

import pytest
import ray

import paxos_ray
from paxos_ray import Island, IslandShutDown, attach, launch, recover
from paxos_ray.island.legacy_handles import enter
from paxos_ray.wire.signing import Credentials
from tests.island.majority_loss import await_lost, kill_but
from tests.support.soon import SOON_S
from tests.support.suspend import suspend

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]

SECRET = "correct horse battery staple"

CALLS: dict[str, Callable[[Island], Any]] = {
    "write": lambda island: island.counter("count").increment(1, timeout_s=SOON_S),
    "read": lambda island: island.counter("count").value(timeout_s=SOON_S),
    "session read": lambda island: (
        island.counter("count").value.options(consistency="session").remote().result(SOON_S)
    ),
    "eventual read": lambda island: (
        island.counter("count").value.options(consistency="eventual").remote().result(SOON_S)
    ),
    "map": lambda island: island.map("map").put("key", 1),
    "status": lambda island: island.status(timeout_s=SOON_S),
    "government": lambda island: island.government(SOON_S),
    "scale": lambda island: island.scale(4, timeout_s=SOON_S, progress=False),
    "autoscale": lambda island: island.autoscale(None, timeout_s=SOON_S),
    "renew": lambda island: island.renew(timeout_s=SOON_S, progress=False),
    "recover": lambda island: island.recover(accept_loss=True, timeout_s=SOON_S, progress=False),
    "log": lambda island: next(iter(island.log(timeout_s=SOON_S))),
    "watch": lambda island: next(iter(island.map("map").watch(timeout_s=SOON_S))),
}


def state(island: Island) -> Any:
    status = island.settled(timeout_s=SOON_S)
    return status.government, status.population, {(c.id, c.pid, c.digest) for c in status.citizens}


def ends(call: Callable[[Island], Any], island: Island) -> bool:
    """Whether the call reports that the island was shut down. Iterators simply end then."""
    try:
        call(island)
    except IslandShutDown, StopIteration:
        return True
    return False


@pytest.mark.parametrize("secret", [None, SECRET])
def test_handles_do_not_reach_a_later_island_of_the_same_name(
    name: str, secret: str | None
) -> None:
    first = launch(name, secret=secret, timeout_s=SOON_S, progress=False)
    first.counter("count").increment(1, timeout_s=SOON_S)
    kept = pickle.dumps((first, first.counter("count"), first.map("map")))

    @ray.remote(num_cpus=0)
    class Other:
        """Another program, which shuts the island down and launches its own."""

        def replace(self) -> None:
            attach(name, secret=secret).shutdown()
            launch(name, secret=secret, timeout_s=SOON_S, progress=False)

    @ray.remote(num_cpus=0)
    def task(kept: bytes) -> list[bool]:
        island, count, store = pickle.loads(kept)
        calls = [
            lambda _: count.increment(1, timeout_s=SOON_S),
            lambda _: store.put("key", 1),
            lambda _: island.counter("count").value(timeout_s=SOON_S),
        ]
        ended = [ends(call, island) for call in calls]
        island.shutdown()
        return ended

    ray.get(Other.remote().replace.remote(), timeout=2 * SOON_S)
    second = attach(name, secret=secret)
    before = state(second)
    again, *_ = pickle.loads(kept)
    for island in (first, again):
        ended = {what: ends(call, island) for what, call in CALLS.items()}
        assert ended == dict.fromkeys(CALLS, True)
        island.shutdown()
    assert all(ray.get(task.remote(kept), timeout=SOON_S))
    assert state(second) == before
    assert second.counter("count").increment(1, timeout_s=SOON_S) == 1


def test_handles_reach_the_island_after_a_recovery(name: str) -> None:
    island = launch(name, timeout_s=SOON_S, progress=False)
    counter = island.counter("count")
    assert counter.increment(1, timeout_s=SOON_S) == 1
    kept = pickle.dumps(counter)
    island.settled(timeout_s=SOON_S)
    kill_but(island, 1)
    await_lost(counter)
    recover(name, accept_loss=True, timeout_s=SOON_S, progress=False)
    assert pickle.loads(kept).increment(1, timeout_s=SOON_S) == 2
    assert counter.increment(1, timeout_s=SOON_S) == 3
    island.shutdown()
    assert name not in paxos_ray.islands()


def test_handles_pickled_by_old_releases_belong_to_the_island_they_find(
    name: str,
) -> None:
    launch(name, timeout_s=SOON_S, progress=False).counter("count").increment(1, timeout_s=SOON_S)
    old = enter(name, Credentials(None, ""))
    assert old.counter("count").value(timeout_s=SOON_S) == 1
    attach(name).shutdown()
    launch(name, timeout_s=SOON_S, progress=False)
    assert ends(CALLS["read"], old)


def test_handles_reach_the_island_after_its_coordinator_is_restarted(name: str) -> None:
    island = launch(name, timeout_s=SOON_S, progress=False)
    island.counter("count").increment(1, timeout_s=SOON_S)
    kept = pickle.dumps(island)

    @ray.remote(num_cpus=0)
    def task(kept: bytes) -> int:
        return int(pickle.loads(kept).counter("count").increment(1, timeout_s=SOON_S))

    pid = island.status(timeout_s=SOON_S).coordinator_pid
    assert pid is not None
    os.kill(pid, signal.SIGKILL)
    assert ray.get(task.remote(kept), timeout=SOON_S) == 2
    assert attach(name).counter("count").value(timeout_s=SOON_S) == 2


def test_an_island_whose_coordinator_hangs_can_be_shut_down(name: str) -> None:
    island = launch(name, timeout_s=SOON_S, progress=False)
    pids = [c.pid for c in island.status(timeout_s=SOON_S).citizens]
    coordinator = island.status(timeout_s=SOON_S).coordinator_pid
    for pid in (coordinator, *pids):
        assert pid is not None
        suspend(pid)
    attach(name).shutdown(timeout_s=5)  # it waits that long for an answer
    assert name not in paxos_ray.islands()
