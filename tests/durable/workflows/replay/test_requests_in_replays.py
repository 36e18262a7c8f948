"""Requests under new code, in pinned runs, and in the checks of a replay."""

import asyncio

import pytest

import paxos_ray
from paxos_ray import context, step
from tests.durable.runs import ignores_unheard_errors
from tests.support.soon import SOON_S

pytestmark = [pytest.mark.slow, ignores_unheard_errors]


def desk(reply, pinned=False):
    """A class that gives each request this reply, or none."""

    class Desk:
        @paxos_ray.workflow(pinned=pinned)
        async def serve(self):
            while True:
                request = await context().request("ask")
                if reply:
                    request.reply(reply)
                await step(len, "work")

    return Desk


def test_new_code_answers_a_request_that_old_code_forgot(island):
    run = island.actors("desks", desk(None))["a"].serve.start()
    with pytest.raises(paxos_ray.TimedOut):
        run.ask("ask", idempotency_key="forgotten", timeout_s=0)
    island.advance(0)
    island.actors("desks", desk("new"))
    for _ in range(2):
        assert run.ask("ask") == "new"
        island.kill_hosts()
    assert run.ask("ask", idempotency_key="forgotten", timeout_s=0) == "new"


def test_a_check_finds_code_that_drops_a_recorded_reply(island):
    desks = island.actors("desks", desk("old"))
    assert desks["a"].serve.start().ask("ask") == "old"
    assert paxos_ray.check_runs(desks, desk("new")).has_passed
    (problem,) = paxos_ray.check_runs(desks, desk(None)).problems
    assert "a reply to the request 'ask' that" in problem.error


def test_a_pinned_run_replies_with_its_own_code(island):
    run = island.actors("desks", desk("old", pinned=True))["a"].serve.start()
    assert run.ask("ask") == "old"
    island.actors("desks", desk("new", pinned=True))
    assert run.ask("ask") == "old"


class Unloadable:
    def __reduce__(self):
        return int, ("no number",)


@pytest.mark.parametrize("pinned", [False, True])
def test_a_value_that_the_run_cannot_load_fails_only_its_request(island, pinned):
    desks = island.actors("desks", desk("old", pinned))
    run = desks["a"].serve.start()
    with pytest.raises(paxos_ray.InvalidArguments, match="no number"):
        run.ask("ask", Unloadable())
    assert run.ask("ask") == "old"
    assert not desks.dead()


class Racer:
    @paxos_ray.workflow
    async def race(self, is_first=True):
        if is_first:
            asyncio.ensure_future(context().request("ask"))  # noqa: RUF006 - nobody looks at it
            await context().receive("go")
            context().continue_as_new(False)
        (await context().request("ask")).reply("carried over")

    @paxos_ray.workflow
    async def cheat(self):
        from tests.durable import outside

        outside.notes.append("ran")
        (await context().request("ask")).reply([len(outside.notes)])


def test_a_request_in_an_ignored_task_counts_as_unread(island):
    run = island.actors("racers", Racer)["a"].race.start()
    with pytest.raises(paxos_ray.TimedOut):
        run.ask("ask", idempotency_key="first", timeout_s=0)
    island.advance(0)
    run.signal("go")
    assert run.ask("ask", idempotency_key="first") == "carried over"


def test_a_test_island_finds_a_nondeterministic_reply():
    with paxos_ray.testing.island(replay=True) as island:
        run = island.actors("racers", Racer)["a"].cheat.start()
        run.ask("ask")
        with pytest.raises(paxos_ray.NotDeterministic, match="caller of a request differs"):
            run.result(SOON_S)
