"""A replay gives each step its own result, whatever its arguments are."""

from __future__ import annotations

import pytest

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
