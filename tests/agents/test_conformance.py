"""The library's own suite for durable engines."""

import pytest
from pydantic_ai.durable_exec import conformance

import paxos_ray
from paxos_ray import testing
from paxos_ray.agents import PaxosDurability
from tests.durable.runs import ignores_unheard_errors
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors

PROGRAM = """
import paxos_ray

agent = None
outputs = []

class Runner:
    @paxos_ray.workflow
    async def run(self, prompt):
        try:
            outputs.append((await agent.run(prompt)).output)
        except Exception as error:
            outputs.append(error)
        raise paxos_ray.DoNotRetry("a failed run can be replayed, also from one of its steps")
"""


class Engine:
    name = "paxos_ray"

    def __init__(self, island, module, stream):
        self._island = island
        self._module = module
        self._stream = stream
        self._runners = island.actors("runners", module.Runner, source=True, hosts=1)

    def durability(self):
        return PaxosDurability(stream=self._stream, model_step={"attempts": 1})

    async def run(self, agent, prompt):
        self._module.agent = agent
        run = self._runners["a"].run.start(prompt)
        # In the test of concurrent units, this step waits for another, which follows a timer.
        self._island.advance(1_000, hanging=f"{agent.name}.capability.conformance_echo.echo")
        return self._report(run)

    async def recover(self, run, *, after=None):
        handle = self._runners.run("a", run.id)
        if after is None:
            handle.retry()
        else:
            completed = [step for step in handle.steps() if step.state == "completed"]
            handle.retry(from_step=completed[after].id)
        return self._report(handle)

    def _report(self, run):
        with pytest.raises(paxos_ray.DoNotRetry):
            run.result(SOON_S)
        (output,) = self._module.outputs
        self._module.outputs.clear()
        units, failed = (
            [step.name.partition(".")[2] for step in run.steps() if step.state == state]
            for state in ("completed", "failed")
        )
        return conformance.EngineRun(run.id, output, units, failed=failed)


class TestEngine(conformance.DurableEngineSuite):
    @pytest.fixture
    def anyio_backend(self):
        return "asyncio"

    @pytest.fixture
    def engine(self, project, request):
        can_stream = "concurrent_units" not in request.node.name  # the model of that test cannot
        with testing.island(replay=False) as island:
            yield Engine(island, project.release({"suite.py": PROGRAM}, "suite"), can_stream)
