"""A step that is marked as an undo waits for the run's earlier attempts. One that is not marked
starts immediately, and the host warns of an attempt that completes afterwards."""

import asyncio
import time
from itertools import product

import pytest

import paxos_ray
from paxos_ray.durable.runtime.steps import callee_waits
from paxos_ray.durable.runtime.steps.step_tasks import StepTasks
from paxos_ray.machines.actors.store import ActorStore
from tests.durable import outside
from tests.durable.bookings import PRELUDE
from tests.durable.runs import attempts, reaches
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

SAGA = """
        booking = step.options(key="book", detached={detached})
        try:
            {booking}
        except Exception:
            await step.options({options})(note, "unbook")
            {then}
"""

TIMEOUT_S = "await booking.options(timeout_s=1)(book, 'hotel')"
TIMEOUT = "async with asyncio.timeout(1): await booking(book, 'hotel')"
GATHER = "await asyncio.gather(booking(book, 'hotel'), step(decline))"
BOOKINGS = {
    "timeout_s": TIMEOUT_S,
    "asyncio.timeout": TIMEOUT,
    "to_thread": "await asyncio.wait_for(booking(asyncio.to_thread, book, 'hotel'), 1)",
    "gather": GATHER,
    "nested gather": GATHER.replace("booking(book, 'hotel')", "asyncio.gather({})").format(
        "asyncio.wait_for(booking(book, 'hotel'), 1e6)"
    ),
}
LEFT_BEHIND = {
    "shield": "await asyncio.wait_for(asyncio.shield(booking(book, 'hotel')), 1)",
    "wait": "await asyncio.wait([asyncio.create_task(booking(book, 'hotel'))], timeout=1); 1 / 0",
}

DECLINE = """
        def decline():
            from tests.durable import outside
            outside.wait("hotel")
            raise Declined
"""


def source(booking, options="undo=True", detached=False, then="raise"):
    saga = SAGA.format(booking=booking, options=options, detached=detached, then=then)
    return PRELUDE + DECLINE + saga


@pytest.fixture
def give_up(island, start):
    """Start a saga, and let it give up its booking, which is still running."""

    def give_up(*args, **kwargs):
        run = start(source(*args, **kwargs))
        outside.wait("hotel")
        island.advance(2_000, hanging="book")
        return run

    return give_up


def warnings_in(caplog):
    return [each.message for each in caplog.records if "completed after" in each.message]


@pytest.mark.parametrize("way", [*BOOKINGS, *LEFT_BEHIND])
def test_an_undo_waits_for_the_booking_even_beyond_its_grace(island, give_up, caplog, way):
    run = give_up((BOOKINGS | LEFT_BEHIND)[way])
    island.advance(600_000, hanging="book")
    assert outside.notes == []
    outside.release("hotel")
    reaches(run, "failed")
    assert outside.notes == ["hotel", "unbook"]
    assert not warnings_in(caplog)


@pytest.mark.parametrize("then", ["raise", "await context().receive('never')"])
@pytest.mark.parametrize("way", BOOKINGS)
def test_an_unmarked_step_starts_immediately_and_causes_a_warning(give_up, caplog, way, then):
    run = give_up(BOOKINGS[way], options="", then=then)
    assert (outside.notes, warnings_in(caplog)) == (["unbook"], [])
    outside.release("hotel")
    (warning,) = until(lambda: warnings_in(caplog))
    assert f"the step book of the run {run.id!r} of orders['a']" in warning
    assert "If note undoes it, mark it with step.options(undo=True)" in warning


def test_a_thread_that_ends_before_its_cancellation_arrives_causes_a_warning(
    give_up, caplog, monkeypatch
):
    cancel = StepTasks.cancel

    def cancel_late(tasks, attempt):
        until(lambda: not attempt.task.threads)
        cancel(tasks, attempt)

    monkeypatch.setattr(StepTasks, "cancel", cancel_late)
    give_up(BOOKINGS["to_thread"], options="")
    outside.release("hotel")
    assert "If note undoes it" in until(lambda: warnings_in(caplog))[0]


