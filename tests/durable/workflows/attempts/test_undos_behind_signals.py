"""An undo follows a run that an earlier step gave up on, and that run waits for a signal."""

import asyncio
import threading

import pytest

import paxos_ray
from paxos_ray.durable.runtime.steps import callee_waits
from tests.durable import outside
from tests.durable.approvals import Guest, Hotel
from tests.durable.runs import reaches
from tests.support.soon import SOON_S, until

DETACHED = {"detached": True}
RELEASE = "has waited only for signal 'approval'"


def slow(*values):
    return pytest.param(*values, marks=pytest.mark.slow)


@pytest.fixture
def hotels(island):
    return island.actors("hotels", Hotel)


@pytest.fixture
def guests(island):
    return island.actors("guests", Guest, limits={"api": paxos_ray.Limit(at_once=1)})


@pytest.fixture
def book(hotels, guests):
    def book(way, undos, options=None, undo_options=None, count=1, pauses=False, **hotel):
        """Return the guest's run and the hotels' runs."""
        is_asked = "result" not in way and way != "call"
        children = [hotels[key].book.start(is_asked, **hotel) for key in range(count)]
        arguments = children, way, undos, options or {}, undo_options or {}, pauses
        return guests["ann"].book.start(*arguments), *children

    return book


def await_undo(run):
    """Call this before `advance`, which passes time even during a wait with a zero timeout."""
    until(lambda: "the undo" in str(run.status().waits_for))


def await_advice(run):
    until(lambda: "only waits for signal 'approval'" in str(run.status().waits_for))


@pytest.mark.parametrize(
    ("way", "options", "undo_options"),
    [
        ("direct", {}, {}),
        ("result", {}, {"limit": "api"}),
        slow("ask_async", {}, DETACHED),
        slow("ask", DETACHED, {}),
        slow("ask", DETACHED, DETACHED | {"limit": "api"}),
    ],
)
def test_an_undo_that_cancels_the_run_starts_immediately(book, caplog, way, options, undo_options):
    run, child = book(way, ["cancel", "unbook"], options, undo_options)
    run.result(SOON_S)
    assert child.status().state == "cancelled"
    assert outside.notes[-1] == "unbooked"
    assert "undo" not in caplog.text


@pytest.mark.parametrize("is_killed", [False, slow(True)])
@pytest.mark.parametrize(
    ("way", "undo", "options", "undo_options"),
    [
        ("direct", "withdraw", {}, {}),
        slow("ask_async", "withdraw_async", {}, {"limit": "api"}),
        slow("ask", "withdraw", DETACHED, {}),
        slow("ask", "withdraw_async", {}, DETACHED),
        slow("ask", "withdraw", DETACHED, DETACHED | {"limit": "api"}),
    ],
)
def test_an_undo_that_takes_the_run_starts_after_its_grace(
    island, book, caplog, way, undo, options, undo_options, is_killed
):
    run, child = book(way, [undo, "unbook"], options, undo_options)
    await_advice(run)
    island.advance(29_000)
    if is_killed:
        island.kill_hosts()
    island.advance(0)
    assert child.status().state == "waiting"
    island.advance(1_000)
    run.result(SOON_S)
    assert outside.notes == ["cancelled", "unbooked"]
    assert f"the run {child.id!r} of hotels[0] {RELEASE}" in caplog.text


def test_the_grace_starts_with_the_undo_however_long_the_run_has_waited(island, book):
    run, child = book("direct", ["withdraw"], pauses=True)
    until(lambda: "'continue'" in str(run.status().waits_for))
    island.advance(600_000)
    run.signal("continue")
    island.advance(29_000)
    assert child.status().state == "waiting"
    island.advance(1_000)
    assert child.status().state == "cancelled"


