"""A live holder is told when it loses a lock, permits, leadership or a queue item."""

import asyncio
import queue
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple

import pytest

from paxos_ray import InvalidArgument, NotHeld, Overloaded, Response, embed, testing
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.handles.grants import Grant, GrantCall
from tests.support.soon import SOON_S, until


class Kind(NamedTuple):
    """The names of a kind's methods, and what a warning calls its first grant."""

    name: str
    acquire: str
    block: str
    release: str
    subject: str

    def of(self, island: Any) -> Any:
        handle = getattr(island, self.name)("x")
        if self.name == "queue":
            handle.put("job")
        return handle


KINDS = [
    Kind("lock", "acquire", "held", "release", "lock 'x' (token 1)"),
    Kind("semaphore", "acquire", "held", "release", "semaphore 'x' (token 1)"),
    Kind("election", "campaign", "leading", "resign", "election 'x' (term 1)"),
    Kind("queue", "take", "taking", "acknowledge", "queue 'x' (delivery 1)"),
]
each_kind = pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)


@pytest.fixture
def island() -> Iterator[Any]:
    with testing.island() as island:
        yield island


@pytest.fixture
def embedded(tmp_path: Path) -> Iterator[Any]:
    island = embed("losses", storage=tmp_path, storage_sync=False)
    yield island
    island.shutdown()


@pytest.fixture
def warnings(caplog: pytest.LogCaptureFixture) -> Callable[[], list[str]]:
    return lambda: [text.partition("this process ")[2] for text in caplog.messages]


def settle() -> None:
    """Wait for the work that is queued on the clients' event loop, and for callbacks."""
    asyncio.run_coroutine_threadsafe(asyncio.sleep(0), shared_loop()).result(SOON_S)
    for thread in threading.enumerate():
        if thread.name.startswith("on_lost"):
            thread.join(SOON_S)


def end_session_and_settle(island: Any) -> None:
    """End the session, and wait until the holder of its only grant has been told."""
    (grant,) = island._client.session.grants.values()
    island.end_session()
    until(lambda: grant.on_lost is None)  # it is cleared whether or not it is called
    settle()


@each_kind
@pytest.mark.parametrize("is_async", [False, True])
def test_a_holder_is_told_once_that_its_lease_expired(island, kind, is_async, warnings):
    handle = kind.of(island)
    calls = []
    options = {"lease_ms": 500, "on_lost": lambda: calls.append(threading.current_thread().name)}
    if is_async:
        asyncio.run(getattr(handle, f"{kind.acquire}_async")(**options))
    else:
        getattr(handle, kind.acquire)(**options)
    island.advance(500)
    until(lambda: calls)
    with pytest.raises(NotHeld):
        getattr(handle, kind.release)(1)
    settle()
    assert calls == ["on_lost x"]
    (warning,) = warnings()
    assert warning.startswith(f"has lost {kind.subject}: its lease")


@each_kind
def test_a_callback_can_call_the_island_after_its_session_ended(island, kind, warnings):
    counts = queue.SimpleQueue()
    block = getattr(kind.of(island), kind.block)
    with suppress(NotHeld), block(on_lost=lambda: counts.put(island.counter("n").increment())):
        island.end_session()
        assert counts.get(timeout=SOON_S) == 1
    assert warnings() == [f"has lost {kind.subject}: its session ended"]


@each_kind
def test_a_holder_without_a_callback_is_warned_when_its_session_ends(island, kind, warnings):
    with suppress(KeyError), getattr(kind.of(island), kind.block)():
        island.end_session()
        raise KeyError("this hides NotHeld")
    assert warnings() == [f"has lost {kind.subject}: its session ended"]


def test_calls_that_do_not_wait_are_tracked_too(island, warnings):
    lock = island.lock("x")
    assert [lock.ask() for _ in range(3)] == [(True, 1), (False, 2), (False, 3)]
    lock.cancel(3)
    island.end_session()
    lock.ask.remote()
    until(lambda: len(warnings()) == 2)
    assert warnings() == [
        "has lost lock 'x' (token 1): its session ended",
        "has lost its request for lock 'x' (token 2): its session ended",
    ]