@pytest.mark.parametrize(
    "booking",
    [
        "await booking.options(timeout_s=1, attempts=2)(book, 'hotel')",
        GATHER.replace("decline))", "decline), return_exceptions=True)"),
        "await asyncio.gather(booking(book, 'hotel'), fall_back())",
    ],
)
def test_later_attempts_and_other_branches_cause_no_warning(island, start, caplog, booking):
    fall_back = """
        async def fall_back():
            try: await step(decline)
            except Declined: await step(note, "other")
"""
    run = start(fall_back + source(booking))
    outside.wait("hotel")
    island.advance(1_500, hanging="book")
    outside.release("hotel")
    run.result(SOON_S)
    until(lambda: all(state == "completed" for state, _ in attempts(run)[0]))
    assert not warnings_in(caplog)


def test_a_branch_that_books_after_the_undo_causes_a_warning(island, start, caplog):
    branch = """
        async def branch():
            await booking(book, "hotel")
            await step(note, "flight")
"""
    gather = "await asyncio.gather(branch(), step(decline))"
    start(branch + source(gather, then="await context().receive('never')"))
    island.advance(0, hanging="book")
    outside.release("hotel")
    assert "asyncio.TaskGroup" in until(lambda: warnings_in(caplog))[0]


def test_an_undo_waits_for_later_attempts_and_for_a_limit(island, start):
    outside.faults.add("hotel")
    booking = GATHER.replace("booking(", "booking.options(attempts=2, pause_s=60, limit='one')(")
    body = source(booking, options="undo=True, limit='one'")
    run = start(body, limits={"one": paxos_ray.Limit(at_once=1)})
    island.advance(0, hanging="book")
    outside.release("hotel")
    island.advance(0)
    island.kill_hosts()
    outside.faults.clear()
    island.advance(60_000)
    reaches(run, "failed")
    assert outside.notes == ["hotel", "hotel", "unbook"]


def test_an_undo_waits_for_a_booking_that_runs_again_after_a_kill(island, give_up):
    run = give_up(GATHER)
    assert run.status().waits_for == "the step book, before the undo note"
    island.kill_hosts()
    island.advance(0, hanging="book")
    assert attempts(run) == [[("lost", False), ("running", False)], [("failed", False)]]
    outside.release("hotel")
    reaches(run, "failed")
    assert attempts(run)[0][1] == ("completed", False)


@pytest.mark.parametrize("options", ["undo=True", "undo=True, detached=True"])
@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("booking", [TIMEOUT, GATHER], ids=["timeout", "gather"])
def test_an_undo_waits_for_a_detached_step(island, give_up, booking, is_killed, options):
    run = give_up(booking, options, detached=True)
    if is_killed:
        island.kill_hosts()
        until(lambda: any(event.kind == "resume" for event in run.history().events))
    time.sleep(0.1)  # nothing must happen
    assert outside.notes == []
    outside.release("hotel")
    reaches(run, "failed")
    assert outside.notes == ["hotel", "unbook"]


def test_undos_wait_neither_for_each_other_nor_for_later_steps(island, start):
    run = start("""
        undo = step.options(undo=True)
        await asyncio.gather(undo(hold, "first"), undo(note, "second"), step(hold, "later"))
    """)
    island.advance(0, hanging="hold")
    assert outside.notes == ["second"]
    assert run.status().state == "running"


@pytest.mark.parametrize("booking", [TIMEOUT, GATHER], ids=["timeout", "gather"])
@pytest.mark.parametrize(
    "then", ["await context().receive('never')", "context().continue_as_new()"]
)
def test_a_cancellation_waits_for_the_undos(island, give_up, booking, then):
    run = give_up(booking, then=f"await step.options(undo=True)(note, 'refund'); {then}")
    run.cancel()
    island.advance(0, hanging="book")
    outside.release("hotel")
    reaches(run, "cancelled")
    assert outside.notes == ["hotel", "unbook", "refund"]


def test_a_deployment_waits_for_the_attempt_that_an_undo_waits_for(island, give_up):
    give_up(TIMEOUT)
    island.advance(60_000, hanging="book")
    (service,) = island._hosts._services.values()
    assert [each.method for slot in service.host.slots.values() for each in slot.steps] == ["book"]


def test_an_undo_behind_a_hanging_thread_is_reported_and_can_be_let_go(island, give_up, caplog):
    run = give_up(TIMEOUT)
    island.advance(60_000, hanging="book")
    (service,) = island._hosts._services.values()
    assert "waiting for a cancelled attempt at book" in str(service.activity())
    assert run.restart_step("note")
    reaches(run, "failed")
    outside.release("hotel")
    until(lambda: warnings_in(caplog))
    assert outside.notes == ["unbook", "hotel"]


