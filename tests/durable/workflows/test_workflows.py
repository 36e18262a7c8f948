"""Workflows on a test island."""

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

import paxos_ray
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.support.soon import SOON_S, until

pytestmark = ignores_unheard_errors


def test_a_run_resumes_at_the_step_where_it_stopped(island, start):
    run = start("""
        self.log.append(await step(note, Item("first")) == Item("first"))
        count(); context().emit((context().uuid(), context().now, context().random.random()))
        return await step(hold, "second")
    """)
    outside.wait("second")
    until(lambda: run.status().outputs == 2)
    assert island.actors("orders")["a"].read() == []
    island.kill_hosts()
    outside.release("second")
    assert run.result(SOON_S) == "second"
    assert len(outside.notes) == 1
    assert island.counter("sent").value() == 1
    assert island.actors("orders")["a"].read() == [True]
    output = [(each.value, each.is_reset) for each in run.follow(after=1)]
    assert output == [("second", False), (None, True), ("second", False)]
    attempts = [[attempt.state for attempt in each.attempts] for each in run.steps()]
    assert attempts == [["completed"], ["lost", "completed"]]


def test_calls_messages_and_timers_start_runs_in_order(island, deploy):
    orders = deploy("self.log.append(await step(note, x)); return x")
    order = orders["a"]
    order.place.send("message")
    order.add("plain")
    for _ in range(2):
        assert order.place.options(idempotency_key="k")("call") == "call"
    order.later()
    island.advance(1000)
    assert order.read() == ["message", "plain", "call", "timer"]
    first = orders.runs("completed", limit=2)
    assert [each.number for each in first + orders.runs(after=first[-1])] == [3, 2, 1]


def test_an_id_names_one_run_until_it_expires(island, deploy):
    orders = deploy("return await step(note, x)", keep_runs_s=60)
    place = orders["a"].place.options(run_id="one")
    assert place.start(1).result(SOON_S) == place.start(x=1).result(0) == 1
    with pytest.raises(paxos_ray.IdempotencyConflict):
        place.start(2)
    with pytest.raises(paxos_ray.WrongRunState):
        orders.run("a", "one").signal("late")
    island.advance(60_000)
    with pytest.raises(paxos_ray.UnknownRun):
        orders.run("a", "one").result(SOON_S)
    orders.delete("a")
    assert orders.status().size_bytes == 0
    assert outside.notes == [1]


APPROVAL = """
    try:
        async with asyncio.timeout(60):
            return await context().receive("approval")
    except TimeoutError:
        return "late"
"""


def test_a_signal_races_with_a_timeout(island, deploy):
    orders = deploy(APPROVAL)
    first, second, third = (orders["a"].place.start() for _ in range(3))
    second.signal("approval", "early")
    third.cancel()
    reaches(third, "cancelled")
    assert reaches(first, "waiting").waits_for == "the signal 'approval', a timer"
    island.kill_hosts()
    island.advance(59_999)
    with pytest.raises(paxos_ray.TimedOut, match="waits for the signal"):
        first.result(0)
    island.advance(1)
    assert first.result(SOON_S) == "late"
    assert second.result(SOON_S) == "early"
    assert orders.status().timers == 0
    assert orders.waiting() == 0


def test_a_signal_passes_the_calls_that_wait(deploy):
    order = deploy(APPROVAL)["a"]
    run = order.place.start()
    call = order.add.remote(1)
    run.signal("approval", 5)
    assert asyncio.run(asyncio.wait_for(run, SOON_S)) == 5
    call.result(SOON_S)


def test_attempts_have_durable_pauses_and_a_retry_repeats_only_the_failure(island, start):
    outside.faults.add("b")
    run = start(
        "await step(note, 'a'); return await step.options(attempts=2, pause_s=9)(note, 'b')"
    )
    reaches(run, "waiting")
    island.kill_hosts()
    island.advance(timedelta(seconds=8))
    assert outside.notes == ["a", "b"]
    island.advance(timedelta(seconds=1))
    with pytest.raises(sys.modules["orders"].Declined):
        run.result(SOON_S)
    outside.faults.clear()
    run.retry()
    assert run.result(SOON_S) == "b"
    assert outside.notes == ["a", "b", "b", "b"]


