"""A test island's detached step processes, which see the test's mocks."""

from collections.abc import Callable
from typing import TYPE_CHECKING, override

from paxos_ray.client.client import Client
from paxos_ray.local.processes import LocalProcesses
from paxos_ray.testing.local.plan import Plan
from paxos_ray.testing.local.server import CITIZEN

if TYPE_CHECKING:
    from paxos_ray.durable.runtime.detached.detached import AttemptProcess
    from paxos_ray.durable.runtime.runner import Runner

_POLL_S = 0.005


class PatchedProcesses(LocalProcesses):
    """The `StepProcesses` of a test island."""

    def __init__(self, new_client: Callable[[], Client], plan: Plan) -> None:
        super().__init__(CITIZEN, new_client, _POLL_S)
        self._plan = plan

    @override
    def _attempt_class(self) -> type[AttemptProcess]:
        from paxos_ray.durable.runtime.detached.detached import AttemptProcess

        plan = self._plan

        class PatchedProcess(AttemptProcess):
            def _load_code(self) -> Runner:
                run = self._job.group, self._job.name.key, self._job.name.id
                self._attempt.step.variables.run(plan.agent_variables.enter_step, *run)
                return plan.patches.load(super()._load_code)

        return PatchedProcess
