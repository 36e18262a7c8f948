"""A queue of jobs, as its workers and callers see it."""

import asyncio
import json
import pickle
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import pytest

from paxos_ray import (
    InvalidArgument,
    InvalidArguments,
    OperationFailed,
    OutcomeUnknown,
    Overloaded,
    Queue,
    TimedOut,
    testing,
)
from paxos_ray.handles.deliveries import MAX_PAUSE_MS, pause_ms
from paxos_ray.handles.typed import UnreadableValue
from tests.support.soon import until

LIMIT_S = 60.0


@pytest.fixture
def island() -> Iterator[testing.LocalIsland]:
    with testing.island() as made:
        yield made


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor() as made:
        yield made


@contextmanager
def frozen_worker(island: testing.LocalIsland) -> Iterator[testing.LocalIsland]:
    """A new client that waits for a job, and then never runs again."""
    worker, loop = island.another_client(), asyncio.new_event_loop()
    before = len(island.queue("jobs").waiters())
    task = loop.create_task(worker.queue("jobs").take_async())
    while len(island.queue("jobs").waiters()) == before:
        loop.run_until_complete(asyncio.sleep(0.001))
    try:
        yield worker
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            loop.run_until_complete(task)
        loop.close()


def fail_once(jobs: Queue, **options: Any) -> None:
    with pytest.raises(ValueError, match="torn"), jobs.taking(timeout_s=LIMIT_S, **options):
        raise ValueError("torn")


def assert_ready_after(island: testing.LocalIsland, ms: int) -> None:
    if ms:
        island.advance(ms - 1)
        assert island.queue("jobs").ready() == 0
        island.advance(1)
    assert island.queue("jobs").ready() == 1


# -- attempts ---------------------------------------------------------------------------------


def test_a_delivery_to_a_dead_worker_is_no_attempt(island: testing.LocalIsland) -> None:
    jobs = island.queue("jobs", attempts=1)
    with frozen_worker(island) as first, frozen_worker(island) as second:
        jobs.put("job")
        first.end_session()
        second.end_session()
        assert jobs.dead() == []
        assert jobs.take(timeout_s=LIMIT_S).attempts == 1


def test_a_job_that_kills_workers_that_waited_for_it_dies(
    island: testing.LocalIsland, threads: ThreadPoolExecutor
) -> None:
    jobs, worker = island.queue("jobs", attempts=1), island.another_client()
    taken = threads.submit(worker.queue("jobs").take, timeout_s=LIMIT_S)
    until(jobs.waiters)
    id = jobs.put("poison")
    assert taken.result().id == id
    worker.end_session()
    assert jobs.dead() == [(id, "poison", 0, 1, None)]


def test_a_job_that_fails_waits_ever_longer_and_others_continue(
    island: testing.LocalIsland,
) -> None:
    jobs = island.queue("jobs")
    jobs.put_many(["bad", "good"])
    for _ in range(2):
        fail_once(jobs)
    with jobs.taking(timeout_s=LIMIT_S) as job:
        assert job.value == "good"
    for ms in (100, 200, 400):
        assert_ready_after(island, ms)
        fail_once(jobs)
    assert pause_ms(10**9) == MAX_PAUSE_MS


@pytest.mark.parametrize(("delay", "ms"), [(0, 0), (timedelta(seconds=2), 2_000)])
def test_the_pause_can_be_set(island: testing.LocalIsland, delay: Any, ms: int) -> None:
    jobs = island.queue("jobs")
    with pytest.raises(InvalidArgument, match="retry_delay_ms"):
        jobs.taking(retry_delay_ms=-1)
    jobs.put("bad")
    for _ in range(3):
        fail_once(jobs, retry_delay_ms=delay)
        assert_ready_after(island, ms)


def test_the_job_of_a_worker_that_is_stopped_does_not_wait(island: testing.LocalIsland) -> None:
    jobs = island.queue("jobs")
    jobs.put("job")
    with pytest.raises(KeyboardInterrupt), jobs.taking(retry_delay_ms=1_000):
        raise KeyboardInterrupt
    assert jobs.ready() == 1


