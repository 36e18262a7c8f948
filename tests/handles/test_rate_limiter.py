"""Rate limiters as programs use them."""

from __future__ import annotations

import asyncio
import pickle
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest

import paxos_ray
from paxos_ray import ConfiguredOtherwise, InvalidArguments, RateLimiter, TimedOut, testing
from paxos_ray.client import feature_level
from paxos_ray.client.client import Client
from paxos_ray.core.position import Position
from paxos_ray.transport import object_refs
from tests.handles.scripted_island import Island
from tests.support.soon import SOON_S, until, until_async

PERIOD_MS = 60_001


@pytest.fixture
def island() -> Iterator[testing.LocalIsland]:
    with testing.island() as island:
        yield island


@pytest.fixture
def tokens(island: testing.LocalIsland) -> RateLimiter:
    return island.rate_limiter("llm", 10, period_s=60)


@pytest.fixture
def threads(island: testing.LocalIsland) -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor() as pool:
        yield pool


def test_a_timeout_says_when_to_retry(island: Any, tokens: RateLimiter) -> None:
    tokens.acquire(10)
    island.advance(20_000)
    for timeout_s in (0, 0.05):
        with pytest.raises(TimedOut, match=r"retry in 40\.001 s") as raised:
            tokens.acquire(timeout_s=timeout_s)
        assert pickle.loads(pickle.dumps(raised.value)).retry_after_s == 40.001
    assert tokens.usage() == [("", 10, 0)]
    island.advance(timedelta(seconds=40.001))
    tokens.acquire(10, timeout_s=0)


def test_the_quota_refills_whenever_a_test_advances(island: Any, tokens: RateLimiter) -> None:
    for _ in range(200):
        tokens.acquire(10, timeout_s=0)
        island.advance(PERIOD_MS)


def test_waiters_are_served_in_order(island: Any, tokens: RateLimiter, threads: Any) -> None:
    tokens.acquire(10)
    waits = []
    for amount in (8, 3, 1):
        waits.append(threads.submit(tokens.acquire, amount, timeout_s=SOON_S))
        until(lambda: len(tokens.waiters()) == len(waits))
    tokens.acquire(10, key="ann", timeout_s=0)
    island.advance(PERIOD_MS)
    waits[0].result(SOON_S)
    assert [amount for _, _, amount, _ in tokens.waiters()] == [3, 1]
    island.advance(PERIOD_MS)
    for wait in waits:
        wait.result(SOON_S)
    assert tokens.usage() == [("", 4, 0)]


def test_the_rate_is_configured_like_a_semaphores_permits(island: Any, tokens: Any) -> None:
    assert island.rate_limiter("llm", 10, period_s=timedelta(minutes=1)).limit() == (10, 60)
    with pytest.raises(ConfiguredOtherwise, match=r"10 per 60 s, not 10 per 1 s: .*call resize"):
        island.rate_limiter("llm", 10, period_s=1)
    assert tokens.resize(20, period_s=timedelta(days=1)) == (10, 60)
    assert island.rate_limiter("llm").limit() == (20, 86_400)


def test_bad_input_changes_nothing(island: Any, tokens: Any) -> None:
    for call, message in (
        (lambda: tokens.acquire(11), "11 exceeds the rate of 10 per 60 s"),
        (lambda: tokens.acquire(0.5), "amount must be a positive integer"),
        (lambda: tokens.acquire(key=7), "key must be text"),
        (lambda: island.rate_limiter("new").acquire(), "has no rate"),
        (lambda: island.rate_limiter("new", 5), "rate and period_s go together"),
        (lambda: island.rate_limiter("new", period_s=1), "rate and period_s go together"),
        (lambda: island.rate_limiter("new", 5, period_s=0), "from 1 ms to 366 days"),
    ):
        with pytest.raises(InvalidArguments, match=message):
            call()
    assert island.objects() == {"llm": "rate_limiter"}
    assert tokens.usage() == []


@pytest.mark.parametrize("message", ["exceeds the rate", "has no rate"])
def test_a_waiter_fails_once_it_can_never_be_served(
    island: Any, tokens: RateLimiter, threads: Any, message: str
) -> None:
    tokens.acquire(10)
    wait = threads.submit(tokens.acquire, 8, timeout_s=SOON_S)
    until(tokens.waiters)
    if message == "has no rate":
        island.retire("llm")
    else:
        tokens.resize(5, 60)
    with pytest.raises(InvalidArguments, match=message):
        wait.result(SOON_S)


