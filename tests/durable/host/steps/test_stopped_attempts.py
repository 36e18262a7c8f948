"""An attempt that has started is followed to its end, and cleanups and retries wait for it."""

import inspect

import pytest

import paxos_ray
from paxos_ray.durable.host.steps import step_threads
from paxos_ray.durable.workflows import steps
from tests.durable import outside
from tests.durable.bookings import PRELUDE
from tests.durable.runs import attempts, reaches
from tests.support.soon import SOON_S, until

SAGA = """
        try:
            {booking}
        except (asyncio.CancelledError, Exception):
            await step(note, "unbook")
            raise
"""


def test_the_cleanup_of_a_cancelled_run_waits_for_the_booking(island, start):
    run = start(PRELUDE + SAGA.format(booking="await step(book, 'hotel')"))
    outside.wait("hotel")
    run.cancel()
    island.advance(29_000, hanging="book")
    assert outside.notes == []
    outside.release("hotel")
    reaches(run, "cancelled")
    assert outside.notes == ["hotel", "unbook"]
    assert attempts(run) == [[("completed", True)], [("completed", False)]]
    assert run.steps()[0].result == "hotel"


def test_the_cleanup_after_an_error_waits_for_the_other_branches(island, start):
    outside.faults.add("fail")
    booking = """async with asyncio.TaskGroup() as group:
                group.create_task(step(book, 'hotel')); group.create_task(step(fail, 'hotel'))"""
    run = start(PRELUDE + SAGA.format(booking=booking))
    island.advance(0, hanging="book")
    assert outside.notes == ["fail"]
    outside.release("hotel")
    reaches(run, "failed")
    assert outside.notes == ["fail", "hotel", "unbook"]


@pytest.mark.parametrize("branch", ["group.create_task(pay())", "await pay()"])
def test_the_cleanup_waits_if_the_error_has_passed_another_cleanup(island, start, branch):
    outside.faults.add("fail")
    booking = f"""async def pay():
                try:
                    await step(fail, 'hotel')
                finally:
                    await step(note, 'refund')
            async with asyncio.TaskGroup() as group:
                group.create_task(step(book, 'hotel')); {branch}"""
    run = start(PRELUDE + SAGA.format(booking=booking))
    island.advance(0, hanging="book")
    assert outside.notes == ["fail", "refund"]
    outside.release("hotel")
    reaches(run, "failed")
    assert outside.notes == ["fail", "refund", "hotel", "unbook"]


def test_a_coroutine_that_is_cancelled_before_its_first_line_does_nothing(island, start):
    booking = """async def send(): return note('hotel')
            def prepare(): return book('prepare') and send()
            await step(prepare)"""
    run = start(PRELUDE + SAGA.format(booking=booking))
    outside.wait("prepare")
    run.cancel()
    island.advance(0, hanging="prepare")
    outside.release("prepare")
    reaches(run, "cancelled")
    assert outside.notes == ["prepare", "unbook"]
    assert attempts(run) == [[("cancelled", False)], [("completed", False)]]


def test_the_cleanup_waits_for_the_thread_of_a_coroutine(island, start):
    booking = "await step(asyncio.to_thread, book, 'hotel')"
    run = start(PRELUDE + SAGA.format(booking=booking))
    outside.wait("hotel")
    run.cancel()
    island.advance(29_000, hanging="to_thread")
    assert outside.notes == []
    outside.release("hotel")
    reaches(run, "cancelled")
    assert outside.notes == ["hotel", "unbook"]


def test_the_cleanup_waits_for_a_call_of_another_actor(island, deploy):
    class Hotel:
        def book(self):
            from tests.durable import outside

            outside.hold("hotel")
            outside.notes.append("hotel")

    hotel = island.actors("hotels", Hotel)["h"]
    run = deploy(SAGA.format(booking="await step(x.book)"))["a"].place.start(hotel)
    outside.wait("hotel")
    run.cancel()
    until(lambda: len(run.steps()) == 2)
    outside.release("hotel")
    reaches(run, "cancelled")
    assert outside.notes == ["hotel", "unbook"]
    assert attempts(run)[0] == [("completed", True)]


def test_the_cleanup_does_not_wait_for_a_child(deploy):
    booking = "await (context().receive('never') if x else step(context().actors['b'].place, 1))"
    orders = deploy(SAGA.format(booking=booking))
    run = orders["a"].place.start()
    until(lambda: orders.runs("waiting"))
    run.cancel()
    reaches(run, "cancelled")
    assert attempts(run)[0] == [("cancelled", False)]


