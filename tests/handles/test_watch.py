"""Watching objects on a real Ray: each event arrives once and in order, though citizens die."""

import asyncio
import contextlib
import os
import pickle
import signal
import threading
import uuid
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any
from zoneinfo import ZoneInfo

import numpy as np
import pytest
import ray

import paxos_ray
from paxos_ray import (
    Change,
    EntryGone,
    EventsGone,
    InvalidArgument,
    Island,
    Limits,
    Position,
    TimedOut,
    Watch,
    launch,
)
from paxos_ray.machines.operations import REGISTRY
from tests.support.soon import SOON_S, await_status, is_whole, until
from tests.support.suspend import suspend

pytestmark = pytest.mark.usefixtures("cluster")


@paxos_ray.replicated
class Ticker:
    """Publishes an event for each call."""

    def __init__(self) -> None:
        self.count = 0

    def announce(self, key: Any = None, times: int = 1, text: str = "") -> int:
        for _ in range(times):
            self.count += 1
            paxos_ray.context().publish((self.count, text) if text else self.count, key)
        return self.count

    def fail(self) -> None:
        self.announce()
        raise ValueError("and nothing is published")


@pytest.fixture(scope="module")
def island(cluster: str) -> Iterator[Island]:
    """An island of three citizens without failures."""
    island = launch(f"watched-{uuid.uuid4().hex[:8]}", audit_s=0)
    yield island
    island.shutdown()


@pytest.fixture
def ticker(island: Island) -> Any:
    return island.deploy(uuid.uuid4().hex, Ticker)


def next_events(watch: Watch, count: int) -> list[Any]:
    """Return the next `count` events."""
    changes = [watch.next(SOON_S) for _ in range(count)]
    assert all(isinstance(change, Change) for change in changes)
    return [change.event for change in changes if change is not None]


def test_a_watch_gets_all_events_after_its_start_and_none_from_before(ticker: Any) -> None:
    ticker.announce()
    with ticker.watch() as watch:
        ticker.announce.remote("a")
        with pytest.raises(ValueError, match="nothing is published"):
            ticker.fail()
        ticker.announce("b", 2)
        changes = [watch.next(SOON_S) for _ in range(3)]
        with pytest.raises(TimedOut, match=r"within 0\.05 s"):
            watch.next(0.05)
    assert [(c.object, c.key, c.event) for c in changes if c] == [
        (ticker._object, "a", 2),
        (ticker._object, "b", 3),
        (ticker._object, "b", 4),
    ]
    assert watch.closed
    assert watch.next() is None
    assert list(watch) == []


def test_watches_select_events_by_key(ticker: Any) -> None:
    with ticker.watch("a") as one, ticker.watch(keys=["b", ("c", 1)]) as two:
        with ticker.watch() as all_of_them:
            for key in ("a", "b", None, ("c", 1), ["d"], "a"):
                ticker.announce.remote(key)
            assert next_events(all_of_them, 6) == [1, 2, 3, 4, 5, 6]
        assert next_events(one, 2) == [1, 6]
        assert next_events(two, 2) == [2, 4]


def test_keys_can_be_dates_and_numbers_of_numpy(ticker: Any) -> None:
    noon = datetime(2026, 1, 2, 12, tzinfo=ZoneInfo("Europe/Vienna"))
    with ticker.watch(noon) as one, ticker.watch(keys=np.array([5, 6])) as two:
        for key in (noon.astimezone(UTC), "a", 5, 6):
            ticker.announce(key)
        assert next_events(one, 1) == [1]
        assert next_events(two, 2) == [3, 4]


def test_a_watch_continues_from_the_position_of_another(ticker: Any) -> None:
    with ticker.watch() as watch:
        ticker.announce("a", 3)
        ticker.announce("b", 2)
        assert next_events(watch, 1) == [1]
        whole = watch.position
        assert next_events(watch, 3) == [2, 3, 4]
        part = watch.position
        assert next_events(watch, 1) == [5]
        last = watch.position
    assert whole is not None
    assert part is not None
    assert last is not None
    assert whole < part < last
    with ticker.watch(after=whole) as again:
        assert next_events(again, 5) == [1, 2, 3, 4, 5]
    with ticker.watch("b", after=part) as again:
        assert next_events(again, 2) == [4, 5]
    with ticker.watch(after=last) as again:
        ticker.announce("c")
        assert next_events(again, 1) == [6]


