"""The warnings for workflows that lose a signal, a cleanup or a change."""

import gc
import re

import pytest

from paxos_ray import testing
from paxos_ray.durable.workflows import journal
from tests.durable import outside
from tests.durable.runs import reaches, send_during_step
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("end", ["return", "context().continue_as_new(True)"])
@pytest.mark.parametrize(
    ("until_done", "handling", "is_lost"),
    [
        ("FIRST", "done.pop().result()", True),
        ("FIRST", "first in done or second in done", True),
        ("FIRST", "first in done and second in done", False),
        ("FIRST", "[task is first for task in done]", False),
        ("FIRST", "first.done(), await second", False),
        ("ALL", "first.result()", False),
    ],
)
def test_a_signal_that_wait_returns_among_others_must_be_looked_at(
    island, start, caplog, until_done, handling, is_lost, end
):
    run = start(f"""
        if x: return
        await step(hold, "busy")
        first, second = (asyncio.create_task(context().receive("go")) for _ in range(2))
        done, _ = await asyncio.wait([first, second], return_when=asyncio.{until_done}_COMPLETED)
        {handling}
        {end}
    """)
    send_during_step(island, run, [1, 2], "go")
    run.result(SOON_S)
    assert caplog.text.count("has lost the signal 'go'") == is_lost


@pytest.mark.parametrize(
    ("after_wait", "after_step", "is_stranded"),
    [("pass", "pass", True), ("task.cancel()", "pass", False), ("pass", "await task", False)],
)
def test_a_method_that_asks_for_the_signal_of_a_left_task_is_warned(
    island, start, caplog, after_wait, after_step, is_stranded
):
    run = start(f"""
        task = asyncio.create_task(context().receive("go"))
        await asyncio.wait([task], timeout=0)
        {after_wait}
        await step(hold, "busy")
        {after_step}
        context().emit("asks")
        await context().receive("go")
    """)
    send_during_step(island, run, [1], "go")
    until(lambda: run.status().latest_output == "asks")
    assert ("asyncio.wait left behind" in caplog.text) == is_stranded


GENERATOR = """
    sent = context().island.counter("sent")
    async def pages():
        try:
            yield
        finally:
            try:
                sent.increment.send()
            finally:
                note("closed")
    async for _ in pages():
        await context().receive("go")
        break
"""


def test_the_generator_of_a_dropped_run_neither_sends_nor_warns(island, start, caplog):
    run = start(GENERATOR)
    reaches(run, "waiting")
    island.kill_hosts()
    until(lambda: gc.collect() >= 0 and outside.notes)
    assert island.counter("sent").value() == 0
    assert "contextlib.aclosing" not in caplog.text


class TestOnAHostThatDoesNotReplay:
    @pytest.fixture
    def island(self):
        with testing.island(replay=False) as made:
            yield made
        outside.end_test()

    def test_an_old_run_warns_of_the_lost_message_of_a_generator(self, start, caplog, monkeypatch):
        monkeypatch.setattr(journal, "VERSION", 4)
        run = start(GENERATOR)
        run.signal("go")
        until(lambda: outside.notes)
        assert "contextlib.aclosing" in caplog.text

    @pytest.mark.parametrize(
        ("change", "changed"),
        [
            ("given.append(1)", "an argument of work"),
            ("found.append(1)", "the variable `found`"),
            ("[*given, *found]", None),
        ],
    )
    def test_a_step_that_changes_a_value_of_its_method_warns(self, start, caplog, change, changed):
        run = start(f"""
            found = []
            def work(given): {change}
            async def branch():
                await step(len, "")
                self.count = 1
                found.append(0)
            await asyncio.gather(branch(), step(lambda: len(found)))
            await step(work, [])
        """)
        run.result(SOON_S)
        assert re.findall("deterministic: (.*) was changed", caplog.text) == [changed] * bool(
            changed
        )


def test_a_method_that_continues_without_ever_waiting_can_be_cancelled(start):
    run = start("context().continue_as_new()")
    reaches(run, "running")
    run.cancel()
    reaches(run, "cancelled")


def test_a_timeout_after_a_failed_task_group_works(island, start):
    run = start("""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(step(int, "no number"))
        except ExceptionGroup:
            async with asyncio.timeout(0):
                await context().receive("go")
    """)
    reaches(run, "failed")
    assert "TimeoutError" in run.status().error


def test_a_signal_lets_new_code_shorten_a_sleep(island, start, deploy):
    run = start("await asyncio.sleep(3600)")
    reaches(run, "waiting")
    deploy("await asyncio.sleep(60)")
    island.advance(120_000)
    assert run.status().state == "waiting"
    run.signal("wake")
    island._hosts.settle()  # unlike `advance`, this writes no entry that would fire the timer
    assert run.status().state == "completed"
