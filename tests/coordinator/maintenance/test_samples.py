"""The samples of an island's rates, latency and lag."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray import NoQuorum, Position, launch
from paxos_ray.coordinator.maintenance import polling
from paxos_ray.coordinator.maintenance.samples import (
    QUANTILE_WRITES,
    QueueMeter,
    SampleHistory,
    Second,
)
from paxos_ray.coordinator.relaying.leader_queue import LeaderQueue
from paxos_ray.island.viewer import Sample, recent_samples
from paxos_ray.wire.messages import READ, WRITE
from tests.cli.carts import Cart
from tests.coordinator.relaying.queued_calls import add, within_a_loop
from tests.support.soon import await_status


def citizen(id: str, applied: int, writes: int | None, **fields: int) -> Any:
    known = {"pid": 1, "reads": 0, "linearizable_reads": 0} | fields
    position = Position(1, applied)
    return SimpleNamespace(id=id, applied=position, top=position, writes=writes, **known)


def report(*citizens: Any, ids: str = "ab") -> Any:
    progress = SimpleNamespace(government=SimpleNamespace(acclimated=tuple(ids)))
    return SimpleNamespace(citizen_reports=citizens, progress=progress)


def second(time: float, write_batches: int = 0, read_batches: int = 0) -> Second:
    latency_s = 0.01 if write_batches else None
    return Second(time, 1.0, write_batches, read_batches, latency_s, latency_s)


def test_calls_are_divided_among_the_seconds_by_their_batches() -> None:
    history = SampleHistory()
    history.add([], report(citizen("a", 0, 50), citizen("b", 0, 0)))
    after = report(citizen("a", 4, 450, linearizable_reads=7), citizen("b", 1, 100, reads=30))
    history.add([second(1, 3), second(2, 0, 1), second(3, 1)], after)
    assert history.since(0) == (
        Sample(1, 300, 10, 0.01, 0.01, 3),
        Sample(2, 0, 17, None, None, 3),
        Sample(3, 100, 10, 0.01, 0.01, 3),
    )
    assert [sample.time for sample in history.since(2)] == [3]


def test_a_silent_leader_falls_behind_until_it_has_left() -> None:
    history = SampleHistory()
    history.add([], report(citizen("a", 5, 500), citizen("b", 5, 20)))
    history.add([second(1, 4)], report(citizen("b", 9, 24)))
    history.add([second(2, 1)], report(citizen("b", 10, 25), citizen("c", 10, 9), ids="bc"))
    assert [(each.writes_per_s, each.lag) for each in history.since(0)] == [(4, 4), (1, 0)]


@pytest.mark.parametrize(
    "after", [(), (citizen("a", 9, 9, pid=2),), (citizen("a", 9, 1),), (citizen("a", 9, None),)]
)
def test_seconds_in_which_nobody_has_counted_are_a_gap(after: tuple[Any, ...]) -> None:
    history = SampleHistory()
    history.add([], report(citizen("a", 5, 5)))
    history.add([second(1, 4)], report(*after))
    assert history.since(0) == ()


def test_keepalives_have_no_latency() -> None:
    history = SampleHistory()
    history.add([], report(citizen("a", 5, 5)))
    history.add([second(1, 1)], report(citizen("a", 6, 5)))
    assert history.since(0) == (Sample(1, 0, 0, None, None, 0),)


@within_a_loop
async def test_one_slow_write_shows_among_many(queue: LeaderQueue) -> None:
    meter = QueueMeter(queue, 0.0)
    queue.write_s.extend([0.3] + [0.001] * 5 * QUANTILE_WRITES)
    assert meter.take(1.0, 1.0)[-2:] == (0.001, 0.3)
    assert meter.take(2.0, 2.0)[-2:] == (None, None)


@within_a_loop
async def test_a_pause_shows_as_latency_while_writes_fail_and_return(queue: LeaderQueue) -> None:
    def send_and_fail() -> None:
        refused = add(queue, WRITE, b"")
        queue.expire(-1.0, NoQuorum("two of three voters are missing"))
        assert refused.exception()

    def latency_s(at_s: float, has_majority: bool = True) -> float | None:
        return meter.take(began + at_s, 0.0, has_majority).latency_max_s

    began = asyncio.get_running_loop().time()
    meter = QueueMeter(queue, began)
    assert latency_s(10, has_majority=False) is None, "nobody writes"
    send_and_fail()
    first_s = latency_s(20) or 0.0
    send_and_fail()
    assert latency_s(30) == pytest.approx(first_s + 10, abs=1e-7)
    assert latency_s(40, has_majority=False) == pytest.approx(first_s + 20), "it tries the deputy"
    add(queue, READ, b"")
    assert latency_s(50) is None
    add(queue, WRITE, b"")
    assert latency_s(60) is not None


@pytest.mark.parametrize(("is_watched", "surveys"), [(False, 4), (True, 12)])
@pytest.mark.may_log("a survey could not be processed: ZeroDivisionError")
def test_surveys_are_frequent_only_while_samples_are_wanted(
    monkeypatch: pytest.MonkeyPatch, is_watched: bool, surveys: int
) -> None:
    reports: list[Any] = []

    async def survey(limit_s: float) -> Any:
        return report(citizen("a", 0, 0))

    async def run() -> None:
        router: Any = SimpleNamespace(
            island="shop", queue=LeaderQueue(), government=None, members={}
        )
        poller, slept = polling.Poller(router, survey), []

        async def sleep(seconds: float) -> None:
            await asyncio.sleep(0.001)
            slept.append(seconds)
            if len(slept) == 12:
                raise TimeoutError
            if is_watched:
                poller.samples(0.0)

        monkeypatch.setattr(polling, "asyncio", SimpleNamespace(sleep=sleep))
        poller.listeners += [lambda _: 1 / 0, reports.append]  # type: ignore[list-item]
        with pytest.raises(TimeoutError):
            await poller.run()
        assert len(poller.samples(0.0)) == 11

    asyncio.run(run())
    assert len(reports) == surveys


@pytest.mark.slow
def test_an_island_counts_calls_and_not_batches(cluster: str, name: str) -> None:
    island = launch(name)
    sold, carts = island.counter("sold"), island.actors("carts", Cart, hosts=1)
    carts["ann"].add("rope")
    await_status(island, lambda _: bool(recent_samples(island)))
    before = island.status().citizens[0]
    increments = [sold.increment.remote(1) for _ in range(500)]
    turns = [carts[f"guest {number}"].add.remote("rope") for number in range(500)]
    for response in (*increments, *turns, *(sold.value.remote() for _ in range(500))):
        response.result()
    after = island.status().citizens[0]
    assert before.writes is not None and before.linearizable_reads is not None
    assert after.writes == before.writes + 1_000
    assert (after.linearizable_reads or 0) >= before.linearizable_reads + 500
    await_status(island, lambda _: any(each.writes_per_s for each in recent_samples(island)))
    island.shutdown()
