"""Rate limiters as programs use them."""

import asyncio
import pickle
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from types import MappingProxyType
from typing import Any
from uuid import UUID

import numpy as np
import pytest

import paxos_ray
from paxos_ray import ConfiguredOtherwise, InvalidArguments, Rate, RateLimiter, TimedOut, testing
from tests.support.late_caller import suspended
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
        (lambda: tokens.acquire(0.5), "amount must be a whole number of at least 0, not 0.5"),
        (lambda: tokens.acquire({"a": None}), r"amount\['a'\] must be a whole .* not None"),
        (lambda: tokens.resize({"a": Rate("5", 1)}), "rate of 'a' must be a whole .* not '5'"),
        (lambda: tokens.acquire(key=7.0), "key must be a string, an integer"),
        (lambda: tokens.acquire({"tokens": 1}), "has no quota 'tokens': pass an amount such as 1"),
        (lambda: tokens.pause("30"), "from 0 to 366 days, not '30'"),
        (lambda: tokens.resize(5), "a rate needs period_s"),
        (lambda: tokens.resize(5, 0.0001), "from 1 ms to 366 days, not 0.0001"),
        (lambda: tokens.resize(5, timedelta(days=400)), "to 366 days, not 34560000"),
        (lambda: island.rate_limiter("new", {"a": Rate(1, 0.0)}), "period of 'a' must be .* 0.0"),
        (lambda: island.rate_limiter("new", {"a": 5}), r"'a' must be a Rate.*, not 5"),
        (lambda: island.rate_limiter("new", {"a": Rate(5, 1)}, period_s=1), "without period_s"),
        (lambda: island.rate_limiter("new").pause(1), "has no rate"),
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


def test_a_grant_that_arrives_after_its_session_ended_is_refunded(island: Any, tokens: Any) -> None:
    other = island.another_client()

    async def main() -> None:
        task = await suspended(other.rate_limiter("llm").acquire_async(10))
        until(tokens.usage)
        other.end_session()
        with pytest.raises(paxos_ray.OutcomeUnknown):  # the client learns of it
            other.counter("calls").increment()
        grant = await asyncio.wait_for(task, SOON_S)
        assert grant._receipt[0] == 2

    asyncio.run(main())
    assert tokens.usage() == [("", 10, 0)]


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


def test_several_quotas_are_granted_together_and_settled(island: Any, threads: Any) -> None:
    quotas = {"requests": Rate(2, timedelta(seconds=1)), "tokens": Rate(100, period_s=60)}
    llm = island.rate_limiter("llm", MappingProxyType(quotas))
    assert llm.limit() == {"requests": Rate(2, 1), "tokens": Rate(100, 60)}
    with pytest.raises(ConfiguredOtherwise, match="2 requests per 1 s and 100 tokens per 60 s"):
        island.rate_limiter("llm", Rate(100, 60))
    with pytest.raises(InvalidArguments, match=r"such as \{'requests': 1, 'tokens': 1\}"):
        llm.acquire()

    first = llm.acquire(MappingProxyType({"requests": 1, "tokens": 80}))
    wait = threads.submit(llm.acquire, {"requests": 1, "tokens": 60}, timeout_s=SOON_S)
    until(llm.waiters)
    with pytest.raises(InvalidArguments, match="has no quota 'token'"):
        first.settle({"token": 30})
    first.settle({"tokens": 30})
    asyncio.run(wait.result(SOON_S).settle_async({"tokens": 10}))
    assert llm.available() == {"requests": 0, "tokens": 60}


def test_a_grant_that_waited_for_a_period_is_refunded(
    island: Any, tokens: Any, threads: Any
) -> None:
    tokens.acquire(10)
    wait = threads.submit(tokens.acquire, 8, timeout_s=SOON_S)
    until(tokens.waiters)
    island.advance(PERIOD_MS)
    grant = wait.result(SOON_S)
    assert repr(grant) == f"RateGrant(8 from {tokens!r})"
    for copy in (pickle.loads(pickle.dumps(grant)), grant):
        copy.settle(3)
        assert tokens.available() == 7


def test_a_pause_delays_everything_but_a_request_for_nothing(island: Any, tokens: Any) -> None:
    tokens.pause(timedelta(seconds=30))
    tokens.acquire(0, timeout_s=0)
    for timeout_s in (0, 0.05):
        with pytest.raises(TimedOut, match=r"retry in 30\.001 s"):
            tokens.acquire(key=UUID(int=7), timeout_s=timeout_s)
    island.advance(30_001)
    tokens.pause(30, key=7)
    tokens.acquire(4, key="7", timeout_s=0)
    assert [tokens.available(key) for key in (7, "7", UUID(int=7))] == [0, 6, 10]
    assert [key for key, _ in tokens.pauses()] == [7]


class Chat:
    @staticmethod
    def complete(tokens: RateLimiter, earlier: paxos_ray.RateGrant) -> None:
        earlier.settle(2)
        tokens.acquire(3).settle(1)
        if tokens.available() > 5:
            raise ConnectionError

    @paxos_ray.workflow
    async def reply(self, tokens: RateLimiter) -> None:
        grant = await paxos_ray.step(tokens.acquire, 1)
        await paxos_ray.step.options(attempts=5, pause_s=0)(Chat.complete, tokens, grant)
        await paxos_ray.step(grant.settle, 9)


def test_each_attempt_of_a_step_settles_its_own_grant(island: Any, tokens: Any) -> None:
    island.actors("chats", Chat)[1].reply.start(tokens).result(SOON_S)
    assert tokens.available() == 10 - 2 - 3 * 1


def test_ordinary_values_in_other_spellings(island: Any) -> None:
    class Id(UUID):
        pass

    llm = island.rate_limiter("llm", {"tokens": Rate(9e4, 60)})
    llm.acquire({"tokens": np.ceil(5.2)}, key=Id(int=7)).settle({"tokens": 4.0})
    llm.pause(-0.2, key=Id(int=7))  # the API's reset time has just passed
    assert llm.available(Id(int=7)) == {"tokens": 89_996}


def test_settling_after_retirement_does_nothing(island: Any, tokens: Any) -> None:
    grant = tokens.acquire()
    island.retire("llm")
    grant.settle(5)
    assert island.objects() == {}


class Reserver:
    def reserve(self, tokens: RateLimiter) -> None:
        self.grant = tokens.acquire(8)

    def finish(self) -> None:
        self.grant.settle(3)


def test_an_actor_can_store_a_grant(island: Any, tokens: Any) -> None:
    reservers = island.actors("reservers", Reserver)
    reservers[1].reserve(tokens)
    island.kill_hosts()
    assert repr(reservers.inspect(1).attributes["grant"]).startswith("RateLimiter._load_grant(")
    reservers[1].finish()
    assert tokens.available() == 7
