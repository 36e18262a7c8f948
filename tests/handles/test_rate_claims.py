"""A rate limiter's caller that is alive but late, because of its event loop or a full backlog."""

import asyncio
import threading
import time
from contextlib import contextmanager

import pytest

from paxos_ray import TimedOut, embed
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.response import Response
from paxos_ray.handles import acquisition, rate_claims
from tests.support.late_caller import stopped_client, suspended
from tests.support.soon import SOON_S, until, until_async

HOUR_S = 3_600


@pytest.fixture
def island(tmp_path):
    island = embed("claims", storage=tmp_path, storage_sync=False)
    yield island
    island.shutdown()


@pytest.fixture
def short_claims(monkeypatch):
    monkeypatch.setattr(acquisition, "CLAIM_MS", 150)


def machine_of(island):
    replica = island._client.link._server.citizen.state.applied_log.replica
    return replica._objects._machines["x"]


@contextmanager
def full_backlog(client):
    weight = client.flow_control.limit
    client.flow_control.force(weight)
    try:
        yield
    finally:
        client.flow_control.leave(weight, 1)


def compute(seconds):
    time.sleep(seconds)


def test_a_full_backlog_cannot_delay_a_grant_that_was_claimed(island):
    limiter = island.rate_limiter("x", 1, period_s=HOUR_S)

    async def scenario():
        acquiring = await suspended(limiter.acquire_async())
        with full_backlog(limiter.client):
            await asyncio.wait_for(acquiring, SOON_S)

    asyncio.run(scenario())
    until(lambda: limiter.state(1)[0] == "gone")
    assert limiter.usage() == [("", 1, 0)]


def test_a_waiter_is_served_while_the_backlog_is_full(island):
    limiter = island.rate_limiter("x", 1, period_s=0.3)

    async def scenario():
        began = time.monotonic()
        await limiter.acquire_async()
        acquiring = await suspended(limiter.acquire_async())
        with full_backlog(limiter.client):
            await asyncio.wait_for(acquiring, SOON_S)
        assert time.monotonic() - began > 0.3

    asyncio.run(scenario())


def test_coroutines_that_compute_use_one_grant_each(island, short_claims):
    limiter = island.rate_limiter("x", 20, period_s=HOUR_S)

    async def work():
        await limiter.acquire_async()
        compute(0.025)

    async def scenario():
        await asyncio.wait_for(asyncio.gather(*(work() for _ in range(20))), SOON_S)

    asyncio.run(scenario())
    assert limiter.usage() == [("", 20, 0)]


def test_a_burst_s_later_claims_need_fewer_renewals(island):
    limiter = island.rate_limiter("x", 100, period_s=HOUR_S)
    claims = machine_of(island)._claims

    async def scenario():
        with stopped_client():
            burst = [asyncio.ensure_future(limiter.acquire_async()) for _ in range(50)]
            await asyncio.sleep(0)
        until(lambda: len(rate_claims._unreceived) >= 50)
        acquiring = limiter.acquire_async()
        with stopped_client():
            acquiring.send(None)  # sends the request, without letting the others resume
        claim_ms = until(lambda: claims._terms.get(51)).claim_ms
        acquiring.close()
        await asyncio.gather(*burst)
        assert claim_ms >= acquisition.CLAIM_MS + 500

    asyncio.run(scenario())


def test_a_late_caller_s_period_begins_when_it_receives_the_grant(island, short_claims):
    limiter = island.rate_limiter("x", 1, period_s=0.3)

    async def scenario():
        acquiring = await suspended(limiter.acquire_async())
        compute(0.6)
        resumed_at = time.monotonic()
        await acquiring
        await limiter.acquire_async()
        assert time.monotonic() - resumed_at > 0.3

    asyncio.run(scenario())


def test_a_waiter_whose_loop_is_blocked_keeps_its_place(island):
    limiter = island.rate_limiter("x", 1, period_s=HOUR_S)
    limiter.acquire()

    async def scenario():
        acquiring = await suspended(limiter.acquire_async())
        ((ticket, *_),) = await until_async(limiter.waiters)
        limiter.resize(2, HOUR_S)
        offers = machine_of(island)._offers
        until(lambda: not offers)  # blocks the waiter's loop until the offer is claimed or lapses
        assert limiter.state(ticket)[0] == "granted"
        await acquiring

    asyncio.run(scenario())
    assert limiter.usage() == [("", 2, 0)]


def test_a_grant_that_the_client_discards_is_refunded(island, short_claims):
    limiter = island.rate_limiter("x", 1, period_s=HOUR_S)
    machine = machine_of(island)

    async def scenario():
        acquiring = await suspended(limiter.acquire_async())
        until(limiter.usage)
        with stopped_client():
            until(lambda: not machine._requests)
        return await asyncio.wait_for(acquiring, SOON_S)

    grant = asyncio.run(scenario())
    assert grant._receipt[0] > 1, "the first grant's period had already begun"
    assert limiter.usage() == [("", 1, 0)]


def test_a_waiter_whose_process_was_stopped_is_passed_over_and_asks_again(island, short_claims):
    limiter = island.rate_limiter("x", 1, period_s=HOUR_S)
    machine, resumed = machine_of(island), threading.Event()
    limiter.acquire()
    until(lambda: not machine._requests)

    def stop(*_):
        until(lambda: not machine._requests)
        resumed.set()

    async def scenario():
        acquiring = await suspended(limiter.acquire_async())
        ((ticket, *_),) = await until_async(limiter.waiters)
        resized = Response()
        resized.when_done(stop)  # in the client's loop, before it can claim the offer
        resize = "x", "rate_limiter.resize", (2, HOUR_S)
        shared_loop().call_soon_threadsafe(limiter.client.submit, resize, resized, False)
        assert resumed.wait(SOON_S)
        assert (await asyncio.wait_for(acquiring, SOON_S))._receipt[0] > ticket

    asyncio.run(scenario())
    assert limiter.usage() == [("", 2, 0)]


def test_a_late_caller_with_a_timeout_still_receives_its_grant(island, monkeypatch):
    monkeypatch.setattr("paxos_ray.client.live_iterator.ANSWER_S", 0.1)
    limiter = island.rate_limiter("x", 1, period_s=HOUR_S)

    async def scenario():
        acquiring = await suspended(limiter.acquire_async(timeout_s=0.1))
        until(limiter.usage)
        compute(0.25)
        await acquiring

    asyncio.run(scenario())
    assert limiter.usage() == [("", 1, 0)]


def test_a_caller_that_is_cancelled_after_its_claim_uses_no_quota(island):
    limiter = island.rate_limiter("x", 1, period_s=HOUR_S)

    async def scenario():
        acquiring = await suspended(limiter.acquire_async())
        until(limiter.usage)
        acquiring.cancel()
        with pytest.raises(asyncio.CancelledError):
            await acquiring

    asyncio.run(scenario())
    until(lambda: limiter.usage() == [])


def test_a_grant_is_returned_once_if_its_callers_event_loop_was_closed(island, short_claims):
    limiter, loop = island.rate_limiter("x", 1, period_s=HOUR_S), asyncio.new_event_loop()
    work = limiter.acquire_async()
    loop.create_task(work)._log_destroy_pending = False
    loop.call_soon(loop.stop)
    with stopped_client():
        loop.run_forever()
    loop.close()
    limiter.acquire(timeout_s=SOON_S)
    work.close()  # as the garbage collector would
    with pytest.raises(TimedOut):
        limiter.acquire(timeout_s=0.5)
