"""What attempts, retries and new code must neither lose nor repeat."""

import pytest

import paxos_ray
from paxos_ray.durable.runtime.state import storing
from paxos_ray.durable.workflows import reports
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.replica import idempotency
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.support.soon import SOON_S, until

pytestmark = ignores_unheard_errors


def retried(run):
    reaches(run, "failed")
    outside.faults.clear()
    run.retry()
    return run.result(SOON_S)


def test_calls_of_a_step_with_other_objects_are_other_calls(island, start):
    outside.faults.add(1)
    run = start("""
        def work():
            from types import SimpleNamespace
            context().actors["b"].add(SimpleNamespace(n=context().attempt))
            note(context().attempt)
        await step.options(attempts=2, pause_s=0)(work)
    """)
    run.result(SOON_S)
    assert [each.n for each in island.actors("orders")["b"].read()] == [1, 2]


@pytest.mark.parametrize(("has_keys", "calls"), [(True, 1), (False, 2)])
def test_a_step_can_do_without_keys(start, has_keys, calls):
    outside.faults.add("pay")
    work = "lambda: (context().island.counter('sent').increment(), note('pay'))"
    run = start(f"return await step.options(idempotency_keys=x)({work})", has_keys)
    assert retried(run) == (calls, "pay"), "the value of the counter, and the note"


def test_a_message_before_a_recorded_one_does_not_repeat_that(island, deploy, start):
    body = "context().actors['b'].add.send('refund'); await context().receive('go')"
    run = start(body)
    reaches(run, "waiting")
    orders = deploy(f"context().actors['c'].add.send('log'); {body}")
    run.signal("go")
    island.advance(0)
    assert orders["b"].read() == ["refund"]
    assert orders["c"].read() == ["log"]


def test_signals_outlast_a_failure(deploy):
    body = "return [6 // {} for _ in range(3) if (n := await context().receive('n'))]"
    orders = deploy("if x: return await step(hold, x)\n" + body.format("0"))
    orders["a"].place.start("first")
    run = orders["a"].place.start()
    for number in (1, 2, 3):
        run.signal("n", number)
    outside.release("first")
    reaches(run, "failed")
    deploy(body.format("n"))
    assert retried(run) == [6, 3, 2]


def test_an_expired_key_does_not_name_the_run_of_another_call(island, deploy):
    place = deploy("return x")["a"].place.options(idempotency_key="k")
    assert place(1) == 1
    island.advance(7_200_000)
    assert place(2) == 2


def test_timers_stand_still_until_a_retry(island, start):
    outside.faults.add("pay")
    run = start("async with asyncio.timeout(60): await step(note, 'pay'); await asyncio.sleep(1)")
    reaches(run, "failed")
    island.advance(120_000)
    outside.faults.clear()
    run.retry()
    island.advance(1_000)
    assert run.result(SOON_S) is None


def test_an_error_that_was_handled_before_a_wait_stays(island, start):
    outside.faults.add("pay")
    run = start("try: await step(note, 'pay')\nexcept Declined: await asyncio.sleep(1); 1 / 0")
    island.advance(1_000)
    with pytest.raises(ZeroDivisionError):
        retried(run)


def test_a_method_that_is_no_workflow_any_more_is_not_retried(deploy, start):
    run = start("1 / 0")
    reaches(run, "failed")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(paxos_ray, "workflow", lambda method: method)
        deploy("self.log.append(x)")
    with pytest.raises(paxos_ray.UnknownMethod):
        run.retry()


def test_deleting_a_run_frees_the_keys_that_were_kept_for_a_retry(island, start, monkeypatch):
    monkeypatch.setattr(idempotency, "CAPACITY_BYTES", 5 * idempotency.KEY_BYTES)
    increment = island.counter("sent").increment
    increment.options(idempotency_key="earlier")()
    run = start("await step(lambda: [context().actors['b'].add(n) for n in range(9)])")
    reaches(run, "failed")
    with pytest.raises(paxos_ray.TooManyKeys):
        increment.options(idempotency_key="later")()
    run.delete()
    assert [increment.options(idempotency_key=key)() for key in ("later", "earlier")] == [2, 1]


def test_a_run_says_that_it_waits_for_space_and_then_continues(island, start):
    run = start("await asyncio.sleep(1); await step(note, 'pay')")
    reaches(run, "waiting")
    island.map("ballast").put("a", bytes(3 << 20))
    island.set_quota(1 << 20)
    island.advance(1_000)
    assert outside.notes == []
    (listed,) = island.actors("orders").runs()
    assert "the island is full" in run.status().waits_for == listed.waits_for
    island.set_quota(None)
    island.advance(0)
    assert run.status().state == "completed"


