"""Which signals a continuation gets, and how its history shows them."""

from datetime import timedelta

import pytest

from tests.durable.runs import send_during_step
from tests.support.soon import SOON_S

SECOND = timedelta(seconds=1)


@pytest.mark.parametrize(
    ("look", "passed_on"), [("pass", [7]), ("stop.done()", []), ("await stop", [])]
)
def test_a_continuation_gets_the_signal_that_came_after_the_last_poll(
    island, start, look, passed_on
):
    run = start(f"""
        if x: return context().receive_all("stop")
        stop = asyncio.create_task(context().receive("stop"))
        if not stop.done(): await step(hold, "busy")
        {look}
        context().continue_as_new(True)
    """)
    send_during_step(island, run, [7], "stop")
    assert run.result(SOON_S) == passed_on


def test_a_task_group_takes_the_signals_that_it_waits_for(start):
    run = start("""
        async with asyncio.TaskGroup() as group:
            group.create_task(context().receive("go"))
    """)
    run.signal("go")
    run.result(SOON_S)
    assert run.status().unread_signals == 0


def test_a_signal_that_is_passed_on_keeps_its_time(island, start):
    run = start("""
        if x: return await context().receive("item")
        await asyncio.sleep(60)
        context().continue_as_new(True)
    """)
    run.signal("item")
    island.advance(60_000)
    run.result(SOON_S)
    times = {each.kind: each.time for each in run.history().events}
    assert run.status().created - SECOND <= times["signal"] < times["start"]


LEFT_BEHIND = {
    "as_completed": "await next(iter(asyncio.as_completed([asyncio.gather(), receiving])))",
    "gather": "asyncio.gather(receiving, asyncio.sleep(60))",
}


@pytest.mark.parametrize("leave", LEFT_BEHIND.values(), ids=LEFT_BEHIND)
@pytest.mark.parametrize("is_early", [False, True])
def test_a_continuation_gets_the_signal_of_a_task_that_nobody_has_looked_at(
    island, start, leave, is_early
):
    run = start(f"""
        if x: return context().receive_all("stop")
        if {is_early}: await step(hold, "busy")
        receiving = context().receive("stop")
        {leave}
        await (asyncio.sleep(0) if {is_early} else step(hold, "busy"))
        context().continue_as_new(True)
    """)
    send_during_step(island, run, [7], "stop")
    assert run.result(SOON_S) == [7]


@pytest.mark.parametrize(
    "wait",
    [
        "await next(iter(asyncio.as_completed([receiving])))",
        "await asyncio.gather(receiving)",
        "await asyncio.shield(receiving)",
        "await asyncio.wait_for(receiving, 60)",
        "await asyncio.create_task(receiving)",
    ],
)
@pytest.mark.parametrize("is_early", [False, True])
def test_a_continuation_does_not_get_a_signal_again(island, start, wait, is_early):
    run = start(f"""
        if x: return context().receive_all("stop")
        busy = asyncio.ensure_future(step(hold, "busy"))
        if {is_early}: await busy
        receiving = context().receive("stop")
        {wait}
        await busy
        context().continue_as_new(True)
    """)
    send_during_step(island, run, [7], "stop")
    assert run.result(SOON_S) == []