def test_an_attempt_is_abandoned_after_its_grace(island, start):
    run = start(PRELUDE + SAGA.format(booking="await step.options(grace_s=600)(book, 'hotel')"))
    outside.wait("hotel")
    run.cancel()
    island.advance(601_000, hanging="book")
    assert outside.notes == ["unbook"]
    assert attempts(run)[0] == [("abandoned", False)]
    outside.release("hotel")
    until(lambda: attempts(run)[0] == [("completed", True)])


def test_nothing_waits_for_an_attempt_after_a_timeout(island, start):
    booking = "await asyncio.wait_for(step(book, 'hotel'), 1)"
    run = start(PRELUDE + SAGA.format(booking=booking))
    island.advance(1_000, hanging="book")
    assert (run.status().state, outside.notes) == ("failed", ["unbook"])


MAILS = """
        mails = [step(book, name, x) for name in "abcd"]
        return await asyncio.gather(*mails, step(fail, "d"))
"""


def fail_beside_mails(start, asks):
    outside.faults.add("fail")
    run = start(PRELUDE + MAILS, asks)
    reaches(run, "failed")
    outside.faults.clear()
    return run


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_retry_uses_late_results(island, start, is_killed):
    run = fail_beside_mails(start, asks=False)
    if not is_killed:
        run.retry()  # before they have ended
        island.advance(0, hanging="book")
    for name in "abcd":
        outside.release(name)
    if is_killed:
        until(lambda: attempts(run)[:4] == 4 * [[("completed", True)]])
        island.kill_hosts()
        run.retry()
    assert run.result(SOON_S) == [*"abcd", "fail"]
    assert sorted(outside.notes) == [*"abcd", "fail", "fail"]
    assert attempts(run)[:4] == 4 * [[("completed", True)]]


def test_a_retry_does_not_use_the_result_of_a_step_that_has_noticed(start):
    run = fail_beside_mails(start, asks=True)
    for name in "abcd":
        outside.release(name)
    run.retry()
    assert run.result(SOON_S) == [*"abcd", "fail"]
    assert attempts(run)[0] == [("cancelled", False), ("completed", False)]


def test_a_late_outcome_does_not_reach_another_run_with_the_id(island, deploy):
    actor = deploy(PRELUDE + "        return await step.options(key='same')(book, x)")["a"]
    first = actor.place.options(run_id="id").start("old")
    outside.wait("old")
    first.cancel(force=True)
    reaches(first, "cancelled")
    first.delete()
    second = actor.place.options(run_id="id").start("new")
    outside.wait("new")
    outside.release("old")
    (service,) = island._hosts._services.values()
    until(lambda: not service.host.turns.runs.steps.stopped.deadlines)
    island.advance(0, hanging="same")
    assert attempts(second) == [[("running", False)]]


RELEASING = """
    await step(note, "lock")
    try:
        await step(context().island.counter("charged").increment)
        count()
        return await step(note, "ship"), await context().receive("go")
    finally:
        await step(context().island.counter("released").increment)
"""


def test_a_retry_that_runs_nothing_says_how_to_go_back(island, start):
    outside.faults.add("ship")
    run = start(RELEASING)
    reaches(run, "failed")
    outside.faults.clear()
    run.retry()
    ship = run.steps()[2].id
    with pytest.raises(Exception, match="ship") as caught:
        run.result(SOON_S)
    assert type(caught.value).__name__ == "Declined"
    assert f"retry(from_step={ship!r})" in run.status().error
    run.retry(from_step=ship)
    island.advance(0)
    island.kill_hosts()
    run.signal("go", 7)
    assert run.result(SOON_S) == ("ship", 7)
    assert outside.notes == ["lock", "ship", "ship"]
    counts = [island.counter(name).value() for name in ("charged", "sent", "released")]
    assert counts == [1, 1, 2]


def test_a_retry_goes_back_to_a_step_that_has_completed(island, start):
    outside.faults.add("ship")
    run = start(RELEASING.replace('await step(note, "lock")', 'await step(hold, "lock")'))
    run.signal("go", 7)
    outside.release("lock")
    reaches(run, "failed")
    outside.faults.clear()
    run.retry(from_step="charged.increment")
    assert run.result(SOON_S) == ("ship", 7)
    counts = [island.counter(name).value() for name in ("charged", "sent", "released")]
    assert counts == [2, 2, 2]
    assert [len(step.attempts) for step in run.steps()] == [1, 2, 2, 2]


