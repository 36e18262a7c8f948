"""Chosen events alongside a simulated run that waits for a signal."""

from collections.abc import Iterator

import pytest

from paxos_ray.machines.actors.schema.run_rows import COMPLETED, SIGNAL_RUN, WAITING
from tests.simulator.workloads.actor_ledger import MESSAGE, QUERY
from tests.simulator.workloads.workflow_methods import SimulatedActor
from tests.simulator.workloads.workflow_processes import WorkflowCaller
from tests.simulator.workloads.workflow_schedule import WorkflowSchedule


class WaitingRun(WorkflowSchedule):
    """A schedule without faults."""

    def __init__(self) -> None:
        super().__init__(0)
        self.island, self._ledger.lively = self._island, False
        self._deployment |= {"max_waiting": 4, "keep_runs_s": 86_400}
        self._deploy(0, 1)
        self.caller, self.key = WorkflowCaller(self.island, "p", self._hosts), self._keys[0]
        self.caller.after(0, self.caller.start, "start", self.key)
        self.wait(1_000)
        assert self.island.runs()[0].state == WAITING

    def make(self, kind: str) -> None:
        self.caller.after(0, self.caller.make, kind, self.key)
        self.wait(0)

    def wait(self, time_ms: int) -> None:
        self._clock.run(self._clock.now + time_ms)

    def check_that_a_signal_ends_it(self) -> None:
        self.island.notify(self.island.runs()[0], SIGNAL_RUN)
        self.wait(2_000)
        assert self.island.runs()[0].state == COMPLETED


@pytest.fixture
def waiting(monkeypatch: pytest.MonkeyPatch) -> Iterator[WaitingRun]:
    monkeypatch.setattr(SimulatedActor, "_do_parts", lambda self: self._context.receive("go"))
    schedule = WaitingRun()
    yield schedule
    for host in schedule._workflow_hosts:
        host.unwind()


def test_the_messages_that_wait_for_a_run_do_not_keep_out_its_signal(waiting: WaitingRun) -> None:
    for _ in range(5):
        waiting.make(MESSAGE)
    waiting.wait(1_000)
    assert waiting.island.ledger.jobs[-1].refused
    waiting.check_that_a_signal_ends_it()


def test_a_query_that_kills_its_hosts_is_given_up(waiting: WaitingRun) -> None:
    waiting.make(QUERY)
    waiting.island.ledger.jobs[-1].kills = True
    waiting.wait(10_000)
    assert sum(not host.alive for host in waiting._workflow_hosts) == 4
    assert not waiting.caller.calls.busy
    waiting.check_that_a_signal_ends_it()