def test_a_job_returns_if_its_response_was_not_sent(
    island: testing.LocalIsland, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise Overloaded("too many calls")

    jobs = island.queue("jobs")
    jobs.put("job")
    with suppress(Overloaded), jobs.taking() as job, monkeypatch.context() as patch:
        patch.setattr(jobs.client, "write", refuse)
        jobs.answer(job, 1)
    assert jobs.ready() == 1


def test_durations_can_be_floats_and_timedeltas(island: testing.LocalIsland) -> None:
    jobs = island.queue("jobs")
    jobs.put("job", delay_ms=300000.0, timeout_s=timedelta(minutes=1))
    assert_ready_after(island, 300_000)
    with jobs.taking(timeout_s=timedelta(minutes=1), lease_ms=10.5) as job:
        jobs.retry(job, delay_ms=123.4)
    assert_ready_after(island, 124)
    jobs.renew(jobs.take(lease_ms=timedelta(seconds=1)), timedelta(seconds=2))
    assert_ready_after(island, 2_000)
    for put in (jobs.request, jobs.put_later, jobs.put_many):
        jobs.clear()
        put(["job"], delay_ms=timedelta(seconds=3))
        assert_ready_after(island, 3_000)


# -- ids and tickets --------------------------------------------------------------------------


@pytest.mark.parametrize("client", ["same", "new"])
def test_cancel_rejects_an_id(
    island: testing.LocalIsland, threads: ThreadPoolExecutor, client: str
) -> None:
    jobs = island.queue("jobs")
    id = jobs.put("later", delay_ms=1_000)
    taken = threads.submit(jobs.take, timeout_s=LIMIT_S)
    until(jobs.waiters)
    assert jobs.waiters()[0][0] == id
    other = jobs if client == "same" else island.another_client().queue("jobs")
    with pytest.raises(InvalidArguments, match=rf"call remove\({id}\)"):
        other.cancel(id)
    assert other.remove(id) == "removed"
    island.advance(1_000)
    jobs.put("now")
    assert taken.result().value == "now"


def test_a_ticket_of_ask_can_be_cancelled_as_a_plain_integer(island: testing.LocalIsland) -> None:
    """Programs for earlier releases may keep it as JSON."""
    jobs = island.queue("jobs")
    id, ticket = jobs.put("later", delay_ms=1_000), json.loads(json.dumps(jobs.ask()[1]))
    assert ticket == id
    assert (jobs.cancel(ticket), jobs.size()) == ("cancelled", 1)


def test_a_ticket_is_no_id_even_if_they_are_equal(island: testing.LocalIsland) -> None:
    jobs = island.queue("jobs")
    ids = jobs.put_many(["a", "b", "c"], delay_ms=1_000)
    ticket, number = jobs.ask()[1], jobs.request.remote("d", delay_ms=1_000).result()
    kept = json.loads(json.dumps(jobs.request("e", delay_ms=1_000, keep_ms=1)))
    assert [ticket, number] == ids[:2]
    for method in (jobs.remove, jobs.drop, jobs.revive, jobs.item):
        for wrong in (ticket, jobs.waiters()[0][0], number, kept):
            with pytest.raises(InvalidArguments, match="not the id of an item"):
                method(id=wrong)
    for wrong in (number, kept):
        with pytest.raises(InvalidArguments, match="number of a request"):
            jobs.cancel(wrong)
    assert [jobs.cancel(ticket) for _ in range(2)] == ["cancelled", "gone"]
    assert jobs.size() == 5
    assert type(pickle.loads(pickle.dumps(ticket))) is int, "older releases can read it"


def test_a_caller_learns_that_its_job_was_removed(
    island: testing.LocalIsland, threads: ThreadPoolExecutor
) -> None:
    jobs = island.queue("jobs")
    called = threads.submit(jobs.call, "job", timeout_s=LIMIT_S)
    until(jobs.size)
    jobs.remove(jobs.peek()[0][0])
    with pytest.raises(OutcomeUnknown, match="removed"):
        called.result()


# -- results ----------------------------------------------------------------------------------


@pytest.mark.parametrize("caught", [False, True])
def test_a_response_that_cannot_be_stored_reaches_the_caller(
    island: testing.LocalIsland, threads: ThreadPoolExecutor, caught: bool
) -> None:
    jobs = island.queue("jobs")
    called = threads.submit(jobs.call, "job", timeout_s=LIMIT_S)
    inside = suppress(InvalidArguments) if caught else nullcontext()
    with suppress(InvalidArguments), jobs.taking(timeout_s=LIMIT_S) as job, inside:
        jobs.answer(job, result={"total": object()})
    with pytest.raises(OperationFailed, match=r"result\['total'\]"):
        called.result()
    assert (jobs.size(), len(jobs.dead())) == (0, 1)


def test_a_worker_can_respond_again_after_a_rejection(island: testing.LocalIsland) -> None:
    jobs = island.queue("jobs")
    number = jobs.request("job")
    with jobs.taking(timeout_s=LIMIT_S) as job:
        with pytest.raises(InvalidArguments):
            jobs.answer(job, object())
        jobs.answer(job, "plain")
    assert jobs.collect(number) == ("answered", "plain")


def test_another_process_gets_a_kept_result(
    island: testing.LocalIsland, threads: ThreadPoolExecutor
) -> None:
    task, jobs = island.another_client(), island.queue("jobs")
    number = task.queue("jobs").request("job", keep_ms=timedelta(minutes=1))
    task.end_session()
    with pytest.raises(TimedOut, match="stays in the queue"):
        jobs.result(number, timeout_s=0)
    result = threads.submit(jobs.result, number, timeout_s=LIMIT_S)
    jobs.answer(jobs.take(timeout_s=LIMIT_S), 7)
    assert result.result() == asyncio.run(jobs.result_async(number)) == 7
    island.advance(59_999)
    assert jobs.collect(number) == ("answered", 7)
    island.advance(1)
    with pytest.raises(OutcomeUnknown, match="expired"):
        jobs.result(number)


# -- idempotency keys -------------------------------------------------------------------------


def test_a_retry_with_the_same_key_puts_nothing(island: testing.LocalIsland) -> None:
    def task(jobs: Queue[Order]) -> list[int]:
        return [
            jobs.put.options(idempotency_key="a")(Order(1)),
            asyncio.run(jobs.put_async.options(idempotency_key="b")(Order(2), delay_ms=5)),
            jobs.request.options(idempotency_key="c")(Order(3), keep_ms=1_000),
        ]

    jobs = island.queue("jobs", of=Order)
    assert task(island.another_client().queue("jobs", of=Order)) == task(jobs)
    assert [jobs.put(Order(1)) for _ in range(2)] == [4, 5], "the handle has no key"
    with pytest.raises(InvalidArgument, match="pass keep_ms"):
        jobs.request.options(idempotency_key="d")(Order(4))


def test_calls_with_the_same_key_share_a_job_and_its_result(island: testing.LocalIsland) -> None:
    task, jobs = island.another_client(), island.queue("jobs")
    with pytest.raises(TimedOut):
        task.queue("jobs").call.options(idempotency_key="a")("job", timeout_s=0)
    task.end_session()
    jobs.answer(jobs.take(timeout_s=LIMIT_S), 7)
    assert jobs.call.options(idempotency_key="a")("job", timeout_s=LIMIT_S) == 7
    assert jobs.size() == 0


# -- jobs of a type ---------------------------------------------------------------------------


@dataclass
class Order:
    id: int


def test_all_calls_convert_the_type(
    island: testing.LocalIsland, threads: ThreadPoolExecutor
) -> None:
    jobs = island.queue("jobs", of=Order)
    events = jobs.watch(1, timeout_s=LIMIT_S)
    waited = threads.submit(jobs.take, timeout_s=LIMIT_S)
    until(jobs.waiters)
    called = threads.submit(jobs.call, Order(1), timeout_s=LIMIT_S)
    job = waited.result()
    assert job.value == next(events).event[2][1] == jobs.state(job.delivery)[1][1] == Order(1)
    jobs.answer(job, "plain")
    assert called.result() == "plain"

    id = jobs.put(Order(2))
    jobs.offer.remote(Order(3))
    jobs.put_later(Order(4), 0)
    jobs.put_many([Order(5)])
    jobs.request(value=Order(6))
    jobs.request(Order(7), keep_ms=1)
    assert [item[1] for item in jobs.peek(9)] == [Order(n) for n in range(2, 8)]
    assert jobs.item(id) == (Order(2), 0, 0, None)
    assert island.queue("jobs").item(id) == ({"id": 2}, 0, 0, None)
    with jobs.taking() as job:
        jobs.bury(job)
    assert job.value == jobs.dead()[0][1] == Order(2)
    assert jobs.ask()[2] == (3, Order(3), 0, 1)
    assert asyncio.run(jobs.take_async()).value == Order(4)
    for put in (jobs.put, jobs.request, jobs.call):
        with pytest.raises(InvalidArguments, match="not a valid Order"):
            put("no order")


def test_a_job_that_is_not_of_the_type_is_dead_and_others_continue(
    island: testing.LocalIsland, caplog: pytest.LogCaptureFixture
) -> None:
    plain, jobs = island.queue("jobs"), island.queue("jobs", of=Order)
    number = plain.request({"id": "seven"})
    jobs.put(Order(8))
    assert isinstance(jobs.peek()[0][1], UnreadableValue)
    with jobs.taking(timeout_s=LIMIT_S) as job:
        assert job.value == Order(8)
    assert "item 1 is dead" in caplog.text
    with pytest.raises(OperationFailed, match="not a valid Order: id"):
        plain.result(number)
    ((_, value, *_),) = jobs.dead()
    assert isinstance(value, UnreadableValue)
    jobs.revive()
    assert plain.take().value == value.stored == {"id": "seven"}
