"""Scaling on a real Ray: no call fails under full load, and autoscaling follows the rate of
reads."""

import os
import signal
import threading
from typing import Any

import pytest
import ray

import paxos_ray
from paxos_ray import Autoscale, Counter, InvalidArgument, launch
from paxos_ray.transport.ray_calls import names
from paxos_ray.wire.settings import CITIZEN
from tests.support.soon import PAUSE_S, SOON_S, await_status, until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]

RULES = Autoscale(3, 5, reads_per_citizen=10, window_s=1, calm_s=2)


class Loader:
    """A client in a process of its own that writes and reads without pause, and checks each
    response."""

    def __init__(self, island: str, name: str) -> None:
        self._island = paxos_ray.attach(island)
        self._counter: Counter = self._island.counter(name)
        self._count = 0
        self._stop = threading.Event()
        self._failure = ""
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        try:
            while not self._stop.is_set():
                responses = [self._counter.increment.remote(1) for _ in range(200)]
                for response in responses:
                    self._count += 1
                    assert response.result(SOON_S) == self._count
                read = self._counter.value.options(consistency="session")
                assert read.remote().result(SOON_S) == self._count
                self._stop.wait(PAUSE_S)
        except BaseException as failure:  # noqa: BLE001 - `progress` returns it
            self._failure = repr(failure)

    def progress(self) -> tuple[int, str]:
        """Return the number of acknowledged increments, and the error if one has failed."""
        return self._count, self._failure

    def stop(self) -> tuple[int, str]:
        self._stop.set()
        self._thread.join(SOON_S)
        return self.progress()


def goes_on(loaders: dict[str, Any]) -> None:
    """Wait until each loader has more increments acknowledged than now."""
    counts = [count for count, _ in ray.get([each.progress.remote() for each in loaders.values()])]

    def more() -> bool:
        progresses = ray.get([each.progress.remote() for each in loaders.values()], timeout=SOON_S)
        assert not any(failure for _, failure in progresses), progresses
        return all(now > then for (now, _), then in zip(progresses, counts, strict=True))

    until(more)


def test_no_operation_fails_while_an_island_grows_and_shrinks(name: str) -> None:
    island = launch(name)
    loader = ray.remote(num_cpus=0, max_concurrency=2)(Loader)
    loaders = {key: loader.remote(name, key) for key in ("sold", "bought")}
    try:
        for citizens, seats in ((5, 5), (4, 3), (7, 5), (3, 3)):
            government = island.scale(citizens)
            assert (len(government.citizens), len(government.parliament)) == (citizens, seats)
            goes_on(loaders)
    finally:
        stopped = {
            key: ray.get(each.stop.remote(), timeout=SOON_S) for key, each in loaders.items()
        }
        for each in loaders.values():
            ray.kill(each)
    for key, (count, failure) in stopped.items():
        assert not failure
        assert island.counter(key).value(timeout_s=SOON_S) == count > 0
    assert len({citizen.digest for citizen in island.settled(SOON_S).citizens}) == 1
    assert len([actor for actor in names(name) if actor.startswith(CITIZEN)]) == 3


def test_the_leader_can_be_removed(name: str) -> None:
    island = launch(name, 4)
    first, *others = island.status().citizens
    with pytest.raises(InvalidArgument, match="distinct citizen IDs"):
        island.scale(3, leaving=["nobody"])
    with pytest.raises(InvalidArgument, match=f"the citizens are: .*{first.id}"):
        island.scale(3, leaving=["nobody"])
    with pytest.raises(InvalidArgument, match="leaving has 2 IDs"):
        island.scale(3, leaving=[first.id, others[0].id])
    counter = island.counter("sold")
    assert counter.increment(2, timeout_s=SOON_S) == 2
    government = island.scale(3, leaving=[first.id])
    assert set(government.citizens) == {citizen.id for citizen in others}
    assert counter.increment(1, timeout_s=SOON_S) == 3


class Readers:
    """A thread that makes eventual reads while it is told to."""

    def __init__(self, counter: Counter) -> None:
        self._read = counter.value.options(consistency="eventual")
        self._reads, self._ended = threading.Event(), threading.Event()
        self._thread = threading.Thread(target=self._run)
        self.failure: BaseException | None = None
        self._thread.start()

    def _run(self) -> None:
        try:
            while not self._ended.is_set():
                if self._reads.wait(0.05):
                    for response in [self._read.remote() for _ in range(10)]:
                        response.result(SOON_S)
                    self._ended.wait(0.02)  # this is several times the rate that `RULES` need
        except BaseException as failure:  # noqa: BLE001
            self.failure = failure

    def read(self, reads: bool) -> None:
        (self._reads.set if reads else self._reads.clear)()

    def end(self) -> None:
        self._ended.set()
        self._reads.set()
        self._thread.join(SOON_S)
        assert self.failure is None, self.failure


def test_autoscaling_follows_the_rate_of_reads_even_after_a_coordinator_is_killed(
    name: str,
) -> None:
    with pytest.raises(InvalidArgument, match="citizens=6 is outside the bounds"):
        launch(name, 6, autoscale=RULES)
    with pytest.raises(InvalidArgument, match="must be an Autoscale"):
        launch(name, autoscale=(3, 5))  # type: ignore[arg-type]
    island = launch(name, parliament_size=3, autoscale=RULES)
    counter = island.counter("sold")
    counter.increment(1, timeout_s=SOON_S)
    readers = Readers(counter)
    try:
        readers.read(True)
        grown = await_status(island, lambda status: status.shaped and status.population == 5)
        assert grown.autoscale == RULES
        assert (grown.reads_per_s or 0) > 0
        assert grown.coordinator_pid is not None
        os.kill(grown.coordinator_pid, signal.SIGKILL)
        after = await_status(island, lambda s: s.coordinator_pid != grown.coordinator_pid)
        assert (after.autoscale, after.population) == (RULES, 5)
        readers.read(False)
        await_status(island, lambda status: status.shaped and status.population == 3)
        island.scale(4)
        status = island.status()
        assert (status.autoscale, status.reads_per_s) == (None, None), (
            "an explicit size ends autoscaling"
        )
        with pytest.raises(InvalidArgument, match="must be an Autoscale"):
            island.autoscale(3)  # type: ignore[arg-type]
        island.autoscale(Autoscale(5, 7, reads_per_citizen=1e6))
        await_status(island, lambda status: status.shaped and len(status.citizens) == 5)
        island.autoscale(None)
        status = island.status()
        assert (status.autoscale, status.population) == (None, 5)
    finally:
        readers.end()
    assert counter.value(timeout_s=SOON_S) == 1
