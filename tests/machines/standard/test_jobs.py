"""Unconfirmed deliveries, removal and kept results, in the queue and in its model."""

from typing import Any

import pytest

from paxos_ray.core.position import Position
from paxos_ray.machines.context import Context, Event
from paxos_ray.machines.errors import InvalidArguments, QueueFull, UnknownMethod
from paxos_ray.machines.standard import queue
from paxos_ray.machines.standard.queue import KEPT_FROM, REQUEST_BYTES, Queue
from tests.machines.standard.twins import SESSIONS, Twins

ANN, BOB, CAT = SESSIONS


@pytest.fixture
def jobs() -> Twins:
    twins = Twins(Queue)
    twins.call(ANN, "limit_attempts", 1)
    return twins


@pytest.mark.parametrize("end", ["session", "lease"])
@pytest.mark.parametrize("confirmed", [False, True])
def test_a_delivery_after_a_wait_counts_once_it_is_confirmed(
    jobs: Twins, confirmed: bool, end: str
) -> None:
    _, ticket, _ = jobs.call(BOB, "claim", 10)
    jobs.call(ANN, "put", "job")
    if confirmed:
        assert jobs.call(BOB, "confirm", ticket) == "taken"
    jobs.restore()
    jobs.end(BOB) if end == "session" else jobs.wait(10)
    assert jobs.ask("peek") == ([] if confirmed else [(1, "job", 0, 0)])
    assert len(jobs.ask("dead")) == confirmed
    assert "unconfirmed" not in jobs.machine.snapshot()


@pytest.mark.parametrize("calls", [["put", "claim"], ["take", "put"]], ids="-".join)
def test_other_deliveries_count_immediately(jobs: Twins, calls: list[str]) -> None:
    for method in calls:
        jobs.call(BOB, method, None)
    jobs.end(BOB)
    assert jobs.ask("dead") == [(1, None, 0, 1, None)]


def test_an_item_is_removed_unless_it_is_taken(jobs: Twins) -> None:
    jobs.call(ANN, "configure", 4)
    dead, taken, ready = jobs.call(ANN, "put_many", ["dead", "taken", "ready"])
    jobs.call(ANN, "bury", jobs.call(ANN, "take")[1])
    jobs.call(ANN, "take")
    delayed = jobs.call(ANN, "put_later", "delayed", 50)
    number = jobs.call(ANN, "request", "requested", 0, 20)
    jobs.restore()
    for id in (dead, ready, delayed, jobs.ask("outcome", number)[1]):
        assert [jobs.call(BOB, "remove", id) for _ in range(2)] == ["removed", "gone"]
    assert jobs.call(BOB, "remove", taken) == "taken"
    jobs.wait(50)
    assert (jobs.ask("size"), jobs.ask("ready"), jobs.ask("dead")) == (1, 0, [])
    assert jobs.call(ANN, "collect", number) == ("gone", None)


def test_a_number_that_may_be_an_id_cancels_nothing(jobs: Twins) -> None:
    id = jobs.call(ANN, "put_later", "job", 50)
    assert [jobs.call(ANN, "claim")[1] for _ in range(2)] == [id, id + 1]
    assert isinstance(jobs.call(ANN, "cancel_unless_id", id), InvalidArguments)
    assert jobs.call(ANN, "cancel_unless_id", id + 1) == "cancelled"


def test_a_result_is_kept_for_the_stated_time_after_its_response(jobs: Twins) -> None:
    number = jobs.call(ANN, "request_kept", "job", 0, None, 100)
    jobs.end(ANN)
    jobs.wait(500)
    jobs.restore()
    assert jobs.call(CAT, "collect", number) == ("waiting", 1)
    jobs.call(BOB, "answer", jobs.call(BOB, "take")[1], "result")
    jobs.restore()
    jobs.wait(99)
    assert [jobs.call(each, "collect", number) for each in SESSIONS] == [("answered", "result")] * 3
    jobs.wait(1)
    assert jobs.call(CAT, "collect", number) == ("gone", None)
    assert not {"kept", "requests"} & jobs.machine.snapshot().keys()


@pytest.mark.parametrize("end", [("clear",), ("remove", 1), ("collect", KEPT_FROM + 1, True)])
def test_a_kept_request_leaves_nothing_behind(jobs: Twins, end: tuple[Any, ...]) -> None:
    jobs.call(ANN, "request_kept", "job", 0, None, 100)
    jobs.call(BOB, *end)
    assert not {"kept", "requests"} & jobs.machine.snapshot().keys()


def test_the_memory_for_kept_results_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue, "KEPT_BYTES", 3 * REQUEST_BYTES + 100)
    machine, context = Queue(), Context(Position(2, 1), 0, ANN)
    numbers = [machine.request_kept(context, "job", keep_ms=10) for _ in range(3)]
    with pytest.raises(QueueFull, match="wait until some expire"):
        machine.request_kept(context, "job", keep_ms=10)
    assert machine.size() == 3
    for result in ("x" * 100, "x", None):
        machine.restore(machine.snapshot())
        machine.apply("answer", (machine.take(context)[1], result), context)
    assert [machine.outcome(each)[0] for each in numbers] == ["answered", "dead", "answered"]
    assert "cannot be stored" in machine.dead()[0][4]
    events: list[Event] = []
    machine.tick(Context(Position(2, 2), 10, events=events))
    assert [each.key for each in events].count("room") == 1
    for _ in range(2):
        machine.request_kept(context, "job", keep_ms=10)


@pytest.mark.parametrize(
    "method", ["claim", "confirm", "remove", "cancel_unless_id", "request_kept"]
)
def test_an_island_with_older_citizens_does_not_have_the_method(method: str) -> None:
    with pytest.raises(UnknownMethod):
        Queue().apply(method, (1,), Context(Position(2, 1), 0, ANN, level=8))
