"""What a library needs to run in a workflow: an executor, and names for steps with keys."""

import pytest

import paxos_ray
from tests.durable.runs import ignores_unheard_errors
from tests.support.soon import SOON_S, until

pytestmark = ignores_unheard_errors


def test_the_executor_of_a_run_calls_functions_as_part_of_the_method(start):
    run = start("""
        call, executor = asyncio.get_running_loop().run_in_executor, context().executor
        (error,) = await asyncio.gather(call(executor, int, "x"), return_exceptions=True)
        assert type(error) is type(executor.submit(int, "x").exception()) is ValueError
        assert await call(executor, threading.get_ident) == threading.get_ident()
        return list(executor.map(abs, [-1]))
    """)
    assert run.result(SOON_S) == [1]


def test_a_named_step_is_still_known_by_its_key(island, deploy):
    body = "await step.options(name='pay', key={!r})(note, 1); await context().receive('go')"
    run = deploy(body.format("ann"))["a"].place.start()
    island.advance(0)
    assert [step.name for step in run.steps()] == ["pay"]
    deploy(body.format("bob"))
    run.signal("go")
    until(lambda: run.status().state == "paused")


def test_a_name_needs_a_key(start):
    with pytest.raises(paxos_ray.InvalidArgument, match="add key"):
        start("await step.options(name='pay')(note, 1)").result(SOON_S)