@pytest.mark.parametrize("is_offered", [False, True])
def test_a_cancelled_task_uses_no_quota(island: Any, tokens: Any, is_offered: bool) -> None:
    async def main() -> None:
        await tokens.acquire_async(10)
        task = asyncio.create_task(tokens.acquire_async(4))
        await until_async(tokens.waiters)
        if is_offered:
            island.advance(PERIOD_MS)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(main())
    until(lambda: tokens.usage() == ([] if is_offered else [("", 10, 0)]))


def test_ctrl_c_leaves_the_wait_queue(tokens: RateLimiter, threads: Any) -> None:
    interrupted = threading.Event()

    def raise_once(*_: object) -> None:
        if not interrupted.is_set():
            interrupted.set()
            raise KeyboardInterrupt

    def interrupt() -> None:
        until(tokens.waiters)
        # Python does not wake for a signal that arrives just before a thread blocks.
        while not interrupted.wait(0.05):
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)

    tokens.acquire(10)
    handler = signal.signal(signal.SIGINT, raise_once)
    try:
        interrupting = threads.submit(interrupt)
        with pytest.raises(KeyboardInterrupt):
            tokens.acquire(timeout_s=SOON_S)
        interrupting.result()
    finally:
        interrupted.set()
        signal.signal(signal.SIGINT, handler)
    until(lambda: tokens.usage() == [("", 10, 0)])


def test_a_waiter_whose_session_ends_asks_again(island: Any, tokens: Any, threads: Any) -> None:
    tokens.acquire(10)
    other = island.another_client()
    wait = threads.submit(other.rate_limiter("llm").acquire, 4, timeout_s=SOON_S)
    before = until(tokens.waiters)
    other.end_session()
    until(lambda: tokens.waiters() not in ([], before))
    island.advance(PERIOD_MS)
    wait.result(SOON_S)
    assert tokens.available() == 6


def test_a_grant_that_arrives_after_its_session_ended_is_not_used() -> None:
    class Slow(Island):
        link = SimpleNamespace(references=object_refs, has_real_time=True)

        def write(self, operation: Any, *arguments: Any) -> Any:
            # Only the first response takes longer than the session's lifetime.
            lifetime_s = SOON_S if self.called else 0.0
            self.session = SimpleNamespace(name=Position(1, 0), lifetime_s=lifetime_s)
            return super().write(operation, *arguments)

    island: Any = Slow(
        ("await_offer", (True, 1, None)),
        ("claim", "gone"),
        ("await_offer", (True, 2, None)),
        ("report", None),  # never answered
    )
    RateLimiter(island, "x").acquire()
    assert island.called[-1] == ("report", (2,))


def test_a_first_call_outlasts_a_slow_failover(tokens: Any, monkeypatch: Any) -> None:
    """A new process must first learn the island's level, and that check has its own timeout."""
    locate = Client.locate
    attempts: list[Client] = []

    def locate_late(self: Client, *callbacks: Any) -> None:
        attempts.append(self)
        if len(attempts) > 2:
            locate(self, *callbacks)

    monkeypatch.setattr(feature_level, "ANSWER_TIMEOUT_S", 0.05)
    monkeypatch.setattr(Client, "locate", locate_late)
    monkeypatch.setattr(tokens.client, "level", 1)
    tokens.acquire(4, timeout_s=SOON_S)
    assert len(attempts) > 2 and tokens.available() == 6


class Translator:
    def word(self) -> int:
        tokens = paxos_ray.context().island.rate_limiter("llm")
        tokens.acquire(1)
        return tokens.available()

    @paxos_ray.workflow
    async def page(self, tokens: RateLimiter) -> None:
        await paxos_ray.step(tokens.acquire, 4)
        await paxos_ray.step(tokens.acquire_async, 5)
        await paxos_ray.step(tokens.acquire, 6)


def test_methods_and_steps_share_the_quota(island: Any, tokens: Any, caplog: Any) -> None:
    translators = island.actors("translators", Translator)
    assert translators[1].word() == 9
    run = translators[1].page.start(tokens)
    until(tokens.waiters)
    island.advance(PERIOD_MS, hanging=tokens.acquire)
    run.result(SOON_S)
    assert tokens.available() == 4
    assert not caplog.records, "a step holds nothing when it returns"