def test_steps_concurrent_with_the_chosen_one_keep_their_results(island, start):
    outside.faults.add("fail")
    run = start(f"""{PRELUDE}
        done = await asyncio.gather(step(fail, "a"), step(book, "a"), return_exceptions=True)
        await step(note, "report")
        if isinstance(done[0], Exception): raise done[0]
        return done
    """)
    island.advance(0, hanging="book")
    outside.release("a")
    reaches(run, "failed")
    outside.faults.clear()
    run.retry(from_step="fail")
    assert run.result(SOON_S) == ["fail", "a"]
    assert outside.notes == ["fail", "a", "report", "fail", "report"]


def test_a_retry_goes_back_before_a_timeout(island, start):
    run = start("return await asyncio.wait_for(step(hold, 'slow'), 60)")
    island.advance(100_000, hanging="hold")
    assert run.status().state == "failed"
    outside.release("slow")
    run.retry(from_step="hold")
    assert run.result(SOON_S) == "slow"


def test_going_back_is_rejected(start):
    run = start("await step(note, 1); await step(note, 2); await step(len, 'x')")
    run.result(SOON_S)
    for name in ("note", "other"):
        with pytest.raises(paxos_ray.InvalidArgument, match="Pass the id of one"):
            run.retry(from_step=name)
    with pytest.raises(paxos_ray.WrongRunState):
        run.retry(from_step="len")


def test_the_grace_starts_with_the_cancellation(island, start):
    run = start(PRELUDE + SAGA.format(booking="await step(book, 'hotel')"))
    outside.wait("hotel")
    (service,) = island._hosts._services.values()
    queue = service.host.turns.runs.steps
    (attempt,) = queue.running
    until(lambda: service.host.turns.now > attempt.began + 0.2)
    run.cancel()
    assert until(queue.stopped.deadlines.copy)[attempt] > attempt.began + 30.1


def test_a_step_that_only_waits_for_a_thread_is_not_blamed(island, start, monkeypatch):
    monkeypatch.setattr(steps, "MAX_LOSSES", 3)
    monkeypatch.setattr(step_threads, "MAX_STEP_THREADS", 1)
    run = start(
        "return await asyncio.gather(step(hold, 'a'), step(note, 'b'), return_exceptions=1)"
    )
    for count in range(3):
        until(lambda count=count: run.status().outputs == 1 + 2 * count)
        island.kill_hosts()
    first, second = run.result(SOON_S)
    assert (type(first), second) == (paxos_ray.HostCrashed, "b")


def test_a_step_is_not_blamed_for_deployments(deploy, monkeypatch):
    monkeypatch.setattr(steps, "MAX_LOSSES", 2)
    body = "return await step(hold, 'long'), {}"
    run = deploy(body.format(0), drain_s=0.01)["a"].place.start()
    for count in range(3):
        until(lambda count=count: run.status().outputs == 1 + 2 * count)
        deploy(body.format(count + 1), drain_s=0.01)
    outside.release("long")
    assert run.result(SOON_S) == ("long", 3)


def test_an_abandoned_attempt_that_calls_the_island_has_a_late_outcome(island, start):
    booking = """def pay(): return book('hotel') and context().actors['b'].add(1)
            await step(pay)"""
    run = start(PRELUDE + SAGA.format(booking=booking))
    outside.wait("hotel")
    run.cancel()
    island.advance(31_000, hanging="pay")
    outside.release("hotel")
    until(lambda: attempts(run)[0] == [("completed", True)])


def test_the_threads_of_stopped_coroutines_do_not_hold_up_other_steps(island, start):
    run = start(
        PRELUDE
        + """
        bookings = [step(asyncio.to_thread, book, "hotel") for _ in range(33)]
        try:
            await asyncio.wait_for(asyncio.gather(*bookings), 1)
        except TimeoutError:
            return await step(asyncio.to_thread, note, "give up")
    """
    )
    outside.wait("hotel")
    island.advance(1_000, hanging="to_thread")
    until(lambda: outside.notes)
    assert outside.notes == ["give up"]
    assert run.result(SOON_S) == "give up"


def test_a_killed_host_closes_the_coroutine_that_a_step_returns_afterwards(island, start):
    run = start(
        """
        async def pay():
            return note("pay")
        def prepare():
            from tests.durable import outside
            coroutine = pay()
            outside.notes.append(coroutine)
            outside.hold("prepare")
            return coroutine
        await step(asyncio.sleep, 0)  # so that the host has an event loop, which ends with it
        return await step(prepare)
    """
    )
    outside.wait("prepare")
    island.kill_hosts()
    until(lambda: len(outside.notes) == 2)
    coroutines = list(outside.notes)
    outside.release("prepare")
    assert run.result(SOON_S) == "pay"
    until(lambda: {*map(inspect.getcoroutinestate, coroutines)} == {inspect.CORO_CLOSED})