@pytest.mark.parametrize("check", ["signal_wait_of", "is_circular"])
def test_a_host_that_ends_while_it_checks_a_run_logs_no_error(
    island, book, monkeypatch, caplog, check
):
    entered, original = threading.Event(), getattr(callee_waits, check)

    async def outlast_host(client, *args):
        monkeypatch.setattr(callee_waits, check, original)
        entered.set()
        while not client.closed:  # noqa: ASYNC110 - closing a client sets no event
            await asyncio.sleep(0)
        raise client.closed_by

    monkeypatch.setattr(callee_waits, check, outlast_host)
    run, child = book("direct", ["ignore"])
    assert entered.wait(SOON_S)
    island.kill_hosts()
    child.signal("approval")
    run.result(SOON_S)
    assert "a background task failed" not in caplog.text


def test_advance_starts_the_undo_on_time(island, book):
    run, _ = book("direct", ["withdraw"])
    await_undo(run)
    island.advance(600_000)
    status = run.status()
    assert (status.state, (status.changed - status.created).total_seconds()) == ("completed", 30)


@pytest.mark.parametrize(
    "undo_options", [{}, slow({"limit": "api"}), slow(DETACHED | {"limit": "api"})]
)
def test_an_undo_waits_again_for_a_run_that_resumed(island, hotels, guests, caplog, undo_options):
    children = hotels[0].book_slowly.start(), hotels[1].book.start(patience_s=60)
    run = guests["ann"].book.start(children, "direct", ["ignore"], {}, undo_options)
    await_advice(run)
    island.advance(40_000)
    children[0].signal("approval")
    island.advance(200_000)
    run.result(SOON_S)
    assert outside.notes == ["booking", "booked", "ignored"]
    assert RELEASE not in caplog.text


def test_the_warning_appears_when_the_undo_starts(island, hotels, guests, caplog):
    children = hotels[0].book.start(), hotels[1].book.start(patience_s=60)
    run = guests["ann"].book.start(children, "direct", ["ignore"], {}, {})
    await_undo(run)
    island.advance(59_000)
    assert RELEASE not in caplog.text
    island.advance(1_000)
    run.result(SOON_S)
    assert RELEASE in caplog.text


def test_a_run_may_resume_while_the_undo_waits_for_a_thread(island, hotels, guests):
    child = hotels[0].book_slowly.start()
    run = guests["ann"].book_and_hang.start(child)
    outside.wait("hang")
    island.advance(1_000, hanging="hang")
    await_advice(run)
    island.advance(40_000, hanging="hang")
    child.signal("approval")
    until(lambda: "booking" in outside.notes)
    outside.release("hang")
    island.advance(200_000)
    run.result(SOON_S)
    assert outside.notes == ["booking", "booked", "ignored"]


def test_the_next_attempt_waits_for_a_run_that_resumed(island, hotels, guests):
    child = hotels[0].book_slowly.start()
    run = guests["ann"].book.start([child], "direct", ["fail_once"], {}, {"attempts": 2})
    await_undo(run)
    island.advance(30_000)
    child.signal("approval")
    island.advance(200_000)
    run.result(SOON_S)
    assert outside.notes == ["undoing", "booking", "booked", "undoing"]


@pytest.mark.parametrize("remedy", ["signal", slow("cancel"), slow("restart")])
@pytest.mark.parametrize("place", [slow("child"), "grandchild", "queue"])
def test_the_advice_names_the_run_and_ends_the_wait(island, hotels, guests, place, remedy):
    child = blocker = hotels[0].book.start(is_asked=place == "child")
    if place == "grandchild":
        child = hotels[1].delegate.start(blocker)
    elif place == "queue":
        child = hotels[0].book.start(patience_s=1)
    undo = "unbook" if place == "child" else "ignore"
    run = guests["ann"].book.start([child], "direct", [undo], {}, {})
    await_advice(run)
    run.cancel()  # an undo is never interrupted
    island.advance(600_000, hanging="result")
    assert outside.notes == []
    assert f"the run {blocker.id!r} of hotels[0] only waits" in run.status().waits_for
    if remedy == "signal":
        blocker.signal("approval")
    elif remedy == "cancel":
        blocker.cancel()
    else:
        assert run.restart_step(run.steps()[-1].name)
    island.advance(1_000, hanging="result")
    until(lambda: run.status().has_ended)
    assert outside.notes[-1] in ("unbooked", "ignored")


