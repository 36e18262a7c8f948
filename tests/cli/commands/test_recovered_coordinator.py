"""`paxos-ray recover` for an island that is missing only its coordinator."""

import pytest
import ray

import paxos_ray
from paxos_ray.island.restart import await_names_released
from paxos_ray.transport.ray_calls import find_named
from paxos_ray.wire.settings import COORDINATOR

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]


def test_the_report_does_not_contradict_itself(program, name, monkeypatch):
    monkeypatch.setenv("RAY_ADDRESS", "auto")  # not resolved: this process is already connected
    paxos_ray.launch(name)
    ray.kill(find_named(COORDINATOR, name))
    await_names_released(name, {COORDINATOR})
    preview = program("recover", name, "--dry-run")
    ran = program("recover", name)
    assert "has been recovered" in ran.err
    for report in ran.out, preview.out:
        assert "Cannot be recovered" not in report
        assert "only restarts the coordinator" in report
