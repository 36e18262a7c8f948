"""Rejections, cycles and shared runs, when the caller of `Run.ask` is a step."""

import asyncio

import pytest

import paxos_ray
from paxos_ray import WrongRunState, context, step
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.durable.trips import Hotel, SoldOut, note
from tests.support.soon import SOON_S, until

pytestmark = ignores_unheard_errors
in_host_and_detached = pytest.mark.parametrize(
    "detached", [False, pytest.param(True, marks=pytest.mark.slow)]
)


def ask_twice(desk):
    return desk.ask("book", "flight"), desk.ask("book", "hotel")


def wrap_refusal(desk):
    try:
        return desk.ask("book", "hotel")
    except SoldOut as error:
        raise LookupError from error


def fail_for_another_reason(desk):
    try:
        desk.ask("book", "hotel")
    except SoldOut:
        note("waitlisted")
    return note("mailed")


def compensate(desk, seats):
    seats.increment()
    try:
        return desk.ask("book", "hotel")
    except SoldOut:
        seats.increment(-1)
        raise


def hang_after_refusal(desk):
    from tests.durable import outside

    try:
        return desk.ask("book", "hotel")
    except SoldOut:
        outside.hold("refused")
        raise


STEPS = {
    function.__name__: function
    for function in (
        ask_twice,
        wrap_refusal,
        fail_for_another_reason,
        compensate,
        hang_after_refusal,
    )
}


class Desk:
    @paxos_ray.workflow
    async def serve(self):
        while True:
            request = await context().request("book")
            await step(note, f"asked for {request.value}")
            try:
                request.reply(await step(note, request.value))
            except SoldOut as error:
                request.fail(error)

    @paxos_ray.workflow
    async def ask(self, desk, options, **keywords):
        return await step.options(**options)(desk.ask, "book", "hotel", **keywords)

    @paxos_ray.workflow
    async def perform(self, function, *args, **options):
        return await step.options(**options)(STEPS[function], *args)


@pytest.fixture
def desks(island):
    outside.faults.add("hotel")
    return island.actors("desks", Desk)


@pytest.fixture
def desk(desks):
    return desks["desk"].serve.start()


def asked():
    return outside.notes.count("asked for hotel")


def retried(run):
    reaches(run, "failed")
    outside.faults.clear()
    run.retry()
    return run.result(SOON_S)


@in_host_and_detached
@pytest.mark.parametrize("is_killed", [False, True])
def test_each_attempt_and_retry_asks_again_after_a_rejection(
    island, desks, desk, detached, is_killed
):
    run = desks["a"].ask.start(desk, {"attempts": 3, "pause_s": 60, "detached": detached})
    for count in (1, 2):
        until(lambda: "next attempt" in str(run.status().waits_for) and asked() == count)  # noqa: B023
        if is_killed:
            island.kill_hosts()
        island.advance(60_000 * count)
    assert retried(run) == "hotel"
    assert asked() == 4


def test_only_the_rejected_request_is_repeated(desks, desk):
    assert retried(desks["a"].perform.start("ask_twice", desk)) == ("flight", "hotel")
    assert (outside.notes.count("asked for flight"), asked()) == (1, 2)


def test_a_wrapped_rejection_counts_as_the_failure(desks, desk):
    assert retried(desks["a"].perform.start("wrap_refusal", desk)) == "hotel"


def test_a_handled_rejection_is_repeated(desks, desk):
    outside.faults.add("mailed")
    assert retried(desks["a"].perform.start("fail_for_another_reason", desk)) == "mailed"
    assert (asked(), outside.notes.count("waitlisted")) == (1, 2)


def test_a_rejection_stands_after_later_calls_until_a_retry_with_new_keys(island, desks, desk):
    seats = island.counter("seats")
    run = desks["a"].perform.start("compensate", desk, seats)
    with pytest.raises(SoldOut):
        retried(run)
    assert "new_keys=True" in run.status().error
    run.retry(from_step="compensate", new_keys=True)
    assert (run.result(SOON_S), seats.value(), asked()) == ("hotel", 1, 2)