def test_later_undos_still_wait_for_the_run(island, book):
    run, child = book("direct", ["ignore", "unbook"])
    await_undo(run)
    island.advance(600_000)
    assert outside.notes == ["ignored"]
    child.signal("approval")
    run.result(SOON_S)
    assert outside.notes == ["ignored", "booked", "unbooked"]


def test_an_undo_that_takes_the_run_still_waits_for_its_result(island, book):
    run, _ = book("result", ["ignore"])
    await_undo(run)
    island.advance(600_000)
    assert outside.notes == []
    assert "only waits for signal 'approval'" in run.status().waits_for


def test_an_undo_waits_for_a_run_that_also_has_a_timer(island, book):
    run, child = book("direct", ["withdraw"], patience_s=3_600)
    await_undo(run)
    island.advance(600_000)
    assert child.status().state == "waiting"
    assert "only waits" not in run.status().waits_for


@pytest.mark.parametrize("way", ["direct", "result"])
def test_a_cancellation_does_not_wait_forever_for_another_child(island, book, way):
    run, *children = book(way, ["cancel"], count=2)
    await_undo(run)
    island.advance(30_000)
    run.result(SOON_S)
    for child in children:
        reaches(child, "cancelled")


@pytest.mark.slow
@pytest.mark.parametrize("undo", ["cancel", "withdraw"])
def test_a_thread_that_waits_for_the_run_does_not_delay_the_undo(island, book, undo):
    run, child = book("block", [undo, "unbook"], {"timeout_s": 60})
    until(lambda: "approval" in str(child.status().waits_for))
    island.advance(100_000, hanging="block")
    run.result(SOON_S)
    assert outside.notes == ["cancelled", "unbooked"]


@pytest.mark.parametrize("is_killed", [False, slow(True)])
@pytest.mark.parametrize(
    ("way", "options", "undo_options"),
    [("direct", {}, {}), slow("result", DETACHED, {}), slow("ask_async", {}, DETACHED)],
)
def test_any_other_undo_keeps_waiting_and_its_status_says_why(
    island, book, way, options, undo_options, is_killed
):
    run, child = book(way, ["unbook"], options, undo_options)
    await_advice(run)
    if is_killed:
        island.kill_hosts()
        until(lambda: any(event.kind == "resume" for event in run.history().events))
        await_advice(run)
    island.advance(600_000)
    waits_for = run.status().waits_for
    assert child.id in waits_for
    assert "send it, cancel that run, or start the undo with `paxos-ray runs restart-" in waits_for
    child.signal("approval")
    run.result(SOON_S)
    assert outside.notes == ["booked", "unbooked"]


def test_the_status_names_the_run_that_a_call_waits_for(island, book):
    run, child = book("call", ["unbook"], {"timeout_s": 60})
    island.advance(60_000, hanging="hotels.book")
    await_advice(run)
    assert f"the run {child.id!r} of hotels[0] only waits" in run.status().waits_for


@pytest.mark.parametrize("is_killed", [False, slow(True)])
@pytest.mark.parametrize(
    ("way", "options", "undo_options"),
    [
        ("try_asking", {}, {}),
        ("try_result", {}, {}),
        slow("try_asking", DETACHED, {}),
        slow("try_result", {}, DETACHED),
    ],
)
def test_after_a_caught_timeout_an_undo_skips_a_run_that_waits_for_a_signal(
    island, book, way, options, undo_options, is_killed
):
    run, child = book(way, ["unbook"], options, undo_options, pauses=True)
    reaches(run, "waiting")
    if is_killed:
        island.kill_hosts()
    run.signal("continue")
    run.result(SOON_S)
    assert outside.notes == ["unbooked"]
    assert child.status().state == "waiting"
