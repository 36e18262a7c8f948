"""The log of failed runs and dead messages."""

import gc
import logging
import threading
import weakref

import httpx
import pytest

from paxos_ray import DoNotRetry, context, step, workflow
from paxos_ray.durable.host.turns.turn_results import Cause, Failure
from paxos_ray.durable.runtime.observability import failure_log
from paxos_ray.machines.actors.schema.keys import encode_key
from tests.durable import outside
from tests.support.soon import SOON_S, until


def decline():
    raise ValueError("declined")


class Order:
    def __init__(self):
        if context().key == "broken":
            raise DoNotRetry("no such order")

    @workflow(on_failure="_give_up")
    async def place(self):
        await context().receive("go")
        await step.options(attempts=2, pause_s=0)(decline)

    def _give_up(self, run, error):
        if run.id == "unhandled":
            raise DoNotRetry("nobody cares")

    def pay(self):
        decline()

    def scan(self):
        from tests.durable import outside

        image = set()
        outside.notes.append(weakref.ref(image))
        decline()

    def refuse(self):
        raise DoNotRetry("refused")

    def fetch(self):
        url = "https://bank.example/?api_key=" + "SECRET" * 3
        try:
            httpx.Response(500, request=httpx.Request("GET", url)).raise_for_status()
        except httpx.HTTPError as error:
            raise DoNotRetry("the bank is away") from error


class Records(logging.Handler):
    def __init__(self):
        super().__init__()
        self.records = []
        self.gate = threading.Event()
        self.gate.set()

    def emit(self, record):
        self.records.append(record)
        self.gate.wait(SOON_S)


@pytest.fixture
def handler(caplog):
    def is_quiet():
        return all(each.name != "paxos_ray failures" for each in threading.enumerate())

    until(is_quiet)
    caplog.set_level(logging.WARNING, failure_log.log.name)
    handler = Records()
    handler.settled = lambda: until(is_quiet) and handler.records
    failure_log.log.addHandler(handler)
    yield handler
    handler.gate.set()
    failure_log.log.removeHandler(handler)


@pytest.fixture
def logged(island, handler):
    def logged():
        island.advance(10_000)
        return handler.settled() or []

    return logged


@pytest.fixture
def orders(island):
    return island.actors("orders", Order, attempts=3)


def test_each_failure_of_a_run_is_logged_once_with_its_exception(island, orders, logged):
    run = orders[7].place.options(run_id="first", tenant="acme").start()
    island.advance(0)
    island.kill_hosts()
    run.signal("go")
    (record,) = logged()
    assert record.levelname == "ERROR"
    assert record.getMessage() == "the run 'first' of orders[7].place has failed"
    assert repr(record.exc_info[1]) == "ValueError('declined')"
    assert "in decline" in logging.Formatter().format(record)
    assert (record.paxos_key, record.paxos_run, record.paxos_tenant) == ("7", "first", "acme")
    assert len(record.paxos_mark) == 12
    island.kill_hosts()
    assert len(logged()) == 1
    run.retry()
    assert [each.paxos_mark for each in logged()] == [record.paxos_mark] * 2


def test_a_call_and_a_cancellation_are_no_failures(orders, logged):
    with pytest.raises(ValueError, match="declined"):
        orders[1].pay()
    run = orders[1].place.start()
    until(lambda: run.status().state == "waiting")
    run.cancel()
    assert logged() == []


@pytest.mark.filterwarnings("ignore:the message")
def test_a_message_is_logged_when_it_dies(orders, logged, caplog):
    orders["a"].pay.send()
    (record,) = logged()
    assert record.getMessage() == "the message pay to orders['a'] is dead"
    assert repr(record.exc_info[1]) == "ValueError('declined')"
    assert [each.levelname for each in caplog.records] == ["WARNING", "ERROR"]
    orders.revive(orders.dead()[0].id)
    assert [each.getMessage() for each in logged()] == [record.getMessage()] * 2


@pytest.mark.filterwarnings("ignore:the message")
def test_a_message_that_dies_immediately_has_no_second_record(orders, logged, caplog):
    orders["a"].refuse.send()
    assert logged() == caplog.records != []


@pytest.mark.filterwarnings("ignore:the message")
def test_a_run_that_cannot_start_and_a_handler_that_fails_are_logged(orders, logged):
    orders["a"].place.options(run_id="unhandled").start().signal("go")
    assert [each.getMessage() for each in logged()] == [
        "the run 'unhandled' of orders['a'].place has failed",
        "the message _give_up to orders['a'] is dead",
    ]
    orders["broken"].place.options(run_id="early").start()
    record = logged()[2]
    assert record.getMessage() == "the run 'early' of orders['broken'].place has failed"
    assert "no such order" in str(record.exc_info[1])


@pytest.mark.filterwarnings("ignore:the message")
def test_the_variables_of_a_failed_message_wait_for_no_garbage_collection(island, orders):
    gc.disable()
    try:
        orders["a"].scan.send()
        island.advance(0)
        (image,) = outside.notes
        until(lambda: image() is None)
    finally:
        gc.enable()


@pytest.mark.filterwarnings("ignore:the message")
def test_the_log_has_no_credentials(orders, logged):
    orders["a"].fetch.send()
    (record,) = logged()
    text = logging.Formatter().format(record)
    assert "the bank is away" in text
    assert "in fetch" in text
    assert "SECRETSECRET" not in text


def test_a_slow_handler_costs_bounded_memory(handler, monkeypatch):
    monkeypatch.setattr(failure_log, "MAX_WAITING", 1)
    monkeypatch.setattr(failure_log, "MAX_WAITING_TEXTS", 2)
    log = failure_log.FailureLog("orders")
    handler.gate.clear()
    for number in range(5):
        log.add(Failure(encode_key(number), "pay", "as text", cause=Cause(ValueError())))
        until(lambda: handler.records)
    handler.gate.set()
    assert [(each.getMessage(), bool(each.exc_info)) for each in handler.settled()] == [
        ("the message pay to orders[0] is dead", True),
        ("the message pay to orders[1] is dead", True),
        ("2 failures of 'orders' were not logged, since the log's handlers are slow", False),
        ("the message pay to orders[2] is dead: as text", False),
    ]
