"""Leases that renew themselves, waiters that are passed over, and callbacks that wake a loop."""

import asyncio
import sys
import threading
import time
from functools import partial

import pytest

import paxos_ray
from paxos_ray import NotHeld, embed, testing
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.embedding.succession import write
from paxos_ray.handles import acquisition
from paxos_ray.handles.grants import Grant
from paxos_ray.machines.operations import REGISTRY, encode_batch, encode_open
from paxos_ray.wire.codec import unseal
from tests.support.soon import SOON_S, until, waiting_watches

BLOCKS = {"lock": "held", "semaphore": "held", "election": "leading", "queue": "taking"}
each_kind = pytest.mark.parametrize("kind", BLOCKS)


@pytest.fixture
def island():
    with testing.island() as island:
        yield island


@pytest.fixture
def embedded(tmp_path):
    island = embed("leases", storage=tmp_path, storage_sync=False)
    yield island
    island.shutdown()


def block_of(island, kind, **options):
    handle = getattr(island, kind)("x")
    if kind == "queue":
        handle.put("job")
    return handle, getattr(handle, BLOCKS[kind])(keep_alive=True, **options)


def is_held(handle):
    return handle.state(1)[0] != "gone"


def expiry_of(island):
    (_, _, expires, _) = island.lock("x").holder()
    return expires


@each_kind
@pytest.mark.parametrize("is_async", [False, True])
def test_a_lease_is_renewed_until_the_block_ends(embedded, kind, is_async):
    handle, block = block_of(embedded, kind, lease_ms=5_000)

    def await_renewals():
        (grant,) = Grant.of_object(handle.client, "x")
        first = grant.lease
        until(lambda: grant.lease != first)
        return grant

    async def hold():
        async with block:
            return await asyncio.to_thread(await_renewals)

    if is_async:
        grant = asyncio.run(hold())
    else:
        with block:
            grant = await_renewals()
    assert not is_held(handle)
    until(grant.renewing.done)


@each_kind
def test_a_test_island_keeps_the_lease_until_its_length_after_the_session(island, kind):
    handle, block = block_of(island, kind, lease_ms=5_000)
    with pytest.raises(NotHeld), block:  # noqa: PT012 - it is the exit that raises
        island.advance(86_400_000)
        island.end_session()
        island.advance(4_999)
        assert is_held(handle)
        island.advance(1)
        assert not is_held(handle)


def test_the_session_caps_the_lease_but_not_the_holding(tmp_path):
    island = embed("capped", storage=tmp_path, storage_sync=False, session_ms=5_000)
    try:
        island.lock("x").acquire(lease_ms=3_600_000, keep_alive=True)
        first = expiry_of(island)
        assert first < 1_000_000
        until(lambda: expiry_of(island) > first)
    finally:
        island.shutdown()


def test_the_lease_outlasts_an_embedded_restart(tmp_path):
    island = embed("restarted", storage=tmp_path, storage_sync=False)
    island.lock("plain").acquire(lease_ms=50_000)
    token = island.lock("x").acquire(lease_ms=50_000, keep_alive=True)
    island.shutdown()
    island = embed("restarted", storage=tmp_path, storage_sync=False)
    try:
        assert island.lock("plain").holder() is None
        assert island.lock("x").holder()[::3] == (token, (0, 0))
        assert island.lock("x").revoke(token)
    finally:
        island.shutdown()


@pytest.mark.parametrize("has_callback", [False, True])
def test_renewals_continue_after_an_outage_that_the_lease_survived(embedded, caplog, has_callback):
    lock, lost, resume = embedded.lock("x"), threading.Event(), threading.Event()
    token = lock.acquire(
        lease_ms=2_000, keep_alive=True, on_lost=lost.set if has_callback else None
    )
    (grant,) = Grant.of_object(lock.client, "x")
    replica = embedded._client.link._server.citizen.state.applied_log.replica
    machine = replica._objects._machines["x"]
    with pytest.MonkeyPatch.context() as patch:  # as in a real outage, log time does not count
        patch.setattr(type(machine), "tick", lambda *_: None)
        patch.setattr(type(machine), "due", lambda _: None)
        embedded._client.link._server.thread.inspect(lambda _: resume.wait(SOON_S))
        until(lambda: "has probably lost" in caplog.text)
        assert lost.is_set() == has_callback
        late = grant.lease
        resume.set()
        until(lambda: grant.lease.began > late.began + 2)
    lock.release(token)
    assert ("is renewed until you release it" in caplog.text) == has_callback
    assert caplog.text.count("has probably lost") <= 2


def test_a_revoked_holder_finds_out_from_its_renewal(embedded, caplog):
    lock = embedded.lock("x")
    token = lock.acquire(lease_ms=5_000, keep_alive=True)
    (grant,) = Grant.of_object(lock.client, "x")
    lock.client.write(("x", "lock.revoke", (token,))).result()  # as another process would
    until(lambda: "has lost lock 'x'" in caplog.text)
    until(lambda: grant.renewing.done())


@each_kind
def test_keep_alive_needs_a_lease(island, kind):
    with pytest.raises(paxos_ray.InvalidArgument, match="keep_alive needs lease_ms"):
        block_of(island, kind)