def test_a_retry_from_the_step_does_not_list_the_rejected_request_as_kept(desks, desk, caplog):
    run = desks["a"].ask.start(desk, {})
    reaches(run, "failed")
    outside.faults.clear()
    run.retry(from_step="ask")
    assert run.result(SOON_S) == "hotel"
    assert "by the step ask" not in caplog.text


def test_an_explicit_key_keeps_its_rejection(desks, desk):
    with pytest.raises(SoldOut):
        retried(desks["a"].ask.start(desk, {}, idempotency_key="order 1"))
    assert asked() == 1


@pytest.mark.parametrize("interruption", ["crash", "timeout"])
def test_a_rejection_that_was_not_recorded_stands(island, desks, desk, interruption):
    attempts = 1 if interruption == "crash" else 2
    run = desks["a"].perform.start("hang_after_refusal", desk, attempts=attempts, timeout_s=60)
    outside.wait("refused")
    outside.faults.clear()
    if interruption == "crash":
        island.kill_hosts()
    else:
        island.advance(61_000, hanging="hang_after_refusal")
    outside.release("refused")
    with pytest.raises(SoldOut):
        run.result(SOON_S)
    assert asked() == 1


def book_slowly():
    from tests.durable import outside

    outside.hold("booking")
    note("booked")


class Guest:
    @paxos_ray.workflow
    async def book(self, run, options, **keywords):
        try:
            await step.options(**options)(run.ask, "book", **keywords)
        except paxos_ray.TimedOut:
            await step.options(undo=True, grace_s=0.01)(note, "unbooked")

    @paxos_ray.workflow
    async def wait_for(self, way, guest, options):
        """Wait for a child that asks this run. The request is never read."""
        own = await context().receive("own handle")
        child = guest.book.start(own, {"timeout_s": 60})
        await asyncio.sleep(1)
        waiting = step.options(**options)
        match way:
            case "result":
                await waiting(child.result)
            case "ask":
                await waiting(child.ask, "anything", timeout_s=None)
            case "another run":
                await waiting(context().island.actors("guests")["between"].relay, child)
            case "undo":
                try:
                    await waiting.options(timeout_s=30)(child.result)
                except paxos_ray.TimedOut:
                    await step.options(undo=True)(note, "parent's undo")
            case "signal":
                await context().receive("never")

    @paxos_ray.workflow
    async def book_on_signal(self, undo_options):
        run = await context().receive("run")
        try:
            await step(run.ask, "book", timeout_s=0)
        except paxos_ray.TimedOut:
            await step.options(undo=True, **undo_options)(note, "unbooked")

    @paxos_ray.workflow
    async def serve(self, **options):
        request = await context().request("book")
        await context().receive("go")
        request.reply(await step.options(**options)(note, "booked"))

    @paxos_ray.workflow
    async def serve_while_waiting(self, guest):
        child = guest.book.start(await context().receive("own handle"), {"timeout_s": 60})
        request = await context().request("book")
        waiting = asyncio.ensure_future(step(child.result))
        request.reply(await step(book_slowly))
        await waiting

    @paxos_ray.workflow
    async def relay(self, run):
        await step(run.result)

    @paxos_ray.workflow
    async def own(self, hotel):
        run = hotel.book.options(run_id="shared").start(True)
        await asyncio.sleep(1)
        return run

    @paxos_ray.workflow
    async def ask_successor(self):
        guest = context().island.actors("guests")[context().key]
        successor = guest.relay.start(None)
        await asyncio.sleep(1)
        try:
            await step.options(timeout_s=60)(successor.ask, "book")
        except paxos_ray.TimedOut:
            await step.options(undo=True)(note, "unbooked")


@pytest.fixture
def guests(island):
    return island.actors("guests", Guest)


def start_parent(island, guests, way, detached=False):
    parent = guests["parent"].wait_for.start(way, guests["child"], {"detached": detached})
    parent.signal("own handle", parent)
    island.advance(120_000, hanging=["result", "ask", "guests.relay"] if detached else [])
    return parent