def test_many_watches_in_threads_and_loops_share_a_call(island: Island, ticker: Any) -> None:
    received: dict[int, list[Any]] = {}
    standing = [threading.Event() for _ in range(30)]

    async def follow(number: int) -> None:
        async with ticker.watch(number % 3) as watch:
            standing[number].set()
            received[number] = [(await anext(watch)).event for _ in range(20)]

    async def all_of_them() -> None:
        await asyncio.gather(*(follow(number) for number in range(20)))

    def read_in_thread(number: int) -> None:
        with ticker.watch(number % 3, timeout_s=SOON_S) as watch:
            standing[number].set()
            received[number] = [next(watch).event for _ in range(20)]

    threads = [threading.Thread(target=lambda: asyncio.run(all_of_them()))]
    threads += [threading.Thread(target=read_in_thread, args=(number,)) for number in range(20, 30)]
    for thread in threads:
        thread.start()
    assert all(event.wait(SOON_S) for event in standing)
    reader = island._client.events
    assert reader is not None
    assert len(reader._polls) <= 1
    for number in range(60):
        ticker.announce.remote(number % 3)
    for thread in threads:
        thread.join(SOON_S)
    assert received == {number: list(range(number % 3 + 1, 61, 3)) for number in range(30)}


def test_in_a_loop_a_watch_gets_the_events_of_all_later_calls(ticker: Any) -> None:
    async def follow() -> list[Any]:
        await ticker.announce.remote("before")  # now this process knows a position in the log
        watch = ticker.watch()
        calls = [await ticker.announce.submit("after") for _ in range(5)]
        assert [await call for call in calls] == [2, 3, 4, 5, 6]
        events = [(await watch.anext(SOON_S)) for _ in range(5)]
        with pytest.raises(TimedOut):
            await watch.anext(0.05)
        task = asyncio.create_task(watch.anext())
        await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert not watch._notifier._callbacks
        asyncio.get_running_loop().call_later(0.05, watch.close)
        assert await watch.anext() is None
        return [change.event for change in events if change]

    assert asyncio.run(follow()) == [2, 3, 4, 5, 6]


@ray.remote(num_cpus=0)
def publish_all(ticker: Any, calls: int) -> None:
    for _ in range(calls):
        ticker.announce.remote("remote", 2).result(SOON_S)


@pytest.mark.slow
def test_each_event_arrives_once_and_in_order_though_citizens_are_killed(name: str) -> None:
    """While others write, the leader is killed, then the citizen that sends the events and the
    coordinator. Then the citizen that sends the events is stopped. New citizens hold no earlier
    events, and report that."""
    island = launch(name, citizens=5, audit_s=0)
    ticker = island.deploy("ticker", Ticker)
    paused: int | None = None
    with ticker.watch() as watch:
        began = watch.position
        assert began is not None
        events: list[Any] = []
        for victim in ("leader", "asked, and coordinator", "asked, which stands still"):
            tasks = [publish_all.remote(ticker, 40) for _ in range(2)]
            events += next_events(watch, 10)
            status = island.status()
            asked = until(lambda: watch._buffer.citizen)
            pids = {citizen.id: citizen.pid for citizen in status.citizens}
            pid = status.leader_pid if victim == "leader" else pids[asked]
            assert pid is not None
            if victim.endswith("still"):
                paused = pid
                suspend(pid)
            else:
                os.kill(pid, signal.SIGKILL)
            if victim.endswith("coordinator"):
                os.kill(status.coordinator_pid, signal.SIGKILL)
            events += next_events(watch, 150)
            ray.get(tasks, timeout=SOON_S)
            if paused is None:
                await_status(island, is_whole)
        with pytest.raises(TimedOut):
            watch.next(0.2)
        assert events == list(range(1, 481))
    assert paused is not None
    with contextlib.suppress(ProcessLookupError):  # it may have been replaced
        os.kill(paused, signal.SIGCONT)
    await_status(island, is_whole)
    holding = [citizen.events_from for citizen in island.settled(SOON_S).citizens]
    assert min(each for each in holding if each) <= began < max(each for each in holding if each)
    with ticker.watch(after=began) as again:  # whichever citizen is asked first
        assert next_events(again, 480) == events


@pytest.mark.slow
def test_a_slow_watch_raises_after_all_events_before_the_gap(name: str) -> None:
    limits = Limits(event_bytes=20_000)
    island = launch(name, limits=limits, audit_s=0)
    ticker = island.deploy("ticker", Ticker)
    slow = Watch(island._client, "ticker", None, None, SOON_S, ahead_bytes=2_000)
    slow.stand(SOON_S)
    fast = ticker.watch(timeout_s=SOON_S)
    for _ in range(100):
        ticker.announce("a", text="x" * 100)
        assert next(fast)
    events = []
    with pytest.raises(EventsGone) as gone:
        events.extend(change.event[0] for change in slow)
    assert events == list(range(1, len(events) + 1))
    assert 0 < len(events) < 50
    error = gone.value
    assert isinstance(error, EntryGone)
    assert error.wanted == slow.position
    assert error.wanted is not None
    assert error.wanted < error.earliest
    with pytest.raises(EventsGone, match=rf"you can resume watching from {error.earliest}\b"):
        slow.next()
    again = pickle.loads(pickle.dumps(error))
    assert (type(again), str(again)) == (EventsGone, str(error))
    citizens = island.settled(timeout_s=SOON_S).citizens
    assert all(0 < (citizen.event_weight or 0) <= limits.event_bytes for citizen in citizens)
    earliest = min(citizen.events_from or error.wanted for citizen in citizens)
    assert error.earliest <= earliest  # the citizen that was asked may have been an entry behind
    with ticker.watch(after=earliest) as late:
        first = next_events(late, 1)[0][0]
        assert [event[0] for event in next_events(late, 100 - first)] == list(range(first + 1, 101))
    with pytest.raises(EventsGone), ticker.watch(after=error.wanted, timeout_s=SOON_S) as late:
        next(late)


