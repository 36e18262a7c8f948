"""A step catches `TimedOut` and returns. An undo waits while the work it left is running."""

import pytest

import paxos_ray
from tests.durable import outside
from tests.durable.bookings_by_children import (
    Hotel,
    Trip,
    assert_undo_follows_booking,
    kill_host,
    start_undo,
    waits,
)
from tests.durable.runs import reaches
from tests.support.soon import SOON_S, until

DETACHED = {"detached": True}
LIMITED = {"limit": "api"}


@pytest.fixture
def hotel(island):
    return island.actors("hotels", Hotel, hosts=1)["hotel"]


@pytest.fixture
def trip(island):
    return island.actors("trips", Trip, hosts=1, limits={"api": paxos_ray.Limit(at_once=1)})["t"]


@pytest.mark.parametrize(
    ("way", "method", "options", "undo"),
    [
        ("result", "book", None, None),
        ("result", "delegate", None, None),
        ("result", "book", DETACHED, None),
        ("result", "book", None, DETACHED | LIMITED),
        ("ask", "serve", None, LIMITED),
        ("ask", "serve", DETACHED, DETACHED),
        ("book", None, None, None),
        ("book", None, DETACHED, None),
        ("reserve", None, None, None),
    ],
    ids=str,
)
def test_an_undo_waits_for_the_steps_own_work(trip, hotel, way, method, options, undo):
    run = trip.time_out.start(hotel, way, method, options, undo)
    start_undo(run)
    assert_undo_follows_booking(run)


def test_an_undo_waits_for_a_request_to_any_run(trip, hotel):
    run = trip.time_out.start(hotel.serve.start(), "ask")
    start_undo(run)
    assert_undo_follows_booking(run)


def test_an_undo_waits_for_a_request_that_the_run_has_yet_to_receive(
    island, trip, hotel, monkeypatch
):
    served = hotel.serve.start()
    reaches(served, "waiting")
    (host,) = (each.host for each in island._hosts._services.values() if each.name == "hotels")
    received = []
    with monkeypatch.context() as patch:
        patch.setattr(host.turns.runs, "receive", received.append)
        run = trip.time_out.start(served, "ask")
        run.signal("give up")
        assert waits(run)
    kill_host(island, "hotels")
    assert_undo_follows_booking(run)


def test_an_undo_waits_for_a_queued_child(trip, hotel):
    ahead = hotel.serve.start()
    run = trip.time_out.start(hotel, "result", "book")
    run.signal("give up")
    assert waits(run)
    ahead.cancel()
    assert_undo_follows_booking(run)


def test_an_undo_waits_for_the_next_attempt_of_a_childs_step(island, trip, hotel):
    outside.faults.add("booked")
    run = trip.time_out.start(hotel, "result", "retry")
    island.advance(0)
    run.signal("give up")
    assert waits(run)
    outside.faults.clear()
    island.advance(60_000)
    assert (run.status().state, outside.notes) == ("completed", ["booked", "unbooked"])


@pytest.mark.parametrize(("way", "method"), [("result", "book"), ("ask", "serve"), ("book", None)])
def test_the_wait_survives_the_death_of_the_parents_host(island, trip, hotel, way, method):
    run = trip.time_out.start(hotel, way, method)
    start_undo(run)
    assert waits(run)
    kill_host(island, "trips")
    assert_undo_follows_booking(run)


def test_a_run_that_the_step_only_looked_at_does_not_count(trip, hotel):
    run = trip.time_out.start(hotel.book.start(), "result")
    start_undo(run)
    run.result(SOON_S)


@pytest.mark.parametrize(("method", "cancels"), [("follow", False), ("book", True)])
def test_an_undo_skips_a_child_that_waits_for_it_or_that_it_cancels(trip, hotel, method, cancels):
    run = trip.time_out.start(hotel, "result", method, cancels=cancels)
    start_undo(run)
    run.result(SOON_S)


def test_a_long_wait_is_reported_and_can_be_released(island, trip, hotel):
    run = trip.time_out.start(hotel, "result", "book", undo={"grace_s": 0.01})
    start_undo(run)
    services = island._hosts._services.values()
    text = "start the undo with `paxos-ray runs restart-step`"
    until(lambda: any(text in str(each.activity()) for each in services))
    assert run.restart_step("note")
    reaches(run, "completed")
    assert outside.notes == ["unbooked"]