def test_a_paused_run_names_the_undo_that_its_new_code_asks_for(deploy):
    body = "await {}; await context().receive('go')"
    run = deploy(body.format("step(note, 1)"))["a"].place.start()
    reaches(run, "waiting")
    deploy(body.format("step.options(undo=True)(len, '')"))
    run.signal("go")
    assert "the code waits for the step len" in reaches(run, "paused").error


class Hotel:
    def reserve(self):
        from tests.durable import outside

        outside.hold("hotel")
        outside.notes.append("hotel")

    @paxos_ray.workflow
    async def book(self):
        from tests.durable import outside

        await paxos_ray.context().receive("go")
        outside.release("hotel")
        await paxos_ray.step(self.reserve)


CHILDREN = {
    "timeout_s": "await booking.options(timeout_s=1)(x.book)",
    "call": "await asyncio.wait_for(booking(x.book), 1)",
    "result": "await asyncio.wait_for(booking(x.book.start().result), 1)",
    "coroutine": """async def call(): await x.book.remote()
            await asyncio.wait_for(booking(call), 1)""",
}


def nothing_happens():
    time.sleep(0.2)
    return outside.notes == []


@pytest.fixture
def leave_child(island, start):
    """Start a saga, and let it give up its child. Returns both runs."""

    def leave_child(way, options="undo=True", is_killed_first=False):
        hotels = island.actors("hotels", Hotel)
        run = start(source(CHILDREN[way], options), hotels["h"])
        (child,) = until(lambda: hotels.runs("waiting"))
        if is_killed_first:
            island.kill_hosts()
        island.advance(2_000, hanging=["book", "note"])
        until(lambda: len(run.steps()) == 2)
        return run, hotels.run(child.key, child.id)

    return leave_child


@pytest.mark.parametrize(
    ("way", "kill"),
    [*product(CHILDREN, ["never", "after"]), *product(["timeout_s", "call", "result"], ["before"])],
)
def test_an_undo_waits_for_a_child(island, leave_child, way, kill):
    run, child = leave_child(way, is_killed_first=kill == "before")
    if kill == "after":
        island.kill_hosts()
    assert nothing_happens()
    assert "hotels['h']" in run.status().waits_for
    child.signal("go")
    reaches(run, "failed")
    assert outside.notes == ["hotel", "unbook"]


def test_a_detached_undo_waits_for_a_child(island, leave_child):
    run, child = leave_child("call", "undo=True, detached=True")
    island.kill_hosts()
    assert nothing_happens()
    child.signal("go")
    reaches(run, "failed")
    assert outside.notes == ["hotel", "unbook"]


def test_an_undo_behind_a_child_is_reported_and_can_be_let_go(island, leave_child):
    run, child = leave_child("result", "undo=True, grace_s=0.01")
    services = island._hosts._services.values()
    text = f"waiting for the run {child.id!r} of hotels['h']"
    until(lambda: any(text in str(each.activity()) for each in services))
    assert run.restart_step("note")
    reaches(run, "failed")


def test_an_undo_waits_for_a_call_from_before_its_host(island, start):
    hotel = island.actors("hotels", Hotel)["h"]
    other = hotel.book.start()
    reaches(other, "waiting")
    run = start(source("await asyncio.wait_for(booking(x.reserve), 1)"), hotel)
    island.advance(2_000, hanging=["book", "note"])
    until(lambda: len(run.steps()) == 2)
    island.kill_hosts()
    assert nothing_happens()
    outside.release("hotel")
    other.signal("go")
    reaches(run, "failed")
    assert outside.notes[-1] == "unbook"


DETACHED_WAITS = {"call": "x.book()", "result": "x.book.start().result()"}


def noted_callees(island):
    return len(island._server._replica.standard("orders", ActorStore)._tables.step_callees)


@pytest.fixture
def leave_detached_child(island, start):
    """Start a saga, and let it give up a detached step that waits for a child. Returns both runs
    when the step's process has exited."""

    def leave(way, options="undo=True", then="raise", is_killed_first=False):
        hotels = island.actors("hotels", Hotel)
        booking = f"await asyncio.wait_for(booking(lambda: {DETACHED_WAITS[way]}), 1)"
        run = start(source(booking, options, detached=True, then=then), hotels["h"])
        (child,) = until(lambda: hotels.runs("waiting"))
        if is_killed_first:
            island.kill_hosts()
        island.advance(60_000, hanging=["book", "note"])
        until(lambda: not island._hosts.processes.clients)
        return run, hotels.run(child.key, child.id)

    return leave