@pytest.mark.parametrize(
    "new", ["await step(lambda: str('pay'))", "await step(lambda: note('other'))", "{0}; {0}"]
)
def test_another_lambda_or_an_inserted_step_pauses_a_run(island, deploy, start, new):
    old = "await step(lambda: note('pay'))"
    sleep = "; await asyncio.sleep(9)"
    run = start(old + sleep)
    reaches(run, "waiting")
    deploy(new.format(old) + sleep)
    island.advance(9_000)
    assert run.status().state == "paused"
    assert outside.notes == ["pay"]


@pytest.mark.parametrize("is_retried", [False, True])
def test_a_late_attempt_repeats_no_call_after_its_run_was_deleted(island, start, is_retried):
    outside.faults.update(["paid"] * is_retried)
    run = start(f"""
        def pay():
            from tests.durable import outside
            note("begun")
            if is_late := outside.notes.count("begun") == {1 + is_retried}: outside.hold("late")
            context().island.counter("paid").increment()
            if is_late: outside.event("done").set()
            note("paid")
        await step.options(timeout_s=100, attempts={2 - is_retried})(pay)
    """)
    if is_retried:
        reaches(run, "failed")
        run.retry()
    outside.wait("late")
    island.advance(100_000, hanging="pay")
    island.advance(1_000)
    run.delete()
    outside.release("late")
    outside.wait("done")
    assert island.counter("paid").value() == 1


@pytest.mark.parametrize("needed_level", [LEVEL, LEVEL + 1])
def test_a_retry_during_a_deletion_keeps_its_keys(island, start, monkeypatch, needed_level):
    monkeypatch.setattr(Feature, "CHECKED_DELETIONS", needed_level)

    async def read_and_retry(*arguments):
        keys = await reports.read_kept_keys(*arguments)
        run.retry()
        outside.wait("late")
        run.cancel()
        reaches(run, "cancelled")
        return keys

    run = start("""
        def pay():
            from tests.durable import outside
            if is_late := bool(outside.notes): outside.hold("late")
            context().island.counter("paid").increment()
            if is_late: outside.event("done").set()
            raise Declined(note("paid"))
        await step(pay)
    """)
    reaches(run, "failed")
    monkeypatch.setattr(
        "paxos_ray.durable.workflows.client.run_requests.read_kept_keys", read_and_retry
    )
    run.delete()
    outside.release("late")
    outside.wait("done")
    assert island.counter("paid").value() == 1


def test_a_restart_repeats_only_its_step_and_none_of_its_calls(island, start):
    run = start("""
        def pay():
            from tests.durable import outside
            context().island.counter("paid").increment()
            if not outside.notes: hold(note("first"))
            return context().attempt
        return await asyncio.gather(step(pay), step(hold, "other"))
    """)
    outside.wait("first")
    outside.wait("other")
    assert run.restart_step(run.steps()[0].id)
    outside.release("first")
    outside.release("other")
    assert run.result(SOON_S) == [2, "other"]
    assert island.counter("paid").value() == 1
    assert [len(each.attempts) for each in run.steps()] == [2, 1]
    assert not run.restart_step("pay")


def test_a_step_that_blocks_a_deployment_is_restarted_with_the_new_code(island, deploy, start):
    run = start("return await step.options(key='work')(hang, 'old')")
    outside.wait("old")
    with pytest.raises(paxos_ray.TimedOut):
        deploy("return await step.options(key='work')(note, 'new')", timeout_s=0)
    orders = island.actors("orders")
    until(lambda: orders.activity()[orders.inspect("a").host].is_leaving)
    assert run.restart_step("work")
    outside.wait("old ended")
    until(lambda: orders.status().settled)
    island.advance(1_000)
    assert run.result(SOON_S) == "new"


def test_a_paused_run_says_which_running_step_the_code_is_missing(deploy, start):
    run = start("await step(hang, 'old')", drain_s=0.1)
    outside.wait("old")
    deploy("await context().receive('go')")
    error = reaches(run, "paused").error
    assert error == "the journal has the step hang, but the code waits for the signal 'go'"


def test_a_run_that_a_late_patch_has_paused_names_the_patch(deploy, start):
    body = "if {}: await step(note, 'check')\nreturn await context().receive('go')"
    run = start(body.format(True))
    reaches(run, "waiting")
    deploy(body.format("context().patched('check')"))
    run.signal("go", 7)
    assert "patched('check') is False" in reaches(run, "paused").error
    deploy(body.format(f"context().patched('check') or context().run_id == {run.id!r}"))
    assert run.result(SOON_S) == 7
    assert outside.notes == ["check"]


