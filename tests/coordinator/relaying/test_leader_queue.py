"""The calls that a relay sends to the leader, and which of them it repeats."""

from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray import Overloaded, Position, TimedOut
from paxos_ray.coordinator.relaying.leader_queue import (
    BYTES_PER_ROUND,
    CALL_BYTES,
    CALLS_PER_ROUND,
    FULL_RETRY_DELAY_S,
    LeaderQueue,
)
from paxos_ray.machines.errors import Malformed
from paxos_ray.machines.operations import encode_batch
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
from tests.coordinator.relaying.queued_calls import add, within_a_loop


def numbers(queue: LeaderQueue, leader: str = "a") -> list[int]:
    sealed = queue.take(leader)
    return [] if sealed is None else [call.number for call in unseal(sealed)]


@within_a_loop
async def test_waiting_calls_are_sent_together_and_in_order(queue: LeaderQueue) -> None:
    futures = [add(queue, WRITE, b"%d" % n) for n in range(CALLS_PER_ROUND + 2)]
    assert numbers(queue) == list(range(1, CALLS_PER_ROUND + 1))
    assert numbers(queue) == [CALLS_PER_ROUND + 1, CALLS_PER_ROUND + 2]
    assert numbers(queue) == []
    assert queue.take_results([CallResult(2, DONE, b"yes")], "a")
    assert await futures[1] == b"yes"
    assert queue.settled == 1


@within_a_loop
async def test_repeated_calls_come_before_new_ones(queue: LeaderQueue) -> None:
    futures = [add(queue, WRITE, b"") for _ in range(3)]
    assert numbers(queue) == [1, 2, 3]
    queue.take_results([CallResult(2, DONE, b"")], "a")
    futures.append(add(queue, WRITE, b""))
    queue.resend(age_s=60)
    assert numbers(queue) == [4]
    queue.resend()
    assert numbers(queue, "b") == [1, 3, 4]
    queue.take_results([CallResult(n, DONE, b"") for n in (1, 3, 4)], "b")
    assert all(future.done() for future in futures)
    assert not queue.calls


@within_a_loop
async def test_calls_that_a_former_leader_rejects_go_to_the_next_one(queue: LeaderQueue) -> None:
    add(queue, WRITE, b"")
    assert numbers(queue, "a") == [1]
    assert not queue.take_results([CallResult(1, RETRY, "")], "a")
    queue.resend()
    assert numbers(queue, "b") == [1]
    assert queue.take_results([CallResult(1, RETRY, "")], "a"), (
        "that is the answer of a former leader"
    )
    assert queue.clients_wait


@within_a_loop
async def test_a_rejected_call_raises_the_reason(queue: LeaderQueue) -> None:
    future = add(queue, EMIGRATE, "b")
    assert numbers(queue) == [1]
    assert not queue.clients_wait
    queue.take_results([CallResult(1, WAITS, "b waits")], "a")
    assert queue.notes() == ["b waits"]
    queue.take_results([CallResult(1, REFUSED, "the last")], "a")
    with pytest.raises(ValueError, match="the last"):
        await future


@within_a_loop
async def test_calls_of_clients_time_out_but_changes_of_the_membership_do_not(
    queue: LeaderQueue,
) -> None:
    given, removal = add(queue, READ, b""), add(queue, EMIGRATE, "b")
    numbers(queue)
    waiting = add(queue, WRITE, b"")
    queue.expire(age_s=60)
    assert not given.done()
    queue.expire(age_s=-1)
    for future in (given, waiting):
        with pytest.raises(TimedOut):
            await future
    assert not removal.done()
    queue.resend()
    assert numbers(queue, "b") == [2]


@within_a_loop
async def test_a_read_that_the_leader_is_serving_has_a_longer_timeout(
    queue: LeaderQueue,
) -> None:
    made, lost = add(queue, READ, b""), add(queue, READ, b"")
    numbers(queue)
    queue.take_results([CallResult(1, WAITS, ANSWER_PENDING)], "a")
    queue.expire(age_s=-1)
    assert lost.done() and not made.done()
    queue.expire(age_s=-1 - PENDING_ANSWER_TIMEOUT_S)
    with pytest.raises(TimedOut):
        await made


@within_a_loop
async def test_cancelled_calls_are_not_sent(queue: LeaderQueue) -> None:
    add(queue, WRITE, b"").cancel()
    add(queue, WRITE, b"")
    assert numbers(queue) == [2]


@within_a_loop
async def test_a_leader_gets_no_more_entries_than_it_writes_in_one_batch(
    queue: LeaderQueue,
) -> None:
    add(queue, WRITE, b"x" * (BYTES_PER_ROUND - CALL_BYTES - 1))
    add(queue, WRITE, b"x" * BYTES_PER_ROUND * 2)
    add(queue, WRITE, b"x")
    add(queue, READ, b"x")
    assert numbers(queue) == [1, 2, 4], "the limit is exceeded by one, and for reads there is none"
    assert numbers(queue) == [3]