def test_a_waiter_whose_loop_was_blocked_is_passed_over_and_asks_again(
    embedded, monkeypatch, caplog
):
    monkeypatch.setattr(acquisition, "CLAIM_MS", 50)
    handle = embedded.queue("x")
    wait, free = handle.take_async, lambda: handle.put("job")

    async def scenario():
        waiting = asyncio.ensure_future(wait())
        ((ticket, *_),) = await asyncio.to_thread(until, handle.waiters)
        free()
        until(lambda: handle.state(ticket)[0] == "gone")  # blocks the waiter's loop
        return ticket, await asyncio.wait_for(waiting, SOON_S)

    ticket, taken = asyncio.run(scenario())
    assert (taken.delivery > ticket, taken.attempts) == (True, 1)
    assert "has lost" not in caplog.text


@pytest.mark.parametrize("is_watching", [False, True])
def test_a_waiter_whose_process_was_paused_for_its_whole_lease_asks_again(embedded, is_watching):
    lock = embedded.lock("x")
    first = lock.acquire()
    server = lock.client.link._server

    def pause_until_expired(ticket):
        """Block the client's loop, and reach the island without it."""
        session = unseal(write(server.thread, encode_open(60_000)).result(SOON_S)).position
        write(server.thread, encode_batch(session, 1, 0, [("x", "lock.revoke", (first,))]))
        state = partial(server.thread.inspect, lambda it: it.query("x", "lock.state", (ticket,)))
        until(lambda: state().result(SOON_S)[0] == "gone")

    async def scenario():
        waiting = asyncio.ensure_future(lock.acquire_async(lease_ms=2_000, keep_alive=True))
        await asyncio.sleep(0)
        if is_watching:
            await asyncio.to_thread(until, lambda: waiting_watches(embedded))
        ((ticket, *_),) = until(lock.waiters)
        shared_loop().call_soon_threadsafe(pause_until_expired, ticket)
        return ticket, await asyncio.wait_for(waiting, SOON_S)

    ticket, token = asyncio.run(scenario())
    assert token > ticket
    assert [grant.id.number for grant in Grant.of_object(lock.client, "x")] == [first, token]


@pytest.mark.parametrize("callback", ["set", "cancel"])
def test_a_plain_callback_wakes_the_holder_s_idle_loop(island, callback):
    async def lead():
        lost = asyncio.Event()
        work = asyncio.ensure_future(lost.wait())
        await island.lock("x").acquire_async(on_lost=lost.set if callback == "set" else work.cancel)
        threading.Timer(0.1, island.end_session).start()  # once the loop is idle
        began = time.monotonic()
        await asyncio.wait([work], timeout=SOON_S)
        return time.monotonic() - began < SOON_S  # the timeout would wake the loop too

    assert asyncio.run(lead())


@pytest.mark.parametrize("callback", [sys.exit, partial(sys.exit, 1)])
def test_sys_exit_is_rejected_as_a_callback(island, callback):
    with pytest.raises(paxos_ray.InvalidArgument, match="cannot stop the program"):
        island.lock("x").acquire(on_lost=callback)
    assert island.lock("x").holder() is None


def test_a_callback_that_exits_gets_a_warning(island, caplog):
    island.lock("x").acquire(on_lost=lambda: sys.exit())
    island.end_session()
    until(lambda: "called sys.exit, which ended only the callback's thread" in caplog.text)


def test_a_renewal_goes_ahead_of_the_holder_s_own_backlog(embedded):
    lock = embedded.lock("x")
    lock.acquire(lease_ms=5_000, keep_alive=True)
    client, resume = lock.client, threading.Event()
    client.link._server.thread.inspect(lambda _: resume.wait(SOON_S))
    try:
        (grant,) = Grant.of_object(client, "x")
        until(lambda: grant.renewals)  # the next renewal is queued only after this one
        responses = [embedded.counter("n").increment.remote() for _ in range(20_000)]
        ahead = []
        submit = client.submit_first

        def noting(operation, response):
            is_queued = submit(operation, response)
            ahead.append([pending for _, pending in client._calls.waiting].index(response))
            return is_queued

        client.submit_first = noting
    finally:
        resume.set()
    assert responses[-1].result(SOON_S) == 20_000
    assert set(until(lambda: ahead)) == {0}


def test_a_recreated_lock_does_not_inherit_the_renewals(embedded):
    lock = embedded.lock("x")
    lock.acquire(lease_ms=50_000, keep_alive=True)
    (old,) = Grant.of_object(lock.client, "x")
    lock.client.write((REGISTRY, "retire", ("x",))).result()  # as another process would
    assert lock.acquire() == 1
    until(old.renewing.done)
    assert lock.holder()[2] is None


def test_ending_a_test_island_s_session_tells_the_holder(island):
    lost = threading.Event()
    island.lock("x").acquire(lease_ms=5_000, keep_alive=True, on_lost=lost.set)
    island.end_session()
    assert lost.wait(SOON_S)


def test_a_paused_waiter_that_missed_its_lease_asks_again(island):
    lock = island.lock("x")
    token = lock.acquire()

    async def scenario():
        waiting = asyncio.ensure_future(lock.acquire_async(lease_ms=5_000, keep_alive=True))
        await asyncio.to_thread(until, lock.waiters)
        lock.release(token)
        island.advance(5_000)  # while the waiter's loop is blocked
        return await asyncio.wait_for(waiting, SOON_S)

    assert asyncio.run(scenario()) == token + 2


def test_a_limiter_s_error_names_the_method_that_was_called(embedded):
    with pytest.raises(paxos_ray.InvalidArguments, match=r"^acquire: amount"):
        embedded.rate_limiter("x", 1, period_s=1).acquire(-1)
