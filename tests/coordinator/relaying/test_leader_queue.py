"""The calls that a relay sends to the leader, and which of them it repeats."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from paxos_ray import Overloaded, TimedOut
from paxos_ray.coordinator.relaying.leader_queue import (
    BYTES_A_ROUND,
    CALL_BYTES,
    CALLS_A_ROUND,
    FULL_S,
    LeaderQueue,
)
from paxos_ray.wire.codec import unseal
from paxos_ray.wire.messages import (
    ANSWER_PENDING,
    DONE,
    EMIGRATE,
    FULL,
    PENDING_ANSWER_TIMEOUT_S,
    READ,
    REFUSED,
    RETRY,
    WAITS,
    WRITE,
    CallResult,
)


def within_a_loop(test: Callable[[LeaderQueue], Awaitable[None]]) -> Callable[[], None]:
    async def run() -> None:
        await test(LeaderQueue())

    def synchronous() -> None:
        asyncio.run(run())

    synchronous.__name__ = test.__name__
    return synchronous


def add(asking: LeaderQueue, kind: str, payload: Any) -> asyncio.Future[Any]:
    future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    asking.add(kind, payload, future)
    return future


def numbers(asking: LeaderQueue, leader: str = "a") -> list[int]:
    sealed = asking.take(leader)
    return [] if sealed is None else [call.number for call in unseal(sealed)]


@within_a_loop
async def test_waiting_calls_are_sent_together_and_in_order(asking: LeaderQueue) -> None:
    futures = [add(asking, WRITE, b"%d" % n) for n in range(CALLS_A_ROUND + 2)]
    assert numbers(asking) == list(range(1, CALLS_A_ROUND + 1))
    assert numbers(asking) == [CALLS_A_ROUND + 1, CALLS_A_ROUND + 2]
    assert numbers(asking) == []
    assert asking.settle([CallResult(2, DONE, b"yes")], "a")
    assert await futures[1] == b"yes"
    assert asking.settled == 1


@within_a_loop
async def test_repeated_calls_come_before_new_ones(asking: LeaderQueue) -> None:
    futures = [add(asking, WRITE, b"") for _ in range(3)]
    assert numbers(asking) == [1, 2, 3]
    asking.settle([CallResult(2, DONE, b"")], "a")
    futures.append(add(asking, WRITE, b""))
    asking.again(age_s=60)
    assert numbers(asking) == [4]
    asking.again()
    assert numbers(asking, "b") == [1, 3, 4]
    asking.settle([CallResult(n, DONE, b"") for n in (1, 3, 4)], "b")
    assert all(future.done() for future in futures)
    assert not asking.calls


@within_a_loop
async def test_calls_that_a_former_leader_refuses_go_to_the_next_one(asking: LeaderQueue) -> None:
    add(asking, WRITE, b"")
    assert numbers(asking, "a") == [1]
    assert not asking.settle([CallResult(1, RETRY, "")], "a")
    asking.again()
    assert numbers(asking, "b") == [1]
    assert asking.settle([CallResult(1, RETRY, "")], "a"), "an old leader's word"
    assert asking.clients_wait


@within_a_loop
async def test_a_refused_call_raises_the_reason(asking: LeaderQueue) -> None:
    future = add(asking, EMIGRATE, "b")
    assert numbers(asking) == [1]
    assert not asking.clients_wait
    asking.settle([CallResult(1, WAITS, "b waits")], "a")
    assert asking.notes() == ["b waits"]
    asking.settle([CallResult(1, REFUSED, "the last")], "a")
    with pytest.raises(ValueError, match="the last"):
        await future


@within_a_loop
async def test_calls_of_clients_time_out_but_changes_of_the_membership_do_not(
    asking: LeaderQueue,
) -> None:
    given, wish = add(asking, READ, b""), add(asking, EMIGRATE, "b")
    numbers(asking)
    waiting = add(asking, WRITE, b"")
    asking.expire(age_s=60)
    assert not given.done()
    asking.expire(age_s=-1)
    for future in (given, waiting):
        with pytest.raises(TimedOut):
            await future
    assert not wish.done()
    asking.again()
    assert numbers(asking, "b") == [2]


@within_a_loop
async def test_a_read_that_the_leader_is_answering_has_a_longer_timeout(
    asking: LeaderQueue,
) -> None:
    made, lost = add(asking, READ, b""), add(asking, READ, b"")
    numbers(asking)
    asking.settle([CallResult(1, WAITS, ANSWER_PENDING)], "a")
    asking.expire(age_s=-1)
    assert lost.done() and not made.done()
    asking.expire(age_s=-1 - PENDING_ANSWER_TIMEOUT_S)
    with pytest.raises(TimedOut):
        await made


@within_a_loop
async def test_cancelled_calls_are_not_sent(asking: LeaderQueue) -> None:
    add(asking, WRITE, b"").cancel()
    add(asking, WRITE, b"")
    assert numbers(asking) == [2]


@within_a_loop
async def test_a_leader_gets_no_more_entries_than_it_writes_at_once(asking: LeaderQueue) -> None:
    add(asking, WRITE, b"x" * (BYTES_A_ROUND - CALL_BYTES - 1))
    add(asking, WRITE, b"x" * BYTES_A_ROUND * 2)
    add(asking, WRITE, b"x")
    add(asking, READ, b"x")
    assert numbers(asking) == [1, 2, 4], "the limit is exceeded by one, and for reads there is none"
    assert numbers(asking) == [3]


@within_a_loop
async def test_a_leader_with_a_full_log_gets_one_entry_at_a_time(asking: LeaderQueue) -> None:
    for kind in (WRITE, WRITE, READ, WRITE):
        add(asking, kind, b"")
    assert numbers(asking) == [1, 2, 3, 4]
    assert asking.settle([CallResult(1, FULL, "full"), CallResult(2, FULL, "full")], "a")
    assert asking.settle([CallResult(4, FULL, "full")], "a")
    assert asking.full
    assert asking.notes() == ["full"]
    assert not asking.waits
    embark = add(asking, EMIGRATE, "b")
    assert numbers(asking) == [5], "what is no entry does not wait"
    asking._full_until -= FULL_S
    assert numbers(asking) == [1]
    assert numbers(asking) == [2]
    asking.settle([CallResult(1, DONE, b""), CallResult(2, FULL, "full")], "a")
    asking._full_until -= FULL_S
    assert numbers(asking) == [2]
    asking.settle([CallResult(2, DONE, b"")], "a")
    assert not asking.full
    assert numbers(asking) == [4]
    assert not embark.done()


@within_a_loop
async def test_clients_are_refused_at_the_limit_and_taken_when_there_is_room(
    asking: LeaderQueue,
) -> None:
    asking = LeaderQueue(limit=2 * CALL_BYTES + 101)
    futures = [add(asking, WRITE, b"x" * 50) for _ in range(2)]
    futures.append(add(asking, READ, b"x" * 10_000))
    with pytest.raises(Overloaded, match="bytes wait"):
        add(asking, WRITE, b"")
    assert (asking.calls, asking.refused) == (3, 1)
    wish = add(asking, EMIGRATE, "b")
    assert numbers(asking) == [1, 2, 3, 4]
    asking.settle([CallResult(3, DONE, b"")], "a")
    futures[0].cancel()
    asking.expire(age_s=60)
    assert asking.weight == CALL_BYTES + 50
    add(asking, WRITE, b"")
    assert not wish.done()


@within_a_loop
async def test_a_call_that_waits_at_the_leader_is_not_sent_to_it_again(asking: LeaderQueue) -> None:
    """Otherwise a request that waits for hours would be queued again every few seconds."""
    add(asking, EMIGRATE, "b")
    add(asking, EMIGRATE, "c")
    assert numbers(asking) == [1, 2]
    asking.settle([CallResult(1, WAITS, "b waits")], "a")
    asking.again(age_s=1e-9)
    assert numbers(asking) == [2], "of the other nothing was heard"
    asking.again()
    assert numbers(asking, "d") == [1, 2], "there is another leader"
    asking.again(age_s=1e-9)
    assert numbers(asking, "d") == [1, 2], "which has said nothing yet"
