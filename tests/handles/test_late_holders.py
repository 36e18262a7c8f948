"""A kept lease does not depend on its holder's coroutine, and ends once the holder is gone."""

import asyncio
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial

import pytest

from paxos_ray import TimedOut, context, embed, step, testing, workflow
from paxos_ray.handles.grants import Grant
from paxos_ray.wire.settings import SESSION_MS
from tests.support.late_caller import suspended
from tests.support.soon import SOON_S, until, waiting_watches

WAITS = {"lock": "acquire", "semaphore": "acquire", "election": "campaign", "queue": "take"}
RELEASES = {"lock": "release", "semaphore": "release", "election": "resign", "queue": "release"}
LEASE_MS = 2_000
each_kind = pytest.mark.parametrize("kind", WAITS)


@pytest.fixture
def island():
    with testing.island() as island:
        yield island


@pytest.fixture
def embedded(tmp_path):
    island = embed("late", storage=tmp_path, storage_sync=False)
    yield island
    island.shutdown()


def handle_of(island, kind):
    handle = getattr(island, kind)("x")
    if kind == "queue":
        handle.put("job")
    return handle


def wait_of(handle, suffix=""):
    return getattr(handle, WAITS[handle.machine.kind] + suffix)


def number_of(result):
    return int(getattr(result, "delivery", result))


def is_held(handle, number):
    return handle.state(number)[0] not in ("waiting", "gone")


def await_renewals(handle):
    """Block until the client has renewed its kept lease twice."""

    def renewed_since(began):
        grants = Grant.of_object(handle.client, "x")
        return any(grant.is_kept_alive and grant.lease.began > began for grant in grants)

    for _ in range(2):
        until(partial(renewed_since, time.monotonic()))


@contextmanager
def full_backlog(client):
    weight = client.flow_control.limit
    client.flow_control.force(weight)
    try:
        yield
    finally:
        client.flow_control.leave(weight, 1)


def test_coroutines_that_compute_do_not_lose_each_other_s_leases(embedded):
    async def work(index):
        lock = embedded.lock(f"lock {index}")
        async with lock.held(lease_ms=LEASE_MS, keep_alive=True) as token:
            time.sleep(0.04)  # noqa: ASYNC251 - together, these outlast the lease
            return is_held(lock, token)

    async def scenario():
        return await asyncio.gather(*map(work, range(60)))

    assert asyncio.run(scenario()) == [True] * 60


@each_kind
@pytest.mark.parametrize("waits", [False, True])
def test_a_lease_is_renewed_before_its_blocked_coroutine_resumes(embedded, kind, waits):
    handle = handle_of(embedded, kind)
    rival = wait_of(handle)() if waits else None

    async def scenario():
        waiting = await suspended(wait_of(handle, "_async")(lease_ms=LEASE_MS, keep_alive=True))
        if waits:
            until(lambda: handle.state(2)[0] == "waiting")
            getattr(handle, RELEASES[kind])(rival)
        await_renewals(handle)
        return await asyncio.wait_for(waiting, SOON_S)

    assert number_of(asyncio.run(scenario())) == 1 + waits
    assert is_held(handle, 1 + waits)


@each_kind
def test_a_waiter_receives_and_keeps_its_lease_behind_a_full_backlog(embedded, kind):
    handle = handle_of(embedded, kind)
    rival = number_of(wait_of(handle)())

    async def scenario():
        waiting = asyncio.ensure_future(
            wait_of(handle, "_async")(lease_ms=LEASE_MS, keep_alive=True)
        )
        await asyncio.to_thread(until, lambda: waiting_watches(embedded))
        release = "x", f"{kind}.{RELEASES[kind]}", (rival,)
        client = handle.client
        with full_backlog(client):
            client.flow_control.force(0)
            client._write_admitted(release, 0)  # as another process would
            await asyncio.to_thread(await_renewals, handle)
            return await asyncio.wait_for(waiting, SOON_S)

    assert number_of(asyncio.run(scenario())) == 2
    assert is_held(handle, 2)


@each_kind
def test_a_cancelled_coroutine_gives_back_what_was_kept_for_it(embedded, kind):
    handle = handle_of(embedded, kind)

    async def scenario():
        waiting = await suspended(wait_of(handle, "_async")(lease_ms=50_000, keep_alive=True))
        until(lambda: is_held(handle, 1))
        waiting.cancel()
        await asyncio.wait([waiting])

    asyncio.run(scenario())
    until(lambda: not is_held(handle, 1) and not Grant.of_object(handle.client, "x"))
    if kind == "queue":
        assert handle.take().attempts == 1


def test_a_waiter_that_times_out_is_not_granted_later(embedded):
    lock = embedded.lock("x")
    token = lock.acquire()
    with pytest.raises(TimedOut):
        lock.acquire(lease_ms=LEASE_MS, keep_alive=True, timeout_s=0.05)
    lock.release(token)
    assert lock.holder() is None
    until(lambda: not lock.client.subscriptions.active)


