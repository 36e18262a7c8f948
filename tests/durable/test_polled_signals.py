"""A signal in a task that nobody waits for is unread until the method looks at that task."""

from __future__ import annotations

import pytest

from tests.durable.test_signals import send_during_step
from tests.durable.test_workflows import deploy, start  # noqa: F401 - fixtures
from tests.support.soon import SOON_S

# ruff: noqa: F811 - the fixtures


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
