"""A run closes the async generators that its method leaves open, so that their cleanup counts."""

import pytest

from paxos_ray.durable.workflows import journal
from tests.durable import outside
from tests.durable.runs import reaches
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

PROGRAM = """
    if x: return "result"
    closed = context().island.counter("closed")
    async def pages():
        try:
            yield
        finally:
            {cleanup}
    async for _ in pages():
        await context().receive("go")
        break
    {end}
"""
STEP = "await step(closed.increment)"


@pytest.mark.parametrize("cleanup", [STEP, "closed.increment.send()"])
@pytest.mark.parametrize("end", ["return 'result'", "context().continue_as_new(True)"])
def test_the_cleanup_takes_effect_once(island, start, caplog, cleanup, end):
    run = start(PROGRAM.format(cleanup=cleanup, end=end))
    reaches(run, "waiting")
    island.kill_hosts()
    run.signal("go")
    assert run.result(SOON_S) == "result"
    island.advance(0)
    assert island.counter("closed").value() == 1
    assert "aclosing" not in caplog.text


def test_a_cancelled_run_cleans_up(island, start):
    run = start(PROGRAM.format(cleanup=STEP, end=""))
    reaches(run, "waiting")
    run.cancel()
    reaches(run, "cancelled")
    assert island.counter("closed").value() == 1


def test_a_failing_run_cleans_up_and_keeps_its_error(island, start):
    run = start(PROGRAM.format(cleanup=STEP, end="raise KeyError('rope')"))
    run.signal("go")
    with pytest.raises(KeyError, match="rope"):
        run.result(SOON_S)
    assert island.counter("closed").value() == 1


def test_a_task_that_is_still_running_keeps_its_generator(start):
    run = start("""
        from contextlib import asynccontextmanager
        @asynccontextmanager
        async def session():
            try:
                yield
            finally:
                note(context().is_replaying)
        async def background():
            async with session():
                await asyncio.sleep(3600)
        task = asyncio.create_task(background())
        await step(len, "")
    """)
    run.result(SOON_S)
    until(lambda: outside.notes)
    assert all(outside.notes)


def test_a_run_from_an_earlier_release_ends_as_it_did(island, start, caplog, monkeypatch):
    monkeypatch.setattr(journal, "VERSION", 4)
    run = start(PROGRAM.format(cleanup=STEP, end=""))
    run.signal("go")
    run.result(SOON_S)
    until(lambda: "contextlib.aclosing" in caplog.text)
    assert island.counter("closed").value() == 0
