"""A recovery loses the end of the log while clients wait. No event says what it has undone."""

import pickle
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

import pytest

import paxos_ray
from paxos_ray import EventsGone, Position, testing
from paxos_ray.core.changes import found
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.retirement import EPOCH
from paxos_ray.handles import acquisition
from paxos_ray.testing import LocalIsland
from tests.support.soon import SOON_S, until


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor() as threads:
        yield threads


@pytest.fixture
def island(threads: ThreadPoolExecutor) -> Iterator[LocalIsland]:
    """It stops before the threads, so that none waits forever."""
    with testing.island() as island:
        island.counter("count").increment()  # the session begins before anything is lost
        yield island


@contextmanager
def lost(island: LocalIsland, then: Callable[[], object] = lambda: None) -> Iterator[None]:
    """A context whose entries a recovery loses. Watches hear of that only when `then` has run."""
    server = island._server
    with server._lock:
        state, stamp = pickle.dumps(server._replica.snapshot()), server._replica.last_stamp
    yield
    feed = server._applied.event_feed
    until(lambda: feed._waiters)
    with feed._search_lock:
        with server._lock:
            server._replica.applied = NOTHING  # or it would refuse an earlier state
            server._replica.restore(pickle.loads(state))
            server._applied.restart()
            government = found(server.government.citizens["local"], Position(EPOCH, 0))
            server._log.top = government.position
            server._apply(Entry(government.position, server._replica.applied, stamp, government))
        then()


def start_waiting(threads: ThreadPoolExecutor, call: Callable[[], Any]) -> Future[Any]:
    """Make a call in a thread, and return when only an event can end its wait."""
    with patch.object(acquisition, "next_change", wraps=acquisition.next_change) as next_change:
        waiting = threads.submit(call)
        until(lambda: next_change.called)
    return waiting


@pytest.mark.parametrize(("kind", "options"), [("lock", {}), ("semaphore", {"permits": 1})])
def test_a_lost_request_is_made_again(
    island: LocalIsland, threads: ThreadPoolExecutor, kind: str, options: dict[str, int]
) -> None:
    own, other = (
        getattr(each, kind)("door", **options) for each in (island, island.another_client())
    )
    held = other.acquire()
    with lost(island):
        waiting = start_waiting(threads, own.acquire)
    other.release(held)
    own.release(waiting.result(SOON_S))


@pytest.mark.parametrize(("kind", "options"), [("lock", {}), ("semaphore", {"permits": 1})])
def test_a_waiter_does_not_queue_behind_the_request_of_its_closed_session(
    island: LocalIsland, threads: ThreadPoolExecutor, kind: str, options: dict[str, int]
) -> None:
    own, other = (
        getattr(each, kind)("door", **options) for each in (island, island.another_client())
    )
    held = other.acquire()
    waiting = start_waiting(threads, own.acquire)
    with lost(island):
        island.counter("count").increment()
    other.release(held)
    own.release(waiting.result(SOON_S))


def test_a_lock_whose_release_is_lost_is_freed_without_another_write(
    island: LocalIsland, threads: ThreadPoolExecutor, caplog: pytest.LogCaptureFixture
) -> None:
    own = island.lock("door")
    held = own.acquire()
    with own.watch(), lost(island):
        own.release(held)
    until(lambda: own.holder() is None)
    assert "a recovery lost some of this process's writes" in caplog.text


def test_a_session_that_has_lost_nothing_keeps_its_lock(island: LocalIsland) -> None:
    own = island.lock("door")
    held = own.acquire()
    with own.watch(), lost(island):
        island.another_client().counter("count").increment()
    assert own.holder() is not None
    own.release(held)


def test_a_lost_request_for_an_item_is_made_again(
    island: LocalIsland, threads: ThreadPoolExecutor
) -> None:
    other = island.another_client().queue("jobs")
    with lost(island):
        waiting = start_waiting(threads, island.queue("jobs").take)
    other.put("paint")
    assert waiting.result(SOON_S).value == "paint"


def test_a_grant_to_another_request_with_the_same_number_is_not_taken(
    island: LocalIsland, threads: ThreadPoolExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(acquisition, "SESSION_LEAST_MS", 1e9)  # however slow this test is
    own, other = island.lock("door"), island.another_client().lock("door")
    held = [other.acquire()]

    def take_again() -> None:
        other.release(held.pop())
        held.append(other.acquire())

    with lost(island, then=take_again):
        waiting = start_waiting(threads, own.acquire)
    until(lambda: waiting.done() or other.waiters())
    assert not waiting.done()
    other.release(held[0])
    assert waiting.result(SOON_S) > held[0]


def test_a_wait_for_an_empty_queue_ends_if_its_item_is_lost(
    island: LocalIsland, threads: ThreadPoolExecutor
) -> None:
    with lost(island):
        island.another_client().queue("jobs").put("paint")
        waiting = start_waiting(threads, island.queue("jobs").join)
    waiting.result(SOON_S)


class Job:
    @paxos_ray.workflow
    async def work(self) -> Any:
        return await paxos_ray.context().receive("go")


def test_a_wait_for_a_lost_run_ends(island: LocalIsland, threads: ThreadPoolExecutor) -> None:
    jobs = island.actors("jobs", Job)
    with lost(island):
        waiting = threads.submit(jobs["a"].work.start().result)
        until(lambda: any(buffer.trusted for buffer in island._client.events._buffers))
    with pytest.raises(paxos_ray.UnknownRun):
        waiting.result(SOON_S)


def test_a_watch_says_that_it_cannot_continue(island: LocalIsland) -> None:
    stock = island.map("stock")
    with stock.watch(timeout_s=SOON_S) as changes:
        with lost(island):
            stock.put("rope", 1)
            assert next(changes).key == "rope"
        island.another_client().map("stock").put("tar", 2)
        with pytest.raises(EventsGone) as gone:
            next(changes)
    with stock.watch(after=gone.value.earliest, timeout_s=SOON_S) as changes:
        assert next(changes).key == "tar"


def test_a_local_copy_drops_what_is_lost(island: LocalIsland) -> None:
    stock = island.map("stock")
    with stock.local_copy() as copy:
        with lost(island):
            stock.put("rope", 1)
            until(lambda: "rope" in copy)
        until(lambda: "rope" not in copy)
