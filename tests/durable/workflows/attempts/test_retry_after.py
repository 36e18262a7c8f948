"""A step can choose the pause before its next attempt."""

import pytest

import paxos_ray
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors

BUSY = """
    {kind} ask(pause_s):
        if note(context().attempt) == 1:
            context().retry_after(pause_s)
        raise Declined()
    await step.options(pause_s=10, {options})(ask, x)
"""


@pytest.mark.parametrize(
    ("kind", "detached"), [("def", False), ("async def", False), ("def", True)]
)
def test_the_chosen_pause_survives_a_kill_and_counts_once(island, start, kind, detached):
    start(BUSY.format(kind=kind, options=f"attempts=3, detached={detached}"), 300)
    island.advance(100_000)
    island.kill_hosts()
    for ms, attempts in [(199_000, [1]), (1_000, [1, 2]), (19_000, [1, 2]), (1_000, [1, 2, 3])]:
        island.advance(ms)
        assert outside.notes == attempts


@pytest.mark.parametrize(
    ("pause_s", "options", "attempts"),
    [
        (0, "attempts=2", [1, 2]),
        (float("inf"), "attempts=2", [1]),
        (0, "attempts=1", [1]),
        (0, "attempts=2, retry_on=KeyError", [1]),
    ],
)
def test_it_changes_only_the_pause(island, start, pause_s, options, attempts):
    start(BUSY.format(kind="def", options=options), pause_s)
    island.advance(0)
    assert outside.notes == attempts


@pytest.mark.parametrize("pause_s", [-1, "30", float("nan"), None])
def test_an_invalid_delay_is_rejected(start, pause_s):
    with pytest.raises(paxos_ray.InvalidArgument, match="the pause must be"):
        start(BUSY.format(kind="def", options=""), pause_s).result(SOON_S)
