"""A cancelled child can end while its step is still running, so later undos wait for that step."""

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
    "arguments",
    [
        {},
        {"force": True},
        {"waits": False},
        {"options": DETACHED},
        {"undo": DETACHED},
        {"undo": LIMITED},
        {"undo": DETACHED | LIMITED},
    ],
    ids=str,
)
def test_an_undo_waits_for_the_step_of_a_cancelled_child(trip, hotel, caplog, arguments):
    run = trip.cancel.start(hotel, "book", **arguments)
    start_undo(run)
    assert_undo_follows_booking(run)
    assert "may have run too early" not in caplog.text


@pytest.mark.parametrize("how", [{}, {"children": True}, {"force": True}], ids=str)
def test_an_undo_waits_for_the_step_of_a_grandchild(trip, hotel, how):
    run = trip.cancel.start(hotel, "delegate", **how)
    start_undo(run)
    assert_undo_follows_booking(run)


@pytest.mark.parametrize("with_parent", [False, True])
def test_an_undo_waits_for_a_called_child_that_others_cancelled(trip, hotel, with_parent):
    run = trip.phone.start(hotel)
    outside.wait("book")
    (child,) = until(run.children)
    (run if with_parent else child).cancel(children=True)
    assert_undo_follows_booking(run, "cancelled" if with_parent else "failed")


@pytest.mark.parametrize("undo", [None, DETACHED], ids=str)
def test_the_wait_survives_the_death_of_the_parents_host(island, trip, hotel, undo):
    run = trip.cancel.start(hotel, "book", undo=undo)
    start_undo(run)
    assert waits(run)
    kill_host(island, "trips")
    assert_undo_follows_booking(run)


def test_the_wait_for_a_detached_step_survives_the_death_of_all_hosts(island, trip, hotel):
    run = trip.cancel.start(hotel, "book", DETACHED)
    start_undo(run)
    assert waits(run)
    island.kill_hosts()
    island.advance(0, hanging="book")
    assert_undo_follows_booking(run)


def test_an_undo_does_not_wait_for_a_thread_that_died_with_its_host(island, trip, hotel):
    run = trip.cancel.start(hotel, "book")
    start_undo(run)
    assert waits(run)
    kill_host(island, "hotels")
    run.result(SOON_S)


def test_an_undo_does_not_wait_for_a_step_that_waits_for_its_run(trip, hotel):
    run = trip.cancel.start(hotel, "follow")
    start_undo(run)
    run.result(SOON_S)


def test_a_long_wait_is_reported_and_can_be_released(island, trip, hotel):
    run = trip.cancel.start(hotel, "book", undo={"grace_s": 0.01})
    start_undo(run)
    assert waits(run)
    island.advance(600_000, hanging="book")
    services = island._hosts._services.values()
    text = "of hotels['hotel'], which an earlier step stopped waiting for"
    until(lambda: any(text in str(each.activity()) for each in services))
    assert run.restart_step("note")
    reaches(run, "completed")
    assert outside.notes == ["unbooked"]
