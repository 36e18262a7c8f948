"""The retry of a run, and the next attempt at a step, reach a child that has failed."""

import pytest

from paxos_ray.durable.workflows import journal
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.durable.snapshots import restore
from tests.support.soon import SOON_S, until

pytestmark = [pytest.mark.slow, ignores_unheard_errors]

# The actor "a" is the parent. Any other one notes its argument, which fails if that is a fault.
FAMILY = """
if context().key != "a":
    {child}
child = context().actors["b"].place
options = step.options(attempts={attempts}, pause_s=0)
"""

WAITS = [
    "return await options(child, 'pay')",
    "return await options(child.start('pay').result)",
    "return await options(child.start('pay').result_async)",
    "return await options(lambda: child('pay'))",
    "return await options(lambda: child.start('pay').result())",
    "return await options.options(detached=True)(lambda: child('pay'))",
]


def family(body, attempts=1, child="return await step(note, x)"):
    return FAMILY.format(child=child, attempts=attempts) + body


def failed(island, run):
    reaches(run, "failed")
    island.advance(0)
    return run


@pytest.fixture(autouse=True)
def declines(island):
    outside.faults.add("pay")


@pytest.mark.parametrize("wait", WAITS)
def test_each_retry_of_the_parent_retries_the_child_once(island, start, wait):
    run = failed(island, start(family(wait)))
    run.retry()
    failed(island, run)
    assert outside.notes == ["pay"] * 2
    restore(island)
    outside.faults.clear()
    run.retry()
    assert run.result(SOON_S) == "pay"
    assert outside.notes == ["pay"] * 3
    assert len(run.children()) == 1


def test_a_retry_reaches_a_child_whose_error_a_cancelled_step_received(island, start):
    body = """
async def wait(child):
    try:
        return await child.remote("pay")
    except Exception:
        context().emit("declined")
        await asyncio.Event().wait()
waiting = asyncio.create_task(step(wait, child))
await context().receive("go")
await step(note, "stop")
return await waiting
"""
    outside.faults.add("stop")
    run = start(family(body))
    next(run.follow(timeout_s=SOON_S))
    run.signal("go", None)
    failed(island, run)
    outside.faults.clear()
    run.retry()
    assert run.result(SOON_S) == "pay"


@pytest.mark.parametrize("wait", WAITS)
def test_each_attempt_has_retried_the_child(island, start, wait):
    run = failed(island, start(family(wait, attempts=3)))
    assert outside.notes == ["pay"] * 3
    assert len(run.steps()[0].attempts) == 3


@pytest.mark.parametrize("wait", WAITS[:2])
@pytest.mark.parametrize(
    "child",
    [
        "raise Declined(await step(note, 'ok'))",
        "try: await step(note, x)\n    finally: await step(note, 'undo')",
    ],
)
def test_no_attempt_is_made_if_the_child_would_run_no_step(island, deploy, start, wait, child):
    run = start(family(wait, attempts=3, child=child))
    with pytest.raises(Exception, match=r"ok|pay") as caught:
        run.result(SOON_S)
    assert type(caught.value).__name__ == "Declined"
    (attempt,) = run.steps()[0].attempts
    assert "no further attempt" in attempt.error


def test_a_retry_reaches_a_child_whose_method_was_fixed(island, deploy, start):
    run = failed(island, start(family(WAITS[0], child="return 1 / 0")))
    deploy(family(WAITS[0], child="return 1"))
    run.retry()
    assert run.result(SOON_S) == 1


@pytest.mark.parametrize(
    "wait",
    [
        "return await asyncio.gather(*(step(each, 'pay') for each in places))",
        "return [await step(run.result) for run in [each.start('pay') for each in places]]",
    ],
)
def test_one_retry_reaches_all_failed_children(island, deploy, wait):
    orders = deploy(family(f"places = [context().actors[key].place for key in range(5)]\n{wait}"))
    run = orders["a"].place.start()
    until(lambda: len(orders.runs("failed")) == 6)
    outside.faults.clear()
    run.retry()
    assert run.result(SOON_S) == ["pay"] * 5
    assert len(outside.notes) == 10


def test_a_retry_reaches_a_grandchild(island, start):
    child = "return await (step(context().actors['c'].place, x) if context().key == 'b' else step(note, x))"  # noqa: E501
    run = failed(island, start(family(WAITS[0], child=child)))
    outside.faults.clear()
    run.retry()
    assert run.result(SOON_S) == "pay"


def test_a_retried_child_passes_max_runs(island, start):
    run = failed(island, start(family(WAITS[1]), max_runs=1))
    outside.faults.clear()
    run.retry()
    assert run.result(SOON_S) == "pay"


def test_a_child_that_fails_after_the_retry_is_not_retried_even_after_a_crash(island, start):
    outside.faults.add("first")
    body = """
await step(note, "first")
run = child.start("pay")
await context().receive("go")
await step(run.result)
"""
    run = failed(island, start(family(body)))
    outside.faults.remove("first")
    run.retry()
    until(lambda: [each.status().state for each in run.children()] == ["failed"])
    island.kill_hosts()
    run.signal("go")
    failed(island, run)
    assert outside.notes == ["first", "first", "pay"]


@pytest.mark.parametrize("attempts", [1, 2])
def test_a_child_whose_error_a_step_has_handled_stays_failed(island, start, attempts):
    outside.faults.add("ship")
    body = """
def order():
    try: child("pay")
    except Exception: note("fallback")
    note("ship")
await options(order)
"""
    run = failed(island, start(family(body, attempts)))
    outside.faults.clear()
    run.retry()
    run.result(SOON_S)
    assert outside.notes.count("pay") == 1


def test_a_child_stays_failed_if_only_one_of_two_steps_has_handled_its_error(island, start):
    body = """
run = child.start("pay")
def order():
    try: run.result()
    except Exception: note("fallback")
await step(order)
await options(run.result)
"""
    failed(island, start(family(body, attempts=2)))
    assert outside.notes == ["pay", "fallback"]


def test_a_step_that_has_undone_its_work_does_not_retry_the_child(island, start):
    body = """
def order():
    reserved = context().island.counter("reserved")
    reserved.increment()
    try: child("pay")
    except Exception:
        reserved.increment(-1)
        raise
await step(order)
"""
    run = failed(island, start(family(body)))
    outside.faults.clear()
    run.retry()
    assert "retry that run first" in failed(island, run).status().error
    assert outside.notes == ["pay"]


def test_a_run_that_is_no_child_is_not_retried(island, deploy):
    orders = deploy(family("await options(x.result)", attempts=2))
    other = failed(island, orders["b"].place.start("pay"))
    run = failed(island, orders["a"].place.start(other))
    run.retry()
    failed(island, run)
    assert outside.notes == ["pay"]


def test_a_parent_that_cleans_up_does_not_retry_its_children(island, start):
    outside.faults.add("first")
    body = """
run = child.start("pay")
await step(note, "first")
try: await context().receive("go")
except asyncio.CancelledError: await options(run.result)
"""
    run = failed(island, start(family(body, attempts=2)))
    outside.faults.remove("first")
    run.retry()
    reaches(run, "waiting")
    run.cancel()
    failed(island, run)
    assert outside.notes.count("pay") == 1


def test_a_run_from_before_the_upgrade_keeps_its_attempts_but_its_retry_reaches_the_child(
    island, start, monkeypatch
):
    monkeypatch.setattr(journal, "VERSION", 2)
    run = failed(island, start(family(WAITS[0], attempts=2)))
    assert outside.notes == ["pay"]
    run.retry()
    failed(island, run)
    assert outside.notes == ["pay"] * 2