def test_a_saga_that_has_compensated_does_not_continue(start):
    outside.faults.add("pay")
    run = start("""
        try:
            await step(note, "pay")
        except Declined:
            await step(note, "undo")
            raise
    """)
    reaches(run, "failed")
    outside.faults.clear()
    run.retry()
    assert "Declined" in reaches(run, "failed").error
    assert outside.notes == ["pay", "undo"]


def test_a_fixed_last_line_repeats_nothing(island, deploy, start):
    run = start("await step(note, 1); count(); 1 / 0; count()")
    reaches(run, "failed")
    deploy("await step(note, 1); count(); count()")
    run.retry()
    run.result(SOON_S)
    assert island.counter("sent").value() == 2
    assert outside.notes == [1]


def test_a_cancelled_run_stops_its_steps_and_compensates(start):
    run = start("""
        try:
            await step(hang, "work")
        finally:
            await step(note, "undo")
    """)
    outside.wait("work")
    assert run.cancel()
    with pytest.raises(paxos_ray.RunCancelled):
        run.result(SOON_S)
    outside.wait("work ended")
    assert run.cancel() is False
    assert outside.notes == ["undo"]


def test_a_run_that_is_dropped_from_memory_has_no_effects(island, start):
    run = start("""
        try:
            await context().receive("go")
        finally:
            note(context().is_replaying); count(); await step(note, "step")
    """)
    reaches(run, "waiting")
    island.kill_hosts()
    until(lambda: outside.notes == [True])
    island.actors("orders").delete("a", force=True)
    assert run.status().state == "cancelled"
    assert island.counter("sent").value() == 0
    assert outside.notes == [True]


def test_a_run_that_does_not_fit_is_paused_until_code_does(island, deploy, start):
    run = start("await step(note, 1); return await context().receive('go')")
    reaches(run, "waiting")
    deploy("await step(hold, 1); return await context().receive('go')")
    run.signal("go", 7)
    assert "step note, but the code waits for the step hold" in reaches(run, "paused").error
    body = "await step(note, 1 + context().patched('two')); return await context().receive('go')"
    orders = deploy(body, migrates=True)
    assert run.result(SOON_S) == 7
    new = orders["a"].place.start()
    reaches(new, "waiting")
    island.kill_hosts()
    new.signal("go", 8)
    assert new.result(SOON_S) == 8
    assert outside.notes == [1, "migrated", 2]


def test_a_deployment_repeats_no_step(island, deploy, start):
    run = start("await step(hold, 'a'); return await step(note, 'old')")
    outside.wait("a")
    with pytest.raises(paxos_ray.TimedOut):
        deploy("await step(hold, 'a'); return await step(note, 'new')", timeout_s=0)
    orders = island.actors("orders")
    # Until the old host learns that it must leave, it would start the next step itself.
    until(lambda: orders.activity()[orders.inspect("a").host].is_leaving)
    outside.release("a")
    assert run.result(SOON_S) == "new"
    assert outside.notes == ["new"]
    assert [len(each.attempts) for each in run.steps()] == [1, 1]


def test_a_deployment_says_that_it_waits_for_a_step(deploy, start, caplog, monkeypatch):
    monkeypatch.setattr("paxos_ray.durable.actors._WARN_AFTER_S", 0)
    start("await step(hold, 'a')")
    outside.wait("a")
    with ThreadPoolExecutor() as pool:
        deployed = pool.submit(deploy, "return await step(hold, 'a')")
        until(lambda: "drain_s" in caplog.text)
        outside.release("a")
        deployed.result(SOON_S)
    assert caplog.text.count("drain_s") == 1


def test_races_semaphores_and_groups_are_replayed_alike(island, start):
    run = start("""
        limit = asyncio.Semaphore(2)
        async def work(n):
            async with limit:
                return await step(lambda: note(n))
        order = [await each for each in asyncio.as_completed([work(n) for n in range(20)])]
        async with asyncio.TaskGroup() as group:
            done, _ = await asyncio.wait([group.create_task(work(n)) for n in range(20, 40)])
        order += [each.result() for each in done]
        context().emit(order)
        await context().receive("go")
        return order
    """)
    order = next(run.follow()).value
    island.kill_hosts()
    run.signal("go")
    assert run.result(SOON_S) == order
    assert sorted(outside.notes) == list(range(40))