@each_kind
def test_a_release_is_not_a_loss_and_leaves_nothing_behind(island, kind, warnings):
    calls = []
    for _ in range(20):
        with getattr(kind.of(island), kind.block)(lease_ms=500, on_lost=lambda: calls.append(1)):
            pass
    until(lambda: not island._client.session.grants)
    until(lambda: all(buffer.closed for buffer in list(island._client.events._buffers)))
    island.shutdown()
    settle()
    assert (calls, warnings()) == ([], [])


@each_kind
def test_a_holder_is_still_told_after_a_failed_release(island, kind, monkeypatch):
    handle = kind.of(island)
    calls = []
    getattr(handle, kind.acquire)(on_lost=lambda: calls.append("lost"))
    response = Response()
    with monkeypatch.context() as patch:
        patch.setattr(type(island._client), "write", lambda *_: response)
        getattr(handle, kind.release).remote(1)
    response.set_error(InvalidArgument("the call cannot be encoded"))
    end_session_and_settle(island)
    assert calls == ["lost"]


@each_kind
@pytest.mark.parametrize("ending", ["rejected", "cancelled"])
def test_a_holder_is_still_told_after_a_release_that_was_never_sent(
    island, kind, ending, monkeypatch
):
    # Releases need no capacity, but a wait for it is the simplest way to interrupt one.
    monkeypatch.setattr(type(island._client), "_admit_release", lambda *_: False)
    handle = kind.of(island)
    calls = []
    getattr(handle, kind.acquire)(on_lost=lambda: calls.append("lost"))
    release = getattr(handle, kind.release)
    flow_control = island._client.flow_control

    async def release_without_capacity():
        if ending == "rejected":
            with pytest.raises(Overloaded):
                release.remote(1)
        else:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(release.submit(1), 0.01)

    flow_control.force(flow_control.limit)
    asyncio.run(release_without_capacity())
    flow_control.leave(flow_control.limit, 1)
    end_session_and_settle(island)
    assert calls == ["lost"]


def test_only_the_revoked_holder_is_told(island, warnings):
    lock = island.lock("x")
    lost = queue.SimpleQueue()
    lock.acquire(shared=True, on_lost=lambda: lost.put("first"))
    second = lock.acquire(shared=True, on_lost=lambda: lost.put("second"))
    island.another_client().lock("x").revoke(second)
    assert lost.get(timeout=SOON_S) == "second"
    settle()
    assert lost.empty()
    assert "revoked" in warnings()[0]


def test_a_refused_renewal_is_logged_without_a_callback(island, warnings):
    token = island.lock("x").acquire()
    island.another_client().lock("x").revoke(token)
    with pytest.raises(NotHeld):
        island.lock("x").renew(token)
    assert until(warnings)[0].startswith("has lost lock 'x' (token 1)")


@pytest.mark.parametrize("end", [lambda island: island.retire("x"), lambda each: each.shutdown()])
def test_a_holder_is_told_when_its_object_is_gone(island, end):
    lost = threading.Event()
    island.lock("x").acquire(on_lost=lost.set)
    end(island)
    assert lost.wait(SOON_S)


def test_retiring_an_object_leaves_no_grants_behind(island, warnings):
    island.lock("x").acquire()
    island.retire("x")
    assert not island._client.session.grants
    assert warnings() == ["has lost lock 'x' (token 1): it was retired"]


def test_a_request_for_a_retired_object_leaves_nothing_behind(island):
    other = island.another_client()
    other.lock("x").acquire()
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(island.lock("x").acquire)
        until(lambda: island._client.events._buffers)
        other.retire("x")
        with pytest.raises(NotHeld):
            waiting.result(SOON_S)
    assert not island._client.session.grants


