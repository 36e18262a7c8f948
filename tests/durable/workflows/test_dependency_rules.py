"""Crosses every way in which a workflow reaches another run with every rule for such runs.

Each test is one rule, and has a cell for each way. A cell holds the expected outcome or, if the
rule does not apply, the reason. The test then checks that the rule indeed has no effect.
"""

from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest

import paxos_ray
from paxos_ray import ActorErased, RunCancelled, UnknownRun, WrongRunState
from paxos_ray.durable.calling.port import call_store
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.keys import encode_key
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.durable.trips import Hotel, SoldOut, Trip
from tests.support.soon import SOON_S, until

pytestmark = ignores_unheard_errors
slow = pytest.mark.slow

WAYS = "call", "start", "result", "ask", "follow", "signal", "join"
HOUR_MS = 3_600_000


class Exempt(NamedTuple):
    reason: str


NO_WAIT = Exempt("the step ends as soon as its message is stored, so it learns no outcome")
ONLY_OUTPUT = Exempt("a follower reads output, but no outcome, from a run that may never end")
NOT_A_CHILD = Exempt("a joined run belongs to whoever started it")


def cells(**outcomes):
    assert set(outcomes) == set(WAYS), "every way needs an outcome or a reason"
    return pytest.mark.parametrize(("way", "expected"), outcomes.items(), ids=outcomes)


@pytest.fixture(params=["in host", pytest.param("detached", marks=slow)])
def options(request):
    return {"detached": request.param == "detached"}


@pytest.fixture
def hotels(island):
    return island.actors("hotels", Hotel, keep_runs_s=60)


@pytest.fixture
def advance(island, options):
    """Let time pass. A test island cannot tell that a follower or a process is only waiting."""
    hanging = ["follow", "wait_in_function"]
    if options["detached"]:
        hanging += "hotels.book", "result", "ask"
    return partial(island.advance, hanging=hanging)


@pytest.fixture
def begin(island, advance, hotels, options):
    """Start a trip, and wait until it has reached the hotel's run. Returns both runs."""

    def begin(method, way, *args):
        if way == "join":
            reaches(hotels["h"].book.start(), "waiting")
        trips = island.actors("trips", Trip)
        trip = getattr(trips["t"], method).start(way, hotels["h"], options, *args)
        advance(2_000)
        (booking,) = until(lambda: hotels.runs("waiting"))
        if options["detached"] and way in ("call", "result", "ask", "join"):
            callees = query_of("trips", Store.step_callees, encode_key("t"), trip.id, [])
            until(lambda: call_store(island._client, callees, SOON_S))
        return trip, hotels.run("h", booking.id)

    return begin


def fail(booking):
    outside.faults.add("booked")
    booking.signal("go")
    reaches(booking, "failed")


@cells(
    call=True, result=True, ask=True, join=True, start=NO_WAIT, signal=NO_WAIT, follow=ONLY_OUTPUT
)
@pytest.mark.parametrize(
    "kill", ["never", "before the timeout", pytest.param("after the timeout", marks=slow)]
)
def test_an_undo_waits_for_abandoned_work(island, advance, begin, way, expected, kill):
    trip, booking = begin("with_undo", way)
    if kill == "before the timeout":
        island.kill_hosts()
    advance(60_000)
    if kill == "after the timeout":
        island.kill_hosts()
        advance(0)
    if isinstance(expected, Exempt):
        trip.result(SOON_S)
        assert outside.notes == ["unbooked"]
        return
    advance(HOUR_MS)
    assert outside.notes == []
    booking.signal("go")
    trip.result(SOON_S)
    assert outside.notes == ["booked", "unbooked"]


@cells(
    call=SoldOut,
    result=SoldOut,
    ask=WrongRunState,
    join=NOT_A_CHILD,
    start=NO_WAIT,
    signal=NO_WAIT,
    follow=ONLY_OUTPUT,
)
def test_retrying_the_parent_retries_its_failed_child(begin, way, expected):
    trip, booking = begin("plain", way)
    trip.signal("end")
    fail(booking)
    if expected in (NO_WAIT, ONLY_OUTPUT):
        trip.result(SOON_S)
        assert booking.status().state == "failed"
        return
    with pytest.raises(SoldOut if expected is NOT_A_CHILD else expected):
        trip.result(SOON_S)
    outside.faults.clear()
    trip.retry()
    if expected is NOT_A_CHILD:
        advice = f"does not retry the run {booking.id!r} of hotels['h']"
        with pytest.raises(SoldOut) as raised:
            trip.result(SOON_S)
        assert advice in "".join(raised.value.__notes__)
        assert advice in trip.status().error
        booking.retry()
        trip.retry()
    assert trip.result(SOON_S) == "booked"
    assert outside.notes == ["booked"]