@in_host_and_detached
@pytest.mark.parametrize("way", ["result", "ask", "another run", "undo"])
def test_an_undo_starts_if_the_asked_run_waits_for_it(island, guests, caplog, way, detached):
    parent = start_parent(island, guests, way, detached)
    if not detached:
        assert outside.notes[0] == "unbooked"  # `advance` waits for it
    parent.wait(SOON_S)
    assert outside.notes[0] == "unbooked"
    assert f"a request to the run {parent.id!r} of guests['parent'] is unanswered" in caplog.text


def test_an_undo_waits_while_the_asked_run_has_a_step_of_its_own(island, guests):
    parent = guests["parent"].serve_while_waiting.start(guests["child"])
    parent.signal("own handle", parent)
    outside.wait("booking")
    island.advance(120_000, hanging=["book_slowly", "result"])
    outside.release("booking")
    parent.result(SOON_S)
    assert outside.notes == ["booked", "unbooked"]


@in_host_and_detached
@pytest.mark.parametrize("limit", ["max_runs", "api"])
def test_a_waiting_undo_does_not_block_the_asked_run(island, limit, detached):
    options = {"limit": "api"} if limit == "api" else {}
    limits = {"limits": {"api": paxos_ray.Limit(at_once=1)}} if options else {"max_runs": 1}
    guests = island.actors("guests", Guest, **limits)
    guest = guests["a"].book_on_signal.start(options | {"detached": detached})
    reaches(guest, "waiting")
    server = guests["b"].serve.start(**options)
    guest.signal("run", server)
    until(lambda: "follows a request" in str(guest.status().waits_for))
    server.signal("go")
    guest.result(SOON_S)
    assert outside.notes == ["booked", "unbooked"]


def test_an_undo_starts_if_the_asked_run_is_queued_behind_it(island, guests):
    guests["a"].ask_successor.start()
    island.advance(120_000)
    assert outside.notes == ["unbooked"]


def test_any_other_long_wait_raises_an_alarm_and_can_be_released(island, guests):
    parent = start_parent(island, guests, "signal")
    (child,) = parent.children()
    request = f"a request to the run {parent.id!r} of guests['parent']"
    assert request in str(child.status().waits_for)
    services = island._hosts._services.values()
    until(lambda: any(f"waiting for {request}" in str(each.activity()) for each in services))
    assert outside.notes == []
    assert child.restart_step("note")
    child.result(SOON_S)


@pytest.mark.parametrize("keywords", [{}, {"idempotency_key": "order 1"}])
def test_an_undo_waits_for_a_request_whose_host_died(island, guests, monkeypatch, keywords):
    """The step times out before its next attempt has repeated the request."""
    from paxos_ray.durable.workflows.client.asking import Asking

    booking = island.actors("hotels", Hotel)["h"].book.start(True)
    guest = guests["a"].book.start(booking, {"timeout_s": 60}, **keywords)
    until(lambda: "'go'" in str(booking.status().waits_for))
    monkeypatch.setattr(Asking, "encoded_reply", lambda *_: asyncio.Event().wait())
    island.kill_hosts()
    island.advance(120_000, hanging="ask")
    assert outside.notes == []
    booking.signal("go")
    guest.result(SOON_S)
    assert outside.notes == ["booked", "unbooked"]


def test_an_undo_waits_after_the_requests_own_timeout(island, guests):
    booking = island.actors("hotels", Hotel)["h"].book.start(True)
    guest = guests["a"].book.start(booking, {}, timeout_s=0)
    until(lambda: "follows a request" in str(guest.status().waits_for))
    booking.signal("go")
    guest.result(SOON_S)
    assert outside.notes == ["booked", "unbooked"]


def test_a_request_from_another_run_leaves_a_failed_child_to_its_handler(island, guests):
    owner = guests["owner"].own.start(island.actors("hotels", Hotel)["h"])
    island.advance(2_000)
    shared = owner.result(SOON_S)
    guest = guests["a"].book.start(shared, {})
    outside.faults.add("booked")
    shared.signal("go")
    with pytest.raises(WrongRunState):
        guest.result(SOON_S)
    assert "does not retry the run 'shared' of hotels['h']" in guest.status().error
    outside.faults.clear()
    island.advance(3_601_000)
    guest.retry()
    guest.result(SOON_S)
    assert outside.notes == ["booked"]
