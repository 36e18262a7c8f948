"""Rate limiters on Ray: a late response, dead and cancelled waiters, and a backup."""

import os
import signal
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
import ray

import paxos_ray
from paxos_ray import Island, RateLimiter, TimedOut, launch
from tests.support.soon import SOON_S, until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]

DAY_S = 86_400


@pytest.fixture(scope="module")
def island(cluster: str) -> Iterator[Island]:
    island = launch(f"rates-{uuid.uuid4().hex[:8]}", session_ms=8_000)
    yield island
    island.shutdown()


@ray.remote(num_cpus=0)
class Caller:
    def pid(self) -> int:
        return os.getpid()

    def call(self, tokens: RateLimiter, amount: int) -> None:
        tokens.acquire(amount, timeout_s=SOON_S)


def test_a_grant_that_is_received_late_delays_the_next_one(island: Island) -> None:
    tokens = island.rate_limiter("late", 1, period_s=DAY_S)
    tokens.acquire()
    slow = Caller.remote()  # type: ignore[attr-defined]
    pid = ray.get(slow.pid.remote())
    call = slow.call.remote(tokens, 1)
    until(tokens.waiters)
    os.kill(pid, signal.SIGSTOP)
    try:
        tokens.resize(1, 1)
        until(lambda: not tokens.waiters())
        with pytest.raises(TimedOut):
            tokens.acquire(timeout_s=1.5)
    finally:
        resumed_at = time.monotonic()
        os.kill(pid, signal.SIGCONT)
    tokens.acquire(timeout_s=SOON_S)
    assert time.monotonic() - resumed_at > 1
    ray.get(call)


def test_a_dead_waiter_uses_no_quota(island: Island) -> None:
    tokens = island.rate_limiter("dead", 10, period_s=DAY_S)
    tokens.acquire(10)
    doomed = Caller.remote()  # type: ignore[attr-defined]
    call = doomed.call.remote(tokens, 10)
    until(tokens.waiters)
    ray.kill(doomed)
    with pytest.raises(ray.exceptions.RayActorError):
        ray.get(call)
    tokens.resize(20, DAY_S)
    tokens.acquire(10, timeout_s=SOON_S)


@ray.remote(num_cpus=0)
def call_api(tokens: RateLimiter) -> None:
    tokens.acquire(timeout_s=SOON_S)


def test_a_cancelled_task_leaves_the_wait_queue(island: Island) -> None:
    tokens = island.rate_limiter("cancelled", 1, period_s=DAY_S)
    tokens.acquire()
    task = call_api.remote(tokens)
    until(tokens.waiters)
    ray.cancel(task)
    with pytest.raises(ray.exceptions.TaskCancelledError):
        ray.get(task)
    until(lambda: tokens.usage() == [("", 1, 0)])


def test_a_restored_island_knows_what_was_used(island: Island, tmp_path: Path) -> None:
    tokens = island.rate_limiter("daily", 10, period_s=DAY_S)
    tokens.acquire(7, key="ann")
    assert tokens.available("ann") == 3
    island.backup(tmp_path / "backup")
    restored = paxos_ray.restore(f"{island.name}-copy", tmp_path / "backup")
    try:
        with pytest.raises(TimedOut) as raised:
            restored.rate_limiter("daily", 10, period_s=DAY_S).acquire(4, key="ann", timeout_s=0)
        assert raised.value.retry_after_s == pytest.approx(DAY_S, abs=600)
    finally:
        restored.shutdown()
