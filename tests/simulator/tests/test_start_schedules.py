"""A run that has to wait does nothing, even if its limit comes during its start."""

import pytest

from paxos_ray.durable.host.turns.turns import Turns
from tests.simulator.seeds import Workload, run_schedule
from tests.simulator.swarm import Tally
from tests.simulator.workloads.actor_processes import HostProcess
from tests.simulator.workloads.start_schedule import StartSchedule
from tests.simulator.workloads.workflow_processes import WorkflowHost


def test_a_few_schedules_hold_and_have_each_kind_of_start() -> None:
    tally = Tally()
    for seed in range(16):
        summary = run_schedule(seed, workload=Workload.STARTS)
        assert summary.failure is None, f"seed {seed}: {summary.failure} {summary.detail}"
        tally.add(summary)
    wanted = [
        "start confirmed with its activation",
        "start confirmed before its activation",
        "start overruled with its activation",
        "start overruled before its activation",
        "join of a queued run",
        "run by join behind another",
    ]
    assert [name for name in wanted if not tally.deeds[name]] == []


@pytest.fixture
def some_late_hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Some hosts read each start back instead of activating it early."""
    new_host = StartSchedule._new_host
    late: set[HostProcess] = set()

    def new_late_host(schedule: StartSchedule, id: str, version: int) -> WorkflowHost:
        process = new_host(schedule, id, version)
        if schedule._random.random() < 0.3:
            late.add(process)
            monkeypatch.setattr(process.host.store, "load_admission", lambda: None)
        return process

    all_keys = vars(HostProcess)["event_keys"].fget
    event_keys = property(lambda host: (None, host.name) if host in late else all_keys(host))
    monkeypatch.setattr(StartSchedule, "_new_host", new_late_host)
    monkeypatch.setattr(HostProcess, "event_keys", event_keys)


@pytest.mark.usefixtures("some_late_hosts")  # the seed needs them
def test_a_replay_waits_for_a_note_that_was_made_while_its_actor_was_not_in_memory(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """In this schedule, the commit of a late result is slow, and its actor is loaded meanwhile."""
    monkeypatch.setattr(Turns, "preload", lambda *_: None)  # the seed needs this order of reads
    summary = run_schedule(3840, workload=Workload.STARTS)
    assert summary.failure is None, summary.detail
    assert summary.deeds["entry late"] and summary.deeds["late write"]