@pytest.mark.parametrize("options", ["undo=True", "undo=True, detached=True"])
@pytest.mark.parametrize("kill", ["never", "before", "after"])
@pytest.mark.parametrize("way", DETACHED_WAITS)
def test_an_undo_waits_for_the_child_of_a_detached_step(
    island, leave_detached_child, way, kill, options
):
    run, child = leave_detached_child(way, options, is_killed_first=kill == "before")
    if kill == "after":
        island.kill_hosts()
    assert nothing_happens()
    child.signal("go")
    reaches(run, "failed")
    assert outside.notes == ["hotel", "unbook"]
    run.delete()
    assert noted_callees(island) == 0


def test_an_undo_waits_for_the_calls_that_a_failed_process_has_left(island, start, monkeypatch):
    monkeypatch.setattr("paxos_ray.durable.runtime.detached.attempt_reports._CALLEES_PER_NOTE", 2)
    monkeypatch.setattr("paxos_ray.machines.actors.methods.step_methods.PAGE_ENTRIES", 2)
    hotels = island.actors("hotels", Hotel)
    booking = "await booking(lambda: ([x[key].book.remote() for key in range(5)], 1 / 0))"
    run = start(source(booking, "undo=True, grace_s=0.01", detached=True), hotels)
    services = island._hosts._services.values()
    until(lambda: len(hotels.runs("waiting")) == 5 and len(run.steps()) == 2)
    for child in sorted(run.children(), key=lambda each: each.key):
        assert "unbook" not in outside.notes
        waits_for = f"hotels[{child.key}]"
        until(lambda text=waits_for: any(text in str(each.activity()) for each in services))
        child.signal("go")
    reaches(run, "failed")
    assert outside.notes == [*5 * ["hotel"], "unbook"]


def test_undos_behind_the_child_of_a_process_are_let_go_together(island, leave_detached_child):
    then = "await step.options(undo=True)(note, 'refund')"
    run, child = leave_detached_child("result", "undo=True, grace_s=0.01", then)
    services = island._hosts._services.values()
    text = f"waiting for the run {child.id!r} of hotels['h']"
    until(lambda: any(text in str(each.activity()) for each in services))
    assert run.restart_step("note")
    reaches(run, "completed")
    assert outside.notes == ["unbook", "refund"]


@pytest.mark.parametrize("way", DETACHED_WAITS)
def test_an_undo_ignores_the_finished_waits_of_a_process(island, start, way):
    hotels = island.actors("hotels", Hotel)
    booking = f"await booking(lambda: ({DETACHED_WAITS[way]}, x.book.start(), 1 / 0))"
    run = start(source(booking, detached=True), hotels["h"])
    (child,) = until(run.children)
    until(lambda: noted_callees(island))
    child.signal("go")
    reaches(run, "failed")
    assert noted_callees(island) == 0


def test_an_undo_ignores_the_child_of_a_later_detached_step(island, start):
    body = """
        undo, later = step.options(undo=True), step.options(detached=True)
        await asyncio.gather(step(hold, "first"), undo(note, "undo"), later(lambda: x.book()))
    """
    start(body, island.actors("hotels", Hotel)["h"])
    until(lambda: noted_callees(island))
    outside.release("first")
    until(lambda: outside.notes == ["undo"])


def test_a_process_that_outlasts_its_run_leaves_no_rows(island, start):
    hotels = island.actors("hotels", Hotel)
    body = "await step.options(detached=True)(lambda: (hold('late'), x.book.remote(), 1 / 0))"
    run = start(body, hotels["h"])
    outside.wait("late")
    run.cancel(force=True)
    reaches(run, "cancelled")
    outside.release("late")
    until(lambda: hotels.runs() and not island._hosts.processes.clients)
    assert noted_callees(island) == 0


def test_advance_waits_for_an_undo_whose_child_has_finished(island, start, monkeypatch):
    async def slowly(*args, taken_run=callee_waits.taken_run):
        run = await taken_run(*args)
        await asyncio.sleep(0.5)
        return run

    monkeypatch.setattr(callee_waits, "taken_run", slowly)
    run = start("""
        if x: return await asyncio.sleep(2)
        try: await asyncio.wait_for(step(context().actors["b"].place.start(1).result), 1)
        except TimeoutError: await step.options(undo=True)(note, "undo")
    """)
    island.advance(2_000)
    assert run.status().state == "completed"