@cells(
    call=True,
    result=True,
    ask=True,
    join=NOT_A_CHILD,
    start=NO_WAIT,
    signal=NO_WAIT,
    follow=ONLY_OUTPUT,
)
def test_another_attempt_retries_a_failed_child(advance, begin, options, way, expected):
    options |= {"attempts": 2, "pause_s": 30}
    trip, booking = begin("plain", way)
    trip.signal("end")
    fail(booking)
    if expected in (True, NOT_A_CHILD):
        until(lambda: "next attempt" in str(trip.status().waits_for))
    outside.faults.clear()
    advance(60_000)
    assert trip.wait(SOON_S).state == ("failed" if expected is NOT_A_CHILD else "completed")
    assert outside.notes == (["booked"] if expected is True else [])


@cells(
    call=True,
    result=True,
    ask=True,
    join=NOT_A_CHILD,
    start=NO_WAIT,
    signal=NO_WAIT,
    follow=ONLY_OUTPUT,
)
def test_a_handler_does_not_retry_a_child_after_the_fallback(advance, begin, way, expected):
    trip, booking = begin("with_fallback", way)
    fail(booking)
    reaches(trip, "waiting")
    outside.faults.clear()
    advance(HOUR_MS + 1_000)
    if expected is True:
        assert outside.notes == ["invoiced"]
    elif expected is NOT_A_CHILD:
        assert outside.notes == ["invoiced", "booked"]
    else:
        assert outside.notes == ["booked"]


@cells(
    call=RunCancelled,
    result=RunCancelled,
    ask=WrongRunState,
    join=RunCancelled,
    start=NO_WAIT,
    signal=NO_WAIT,
    follow=ONLY_OUTPUT,
)
def test_a_cancelled_run_ends_the_wait(begin, way, expected):
    trip, booking = begin("plain", way)
    trip.signal("end")
    booking.cancel()
    if isinstance(expected, Exempt):
        trip.result(SOON_S)
    else:
        with pytest.raises(expected, match="cancelled"):
            trip.result(SOON_S)
    assert outside.notes == []


@cells(call=True, result=True, ask=True, start=True, signal=True, follow=True, join=NOT_A_CHILD)
def test_cancelling_a_parent_with_its_children_cancels_the_run(advance, begin, way, expected):
    trip, booking = begin("plain", way)
    trip.cancel(children=True)
    reaches(trip, "cancelled")
    advance(0)
    assert booking.status().state == ("cancelled" if expected is True else "waiting")


@cells(
    call="booked",
    result="booked",
    ask="booked",
    join="booked",
    follow=["booked"],
    start="the same run",
    signal=None,
)
def test_nothing_expires_while_a_failed_step_can_run_again(advance, begin, way, expected):
    outside.faults.add("reached")
    trip, booking = begin("plain", way, True)
    booking.signal("close")
    booking.signal("go")
    booking.result(SOON_S)
    reaches(trip, "failed")
    advance(30 * 24 * HOUR_MS)
    outside.faults.clear()
    trip.retry()
    trip.signal("end")
    assert trip.result(SOON_S) == (booking.id if way == "start" else expected)
    assert outside.notes == ["booked", "reached"]


@cells(
    call=(RunCancelled, UnknownRun),
    result=(RunCancelled, UnknownRun),
    join=(RunCancelled, UnknownRun),
    ask=(ActorErased, UnknownRun),
    follow=UnknownRun,
    start=NO_WAIT,
    signal=NO_WAIT,
)
def test_an_erasure_ends_the_wait(hotels, begin, way, expected):
    trip, _ = begin("plain", way)
    trip.signal("end")
    hotels.erase("h")
    if isinstance(expected, Exempt):
        trip.result(SOON_S)
    else:
        with pytest.raises(expected):
            trip.result(SOON_S)
    assert "h" not in hotels


@cells(
    call=True, result=True, ask=True, join=True, start=NO_WAIT, signal=NO_WAIT, follow=ONLY_OUTPUT
)
@pytest.mark.parametrize(
    "ending", ["failed", *(pytest.param(each, marks=slow) for each in ("cancelled", "erased"))]
)
def test_an_undo_starts_when_the_abandoned_run_finishes(
    advance, hotels, begin, way, expected, ending
):
    trip, booking = begin("with_undo", way)
    advance(60_000)
    if ending == "cancelled":
        booking.cancel()
    elif ending == "failed":
        fail(booking)
    else:
        hotels.erase("h")
    trip.result(SOON_S)
    outside.faults.clear()
    advance(HOUR_MS + 1_000)
    is_retried = ending == "failed" and way == "join"  # a handler retries only what no parent undid
    assert outside.notes == (["unbooked", "booked"] if is_retried else ["unbooked"])


@pytest.mark.parametrize(
    "name", ["._note_callee(", "._note_ended(", "Store.take_error", "Store.retry_child"]
)
def test_only_one_module_applies_the_rules(name):
    files = Path(paxos_ray.__file__).parent.rglob("*.py")
    assert [file.name for file in files if name in file.read_text()] == ["dependency.py"]
