"""Durable actors keep their promises under the faults of many seeds."""

import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from paxos_ray.core.errors import InvalidArgument
from paxos_ray.durable.calling import host_calls, pending_calls
from paxos_ray.durable.data.deployment_fields import HostSettings
from paxos_ray.durable.data.protocol import HostResponse, Request
from paxos_ray.durable.host.callers import CALLER_IDLE_S
from paxos_ray.durable.host.host import Host
from paxos_ray.durable.host.hosted_code import HostedCode
from tests.simulator.seeds import Workload, record_schedule, run_schedule
from tests.simulator.shrink import shrink
from tests.simulator.swarm import Tally
from tests.simulator.workloads import actor_schedule
from tests.simulator.workloads.actor_schedule import FAULTS, RATES, ActorSchedule


def tally_of(seeds: range) -> Tally:
    """The sums of these schedules, none of which may fail."""
    tally = Tally()
    for seed in seeds:
        summary = run_schedule(seed, workload=Workload.ACTORS)
        assert summary.failure is None, f"seed {seed}: {summary.failure} {summary.detail}"
        tally.add(summary)
    return tally


def test_a_few_schedules_hold() -> None:
    assert tally_of(range(40)).acknowledged > 400


@pytest.mark.slow
def test_many_schedules_hold_and_have_all_faults() -> None:
    deeds = tally_of(range(40, 340)).deeds
    assert [name for name in (*RATES, *FAULTS, "snapshot", "dead message") if not deeds[name]] == []


@pytest.mark.slow
def test_only_the_calls_that_kill_their_hosts_are_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """Other faults are left out, as each of them can lose a turn, too."""
    monkeypatch.setitem(RATES, "kill its host", 0.1)
    monkeypatch.setitem(RATES, "session ends", 0)
    monkeypatch.setitem(RATES, "give up before a read", 0)
    monkeypatch.setattr(actor_schedule.ActorSchedule, "_inject", lambda *_: None)
    deeds = tally_of(range(120, 160)).deeds
    assert deeds["HostCrashed of a call that kills"] > 10
    assert not deeds["HostCrashed"]


@pytest.mark.slow
def test_schedules_hold_if_each_call_counts_as_long(monkeypatch: pytest.MonkeyPatch) -> None:
    flush = Host.flush

    def with_receipts(host: Host, now: float) -> None:
        host._callers._store_marks()
        flush(host, now)

    monkeypatch.setattr(Host, "flush", with_receipts)
    monkeypatch.setattr(pending_calls, "PASS_DELAY_S", 0.002)
    monkeypatch.setattr(host_calls, "NOTE_INTERVAL_S", 0.002)
    deeds = tally_of(range(1160, 1201)).deeds
    assert min(deeds["barrier"], deeds["receipt"]) > 10


def test_a_trace_does_not_change_the_schedule() -> None:
    lines: list[str] = []
    assert ActorSchedule(3, lines.append).run() == ActorSchedule(3).run()
    assert any("actors.commit" in line for line in lines)


@pytest.mark.slow
def test_a_schedule_does_not_depend_on_the_process() -> None:
    code = (
        "from tests.simulator.workloads.actor_schedule import ActorSchedule\n"
        "print([ActorSchedule(seed).run() for seed in range(20)])"
    )
    environment = {"PYTHONHASHSEED": "12345", "PYTHONPATH": ":".join(sys.path)}
    output = subprocess.check_output([sys.executable, "-c", code], env=environment, text=True)
    assert output.strip() == str([ActorSchedule(seed).run() for seed in range(20)])


def test_it_is_neither_recorded_nor_shrunk(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="no citizens"):
        record_schedule(0, tmp_path, Workload.ACTORS)
    with pytest.raises(InvalidArgument, match="no citizens"):
        shrink(0, workload=Workload.ACTORS)


def test_a_caller_that_its_host_has_dropped_asks_for_the_replies_that_it_has_missed() -> None:
    """It does so when the serial numbers of responses have a gap, so they must not start over."""
    host = Host("actors", "h", Mock(), HostSettings(), HostedCode())
    responses = list[HostResponse]()
    for now in (CALLER_IDLE_S, 2 * CALLER_IDLE_S):
        host.receive(Request("p", []), responses.append)
        host.tick(now)
    before, after = responses
    assert after.serial > before.serial + 1