@within_a_loop
async def test_a_leader_with_a_full_log_gets_one_entry_at_a_time(queue: LeaderQueue) -> None:
    for kind in (WRITE, WRITE, READ, WRITE):
        add(queue, kind, b"")
    assert numbers(queue) == [1, 2, 3, 4]
    assert queue.take_results([CallResult(1, FULL, "full"), CallResult(2, FULL, "full")], "a")
    assert queue.take_results([CallResult(4, FULL, "full")], "a")
    assert queue.full
    assert queue.notes() == ["full"]
    assert not queue.waits
    removal = add(queue, EMIGRATE, "b")
    assert numbers(queue) == [5], "a call that is no write does not wait"
    queue._full_until -= FULL_RETRY_DELAY_S
    assert numbers(queue) == [1]
    assert numbers(queue) == [2]
    queue.take_results([CallResult(1, DONE, b""), CallResult(2, FULL, "full")], "a")
    queue._full_until -= FULL_RETRY_DELAY_S
    assert numbers(queue) == [2]
    queue.take_results([CallResult(2, DONE, b"")], "a")
    assert not queue.full
    assert numbers(queue) == [4]
    assert not removal.done()


@within_a_loop
async def test_clients_are_rejected_at_the_limit_and_admitted_when_there_is_space(
    queue: LeaderQueue,
) -> None:
    queue = LeaderQueue(limit=2 * CALL_BYTES + 101)
    futures = [add(queue, WRITE, b"x" * 50) for _ in range(2)]
    futures.append(add(queue, READ, b"x" * 10_000))
    with pytest.raises(Overloaded, match="queue is full"):
        add(queue, WRITE, b"")
    assert (queue.calls, queue.refused) == (3, 1)
    removal = add(queue, EMIGRATE, "b")
    assert numbers(queue) == [1, 2, 3, 4]
    queue.take_results([CallResult(3, DONE, b"")], "a")
    futures[0].cancel()
    queue.expire(age_s=60)
    assert queue.weight == CALL_BYTES + 50
    add(queue, WRITE, b"")
    assert not removal.done()


@within_a_loop
async def test_a_call_that_waits_at_the_leader_is_not_sent_to_it_again(queue: LeaderQueue) -> None:
    """Otherwise a request that waits for hours would be queued again every few seconds."""
    add(queue, EMIGRATE, "b")
    add(queue, EMIGRATE, "c")
    assert numbers(queue) == [1, 2]
    queue.take_results([CallResult(1, WAITS, "b waits")], "a")
    queue.resend(age_s=1e-9)
    assert numbers(queue) == [2], "the leader has said nothing of the other call"
    queue.resend()
    assert numbers(queue, "d") == [1, 2], "there is another leader"
    queue.resend(age_s=1e-9)
    assert numbers(queue, "d") == [1, 2], "which has said nothing yet"


@within_a_loop
async def test_a_stall_lasts_until_a_write_completes_or_none_is_waiting(queue: LeaderQueue) -> None:
    now = 0.0
    clock: Any = SimpleNamespace(time=lambda: now)
    queue._loop = clock
    first = add(queue, WRITE, b"a")
    now = 11.0
    queue.expire(10.0)
    add(queue, WRITE, b"a")
    last = add(queue, WRITE, b"b")
    now = 20.0
    assert first.exception() and queue.stalled_s == 20.0, "the client has repeated it"
    queue.take("a")
    queue.take_results([CallResult(2, DONE, b"")], "a")
    now = 22.0
    assert queue.stalled_s == 2.0
    queue.expire(10.0)
    now = 40.0
    assert last.exception() and queue.stalled_s == 0.0, "the client has left"


@within_a_loop
async def test_a_rejected_read_has_an_error_that_reaches_the_client(queue: LeaderQueue) -> None:
    read = add(queue, READ, b"a")
    queue.take("a")
    queue.take_results([CallResult(1, REFUSED, "why")], "a")
    assert isinstance(read.exception(), Malformed)


@within_a_loop
async def test_only_cheap_writes_on_a_fast_network_make_a_round_larger(queue: LeaderQueue) -> None:
    def taken(queue: LeaderQueue, argument: object, capacity_bytes: int = 10**9) -> int:
        body = encode_batch(Position(1, 1), 1, 0, [("object", "method", (argument,))])
        for _ in range(40):
            add(queue, WRITE, body)
        return len(unseal(queue.take("a", capacity_bytes=capacity_bytes)))

    assert taken(queue, bytes(100_000)) == 31
    assert taken(queue, bytes(100_000)) == 3, "the leader has a backlog"
    assert taken(LeaderQueue(), bytes(100_000), capacity_bytes=1_000_000) == 9
    assert taken(LeaderQueue(), {"calls": [0] * 50_000}) == 3