def test_the_calls_of_a_step_count_once(island, start):
    run = start("""
        if x: return x
        def work():
            counter = context().island.counter("sent")
            counter.increment(); counter.increment(); count(); context().actors["b"].add(1)
            context().island.queue("jobs").put(1)
            hold("work")
            return context().actors["a"].read()
        child = context().actors["c"].place.start(6).result
        return await step(work), await step(context().actors["b"].place, 5), await step(child)
    """)
    outside.wait("work")
    island.kill_hosts()
    outside.release("work")
    assert run.result(SOON_S) == ([], 5, 6), "the results of the three steps"
    assert island.counter("sent").value() == 3
    assert island.queue("jobs").size() == 1
    assert island.actors("orders")["b"].read() == [1]


@pytest.mark.parametrize(
    "call", ["counter('sent').increment", "queue('q').put, 1", "large_map('m').put, 'key', 1"]
)
def test_the_keys_of_finished_steps_are_freed(island, start, call):
    start(f"for _ in range(3): await step(context().island.{call})").result(SOON_S)
    assert len(island._server._replica._objects.keys) == 0


@pytest.mark.parametrize(
    ("body", "error"),
    [
        ("await asyncio.to_thread(note, 1)", paxos_ray.NestedCall),
        ("context().actors['b'].add(1)", paxos_ray.NestedCall),
        ("await asyncio.Event().wait()", paxos_ray.NestedCall),
        ("await step(threading.Lock)", paxos_ray.OperationFailed),
        ("await step(hang('x'))", paxos_ray.InvalidArgument),
        ("await step(lambda: step(note, 1))", paxos_ray.NoContext),
        ("await step(self.add, 1)", paxos_ray.NoContext),
        ("await step(context().actors['a'].add, 1)", paxos_ray.CircularCall),
        ("await step(context().actors['b'].ask, 'a')", paxos_ray.CircularCall),
        ("await step.options(timeout_s=0.01)(hang, 'x')", paxos_ray.TimedOut),
        ("self.lock = threading.Lock()", paxos_ray.CannotSnapshot),
    ],
)
def test_a_mistake_fails_the_run_and_changes_nothing(deploy, body, error):
    order = deploy(f"self.log.append(1); {body}")["a"]
    with pytest.raises(error):
        order.place(timeout_s=SOON_S)
    assert order.read() == []


@pytest.mark.usefixtures("patient_senders")
def test_bad_input_is_rejected(deploy, monkeypatch):
    orders = deploy("while True: await step(bytes, 1_000)")
    with pytest.raises(paxos_ray.InvalidClass, match="async def"):
        paxos_ray.workflow(lambda self: None)
    with pytest.raises(paxos_ray.UnknownMethod, match="workflow"):
        orders["a"].add.start(1)
    for begin in (orders["a"].place, orders["a"].place.start):
        with pytest.raises(paxos_ray.InvalidArguments):
            begin(1, 2)
    with pytest.raises(paxos_ray.UnknownRun):
        orders.run("a", "none").signal("go")
    assert orders.runs() == []
    assert len(orders) == 0
    monkeypatch.setattr("paxos_ray.durable.runtime.activations.MAX_RUN_BYTES", 10_000)
    with pytest.raises(paxos_ray.TooLarge, match="journal"):
        orders["a"].place(timeout_s=SOON_S)


def test_steps_that_await_share_a_thread(deploy):
    before = threading.active_count()
    orders = deploy("await step(hang, x)")
    for key in map(str, range(300)):
        orders[key].place.send.remote(key)
    for key in map(str, range(300)):
        outside.wait(key)
    assert threading.active_count() - before < 150


def test_a_parent_names_the_actor_of_its_child(start):
    run = start("await (context().receive('go') if x else step(context().actors[7].place, 1))")
    until(lambda: run.status().waits_for)
    assert run.status().waits_for == "the step orders.place at the actor 7"
