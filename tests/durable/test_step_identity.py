"""A replay gives each step its own result, whatever its arguments are."""

from __future__ import annotations

import threading

import pytest

import paxos_ray
from tests.durable import outside
from tests.durable.test_workflows import deploy, reaches, start  # noqa: F401 - fixtures
from tests.support.soon import SOON_S, until

# ruff: noqa: F811 - the fixtures

pytestmark = pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")


def finish_after_a_kill(island, run):
    until(lambda: run.status().waits_for == "the signal 'go'")
    island.kill_hosts()
    run.signal("go", None)
    return run.result(SOON_S)


def test_as_completed_of_an_iterator_gives_each_step_its_own_result(island, start):
    run = start("""
        async def score(number):
            return number, await step(str, Declined(number))  # it counts only by its type
        scores = [await each for each in asyncio.as_completed(map(score, range(40)))]
        await context().receive("go")
        return scores
    """)
    assert sorted(finish_after_a_kill(island, run)) == [(n, str(n)) for n in range(40)]


@pytest.mark.parametrize("wait", ["await thread", "await asyncio.wait_for(thread, 3_600)"])
def test_a_thread_of_anyio_is_refused_before_it_works(start, wait):
    pytest.importorskip("anyio")
    run = start(f"import anyio; thread = anyio.to_thread.run_sync(note, 1); {wait}")
    with pytest.raises(paxos_ray.NestedCall, match=r"used a thread.*Make that a step"):
        run.result(SOON_S)
    assert outside.notes == []
    until(lambda: not any("AnyIO" in each.name for each in threading.enumerate()))


def test_a_thread_cannot_be_tied_to_a_task(start):
    run = start("""
        class Worker(threading.Thread):
            def stop(self, task): pass
        asyncio.current_task().add_done_callback(Worker().stop)
    """)
    with pytest.raises(paxos_ray.NestedCall, match="used a thread"):
        run.result(SOON_S)


def test_a_thread_that_calls_the_loop_is_refused_and_logged(start, caplog):
    start("""
        def wake(loop):
            try:
                loop.call_soon_threadsafe(print)
            except paxos_ray.NestedCall:
                note("refused")
        threading.Thread(target=wake, args=[asyncio.get_running_loop()]).start()
        await context().receive("go")
    """)
    until(lambda: outside.notes == ["refused"])
    assert "a thread cannot wake the method" in caplog.text