@pytest.mark.parametrize(
    "change",
    [
        "if not ({}): await step(note, 'removed')",
        "if {}: context().island.counter('sent').increment.send(1)",
        "if not ({}): return",
    ],
)
def test_a_late_patch_is_named_whatever_it_has_changed(deploy, start, change):
    body = change + "\nawait context().receive('first')\nawait context().receive('second')"
    run = start(body.format(True))
    reaches(run, "waiting")
    run.signal("first")
    until(lambda: "second" in run.status().waits_for)
    deploy(body.format("context().patched('late')"))
    run.signal("second")
    assert "patched('late') is False" in reaches(run, "paused").error


def test_a_restart_has_no_pause_and_uses_up_no_attempt(island, start):
    run = start("""
        def pay():
            if note(context().attempt) == 1: hold("first")
            raise Declined
        await step.options(attempts=3, pause_s=50)(pay)
    """)
    outside.wait("first")
    run.restart_step("pay")
    reaches(run, "waiting")
    assert outside.notes == [1, 2]
    island.kill_hosts()
    island.advance(150_000)
    assert run.status().state == "failed"
    assert outside.notes == [1, 2, 3, 4]


@pytest.mark.parametrize("is_handed_over", [False, True])
def test_an_interrupted_attempt_cannot_undo_the_calls_of_the_next(island, deploy, is_handed_over):
    body = """
        async def book():
            from tests.durable import outside
            paid = context().island.counter("paid")
            await paid.increment.remote(30)
            try:
                if not outside.notes: await hang(note("first"))
            except asyncio.CancelledError:
                try: await paid.increment.remote(-30)
                finally: outside.event("cleaned up").set()
                raise
        await step(book)
    """
    run = deploy(body, drain_s=0.1)["a"].place.start()
    outside.wait("first")
    if is_handed_over:
        deploy(body + "    return 1")
    else:
        run.restart_step("book")
    run.result(SOON_S)
    outside.wait("cleaned up")
    assert island.counter("paid").value() == 30


def test_a_name_of_several_running_steps_restarts_none(start):
    run = start("await asyncio.gather(step(hold, 'a'), step(hold, 'b'))")
    for name in "ab":
        outside.wait(name)
    with pytest.raises(paxos_ray.InvalidArgument, match="2 steps"):
        run.restart_step("hold")
    for name in "ab":
        outside.release(name)
    run.result(SOON_S)
    assert [len(each.attempts) for each in run.steps()] == [1, 1]


@pytest.mark.parametrize(
    "loop",
    [
        "while not task.done(): await asyncio.sleep(0)",
        "while not task.done(): await asyncio.wait([task], timeout=0)",
    ],
)
def test_a_method_that_polls_fails_and_can_be_fixed(deploy, start, monkeypatch, loop):
    monkeypatch.setattr("paxos_ray.durable.workflows.loop.MAX_CALLBACKS", 1_000)
    body = "await step(note, 'first'); task = asyncio.create_task(step(note, 'second'))\n"
    run = start(body + loop)
    with pytest.raises(paxos_ray.NestedCall, match=r"asyncio.sleep\(0\)"):
        run.result(SOON_S)
    deploy(body + "return await task")
    assert retried(run) == "second"
    assert outside.notes == ["first", "second"]


def test_new_code_that_polls_pauses_a_run(deploy, start, monkeypatch):
    monkeypatch.setattr("paxos_ray.durable.workflows.loop.MAX_CALLBACKS", 1_000)
    body = "return await context().receive('go')"
    run = start(body)
    reaches(run, "waiting")
    deploy("while True: await asyncio.sleep(0)")
    run.signal("go", 7)
    assert "asyncio.sleep(0)" in reaches(run, "paused").error
    deploy(f"await asyncio.sleep(0); {body}")
    assert run.result(SOON_S) == 7


def test_a_run_stores_more_changes_than_a_turn_may(island, deploy, monkeypatch):
    """All its changes come with its last turn, so it cannot spread them over several."""
    monkeypatch.setattr(storing, "CHANGE_BYTES", 100_000)
    orders = deploy("""
        if x == "fill":
            self.results = paxos_ray.DurableDict({"kept": b"1", "removed": b"2", 0: b"replaced"})
            self.log.append("first")
        elif x == "change":
            del self.results["removed"]
            self.log.append("second")
            for number in range(30):
                self.results[number] = await step(bytes, 100_000)
        else:
            return {key: len(value) for key, value in self.results.items()}
    """)
    orders["a"].place("fill")
    log_number = orders.inspect("a").collections["log"].number
    orders["a"].place("change")
    assert orders.inspect("a").collections["log"].number == log_number, "it was not rewritten"
    island.kill_hosts()
    assert orders["a"].place("read") == {"kept": 1, **dict.fromkeys(range(30), 100_000)}
    assert orders["a"].read() == ["first", "second"]