def test_a_loss_just_before_the_callback_is_registered_is_not_missed(island, monkeypatch):
    track = Grant.track

    def track_and_lose(client, id, lease):
        grant = track(client, id, lease)
        grant.lose("its session ended")
        return grant

    losing = SimpleNamespace(track=track_and_lose)
    monkeypatch.setattr("paxos_ray.handles.acquisition.Grant", losing)
    with pytest.raises(NotHeld):
        island.lock("x").acquire(on_lost=lambda: None)


def test_a_slow_renewing_thread_does_not_revive_a_released_grant(island, monkeypatch):
    lock = island.lock("x")
    token = lock.acquire()
    follow = GrantCall.follow

    def release_and_follow(call, response):
        monkeypatch.undo()
        lock.release(token)
        follow(call, response)

    monkeypatch.setattr(GrantCall, "follow", release_and_follow)
    lock.renew(token)
    settle()
    assert not island._client.session.grants


def test_a_coroutine_function_runs_on_the_holders_loop(island):
    async def lead() -> None:
        async def stop() -> None:
            loops.put_nowait(asyncio.get_running_loop())

        loops: asyncio.Queue[Any] = asyncio.Queue()
        async with island.election("x").leading(on_lost=stop):
            island.end_session()
            assert await asyncio.wait_for(loops.get(), SOON_S) is asyncio.get_running_loop()

    with pytest.raises(NotHeld):
        asyncio.run(lead())


@pytest.mark.may_log("the on_lost callback of lock 'x' failed")
def test_a_callbacks_exception_is_logged(island, caplog):
    island.lock("x").revoke(island.lock("x").acquire(on_lost=lambda: 1 / 0))
    until(lambda: "ZeroDivisionError" in caplog.text)


@pytest.mark.parametrize("on_lost", ["stop", lambda reason: None])
def test_an_unusable_callback_is_rejected_before_the_request(island, on_lost):
    with pytest.raises(InvalidArgument, match="without arguments"):
        island.lock("x").acquire(on_lost=on_lost)
    assert island.lock("x").holder() is None


def test_real_time_does_not_count_on_a_test_island(island):
    lost = threading.Event()
    with island.lock("x").held(lease_ms=1, on_lost=lost.set):
        assert not lost.wait(0.1)


def test_a_holder_is_told_by_its_own_clock_and_keeps_its_grant(embedded, warnings, monkeypatch):
    monkeypatch.setattr("paxos_ray.handles.grants.WARN_AFTER", 0.001)
    lost = threading.Event()
    lock = embedded.lock("x")
    with lock.held(lease_ms=50_000, on_lost=lost.set) as token:
        assert lost.wait(SOON_S)
        assert lock.holder()[0] == token
    assert lock.holder() is None
    assert warnings() == [
        "may lose or have lost lock 'x' (token 1): its lease was not renewed in time"
    ]


def test_a_renewal_replaces_the_lease(embedded):
    lost = threading.Event()
    lock = embedded.lock("x")
    token = lock.acquire(lease_ms=1_000, on_lost=lost.set)
    lock.renew(token)
    assert not lost.wait(1.0)
    lock.renew(token, 1)
    assert lost.wait(SOON_S)


def test_a_long_wait_does_not_count_toward_the_lease(embedded):
    lost = threading.Event()
    lock = embedded.lock("x")
    first = lock.acquire()
    with ThreadPoolExecutor(1) as pool:
        second = pool.submit(lock.acquire, lease_ms=1_000, on_lost=lost.set)
        until(lock.waiters)
        assert not lost.wait(0.9)
        lock.release(first)
        second.result(SOON_S)
    assert not lost.wait(0.05)
    assert lost.wait(SOON_S)


def test_an_expired_lease_is_logged_without_a_callback(embedded, warnings):
    embedded.lock("x").acquire(lease_ms=20)
    assert until(warnings) == [
        "has probably lost lock 'x' (token 1): its lease was not renewed in time"
    ]
