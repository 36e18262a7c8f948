"""A gateway's client that dies does not block others for the hour that its session stays open."""

import signal

import pytest

from paxos_ray import TimedOut
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

LEASE_S = 5

REQUESTS = 500
"""So many that `SOON_S` is too short to let their offers lapse one by one."""


def start_client(served, source):
    """Run a program, and return it with a function that tells whether its session is open."""
    process = served.run(f"""
        import asyncio
        island = paxos_ray.attach("shop", **PLACE)
        island.lock(f"session of {{os.getpid()}}").acquire()
        {source}
    """)
    return process, served.attach().lock(f"session of {process.pid}").holder


def test_a_kept_lease_lasts_as_long_as_its_holder(served):
    holder, has_session = start_client(
        served,
        f"""
        island.lock("till").acquire(lease_ms={1_000 * LEASE_S}, keep_alive=True)
        note("holding")
        time.sleep(3_600)
        """,
    )
    served.await_note("holding")
    lock = served.attach().lock("till")
    with pytest.raises(TimedOut):
        lock.acquire(timeout_s=3 * LEASE_S)
    holder.kill()
    lock.acquire(timeout_s=SOON_S)
    assert has_session()


def terminate_waiter(served, handle, wait):
    """Send SIGTERM to a client that is waiting in many calls of the expression `wait`."""
    waiter, has_session = start_client(
        served,
        f"""
        async def main():
            await asyncio.gather(*({wait} for _ in range({REQUESTS})))
        asyncio.run(main())
        """,
    )
    until(lambda: len(handle.waiters()) == REQUESTS, lambda: served.output)
    waiter.terminate()
    assert waiter.wait(SOON_S) == -signal.SIGTERM
    return has_session


def test_a_limiter_serves_those_behind_a_dead_waiter(served):
    limiter = served.attach().rate_limiter("api", 5, period_s=3_600)
    limiter.acquire(5)
    has_session = terminate_waiter(served, limiter, 'island.rate_limiter("api").acquire_async()')
    limiter.resize(5, 1)
    for _ in range(10):
        limiter.acquire(timeout_s=SOON_S)
    assert has_session()


def test_a_limiter_serves_those_behind_a_client_that_died_before_its_report(served):
    limiter = served.attach().rate_limiter("claimed", 5, period_s=1)
    claimant, has_session = start_client(
        served,
        """
        import os, signal
        from paxos_ray.handles.rate_claims import Claim
        Claim._report = lambda *_: os.kill(os.getpid(), signal.SIGKILL)
        island.rate_limiter("claimed").acquire(5)
        """,
    )
    assert claimant.wait(SOON_S) == -signal.SIGKILL
    limiter.acquire(timeout_s=SOON_S)
    assert has_session()


def test_a_queue_serves_those_behind_a_dead_waiter(served):
    queue = served.attach().queue("jobs")
    has_session = terminate_waiter(served, queue, 'island.queue("jobs").take_async()')
    queue.put("job")
    job = queue.take(timeout_s=SOON_S)
    assert (job.value, job.attempts) == ("job", 1)
    assert has_session()