def test_a_singleton_renews_its_lock_behind_a_full_backlog(embedded, monkeypatch):
    singleton = pytest.importorskip("paxos_ray.island.singleton")
    monkeypatch.setattr(singleton.faulthandler, "dump_traceback_later", lambda *_, **__: None)
    lock = embedded.lock("x")
    token = lock.acquire()
    with full_backlog(lock.client):
        singleton._renew(lock, token, SESSION_MS)
    assert lock.holder()[2] is not None


def test_a_plain_lease_expires_while_its_coroutine_is_blocked(embedded):
    lock = embedded.lock("x")

    async def scenario():
        token = await lock.acquire_async(lease_ms=50)
        until(lambda: not is_held(lock, token))

    asyncio.run(scenario())


# -- a holder that is killed ----------------------------------------------------------------------

KILLED = """
import os, sys, paxos_ray
island = paxos_ray.embed("killed", storage=sys.argv[1], storage_sync=False)
island.lock("x").acquire(lease_ms=50_000, keep_alive=True)
os.kill(os.getpid(), 9)
"""


def test_downtime_counts_toward_the_lease_of_a_killed_script(tmp_path, monkeypatch):
    assert subprocess.run([sys.executable, "-c", KILLED, tmp_path], check=False).returncode == -9
    time_ns = time.time_ns
    for down_s, is_free in (0, False), (20, False), (51, True):
        monkeypatch.setattr(time, "time_ns", lambda down_s=down_s: time_ns() + down_s * 10**9)
        island = embed("killed", storage=tmp_path, storage_sync=False)
        try:
            assert island.lock("x").ask(wait=False)[0] == is_free
        finally:
            island.shutdown()


# -- a holder that fails --------------------------------------------------------------------------

lost = threading.Event()


def take(kind, options, fails=True):
    wait_of(handle_of(context().island, kind))(on_lost=lambda: lost.set(), **options)
    if fails:
        raise ConnectionError


class Worker:
    def method(self, *arguments):
        take(*arguments)

    @workflow
    async def step(self, *arguments):
        await step(take, *arguments)

    def take_in_thread(self):
        with ThreadPoolExecutor() as pool:
            pool.submit(context().island.lock("x").acquire, on_lost=lost.set, **KEPT).result()
        raise ConnectionError

    def take_permits(self):
        for _ in range(3):
            context().island.semaphore("x", 3).acquire(lease_ms=5_000, keep_alive=True)
        raise ConnectionError


KEPT = {"lease_ms": 5_000, "keep_alive": True}


@each_kind
@pytest.mark.parametrize("place", ["method", "step"])
@pytest.mark.parametrize("options", [KEPT, {}], ids=["kept", "no lease"])
def test_what_a_failed_method_or_step_holds_expires(island, kind, place, options):
    lost.clear()
    with pytest.raises(ConnectionError):
        getattr(island.actors("workers", Worker)["a"], place)(kind, options)
    assert lost.wait(SOON_S)
    handle = getattr(island, kind)("x")
    island.advance(options.get("lease_ms", SESSION_MS) - 1)
    assert is_held(handle, 1), "work that it started may still be running"
    island.advance(1)
    assert not is_held(handle, 1)


def test_what_a_failed_methods_thread_acquired_expires(island):
    lost.clear()
    with pytest.raises(ConnectionError):
        island.actors("workers", Worker)["a"].take_in_thread()
    assert lost.wait(SOON_S)
    island.advance(5_000)
    assert island.lock("x").holder() is None


def test_all_permits_of_a_failed_method_expire(island):
    with pytest.raises(ConnectionError):
        island.actors("workers", Worker)["a"].take_permits()
    island.advance(5_000)
    assert island.semaphore("x").available() == 3


@pytest.mark.parametrize("fails", [False, True])
def test_only_a_failure_stops_the_renewals(embedded, fails):
    lost.clear()
    with suppress(ConnectionError):
        embedded.actors("workers", Worker)["a"].method("lock", KEPT | {"lease_ms": LEASE_MS}, fails)
    lock = embedded.lock("x")
    if fails:
        until(lambda: lock.holder() is None)
    else:
        first = lock.holder()[2]
        until(lambda: lock.holder()[2] > first + LEASE_MS / 4)
    assert lost.is_set() == fails


# -- a caller that can never resume, and a release behind a backlog -------------------------------


def test_a_lease_expires_if_its_waiters_event_loop_was_closed(embedded):
    lock, loop = embedded.lock("x"), asyncio.new_event_loop()
    waiting = loop.create_task(lock.acquire_async(lease_ms=500, keep_alive=True))
    waiting._log_destroy_pending = False
    loop.call_soon(loop.stop)
    loop.run_forever()
    loop.close()
    assert lock.acquire(timeout_s=SOON_S) == 2


@each_kind
def test_a_release_does_not_wait_for_the_backlog(embedded, kind):
    """The calls in the backlog may be waiting for this grant."""
    handle = handle_of(embedded, kind)
    number = number_of(wait_of(handle)(**KEPT))
    with full_backlog(handle.client):
        getattr(handle, RELEASES[kind]).options(overload="raise")(number)
    assert not is_held(handle, number)
    until(lambda: handle.client.flow_control.calls == 0)