def test_standard_objects_are_watched_by_ticket(island: Island) -> None:
    client, name = island._client, uuid.uuid4().hex
    client.write((REGISTRY, "create", (name, "lock"))).result(SOON_S)
    assert client.write((name, "acquire", (None, True, "me"))).result(SOON_S)
    before = client.seen
    _, ticket = client.write((name, "acquire", (None, True, "me again"))).result(SOON_S)
    with island.lock(name).watch(ticket, after=before) as wait:
        client.write((name, "release", (1,))).result(SOON_S)
        assert wait.next(SOON_S).event == ("granted", ticket, "me again")  # type: ignore[union-attr]
    assert before is not None


class Follower:
    async def collect(self, ticker: Any, count: int) -> list[Any]:
        async with ticker.watch() as watch:
            for _ in range(count):
                await ticker.announce.remote("actor")
            return [(await anext(watch)).key for _ in range(count)]


def test_watches_work_in_actors(ticker: Any) -> None:
    follower = ray.remote(num_cpus=0)(Follower).remote()
    with ticker.watch() as watch:
        assert ray.get(follower.collect.remote(ticker, 5), timeout=SOON_S) == ["actor"] * 5
        assert next_events(watch, 5) == [1, 2, 3, 4, 5]


def test_watches_end_with_the_island(name: str) -> None:
    island = launch(name, audit_s=0)
    ticker = island.deploy("ticker", Ticker)
    with ticker.watch(timeout_s=SOON_S) as here:
        ticker.announce("a")
        assert next_events(here, 1) == [1]
        threading.Thread(target=island.shutdown).start()
        assert list(here) == []
    assert here.next() is None


def test_a_discarded_watch_is_closed(island: Island, ticker: Any) -> None:
    watch: Watch | None = ticker.watch()
    assert watch is not None
    buffer = watch._buffer
    reader = watch._reader
    assert buffer in reader._buffers
    del watch
    assert buffer.closed
    until(lambda: buffer not in reader._buffers)


def test_a_watch_respects_its_timeouts(island: Island, ticker: Any) -> None:
    with ticker.watch(timeout_s=SOON_S) as first:
        position = first.position
    watch = ticker.watch(after=position, timeout_s=0.05)
    with pytest.raises(TimedOut):
        watch.next()
    with pytest.raises(TimedOut):
        asyncio.run(watch.anext())
    for wrong in ("1", -1, float("nan"), True):
        with pytest.raises(InvalidArgument):
            watch.next(wrong)
    threading.Timer(0.2, watch.close).start()
    assert watch.next(float("inf")) is None
    assert watch.next(None) is None


def test_invalid_arguments_of_a_watch_are_rejected(island: Island, ticker: Any) -> None:
    for after in ("7/0", (7, 0), 7):
        with pytest.raises(InvalidArgument):
            ticker.watch(after=after)
    with pytest.raises(InvalidArgument, match="plain"):
        ticker.watch(object())
    with pytest.raises(InvalidArgument, match="only one of"):
        ticker.watch("a", keys=["b"])
    with pytest.raises(InvalidArgument, match="collection"):
        ticker.watch(keys="ab")
    with pytest.raises(InvalidArgument):
        ticker.watch(timeout_s=-1)
    with pytest.raises(InvalidArgument, match="99/1 is not in it"):
        ticker.watch(after=Position(99, 1)).next(SOON_S)
    with ticker.watch() as here, pytest.raises(TypeError, match="position"):
        pickle.dumps(here)


def test_a_watch_without_time_left_returns_events_of_calls_completed_earlier(ticker: Any) -> None:
    """The event may still be on its way. If none was published, the watch raises `TimedOut`
    soon."""

    async def follow() -> None:
        async with ticker.watch("a", timeout_s=0) as watch:
            for number in range(1, 40, 2):
                await ticker.announce.remote("a")
                assert (await anext(watch)).event == number
                await ticker.announce.remote("b")
                with pytest.raises(TimedOut):
                    await anext(watch)

    with ticker.watch("a") as watch:
        asyncio.run(follow())
        assert next_events(watch, 20) == list(range(1, 40, 2))
        for number in range(41, 80, 2):
            ticker.announce("a")
            change = watch.next(0)
            assert change is not None
            assert change.event == number
            ticker.announce("b")
            with pytest.raises(TimedOut):
                watch.next(1e-9)
