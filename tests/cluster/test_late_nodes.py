"""Nodes join late: with the files of an earlier island, or in place of a drained node."""

import shutil
import subprocess
import sys

import pytest

from tests.cluster import greeters, work
from tests.cluster.nodes import DISK, HEAD, Cluster
from tests.support.soon import until

pytestmark = pytest.mark.slow


def test_its_files_raise_an_alarm_until_they_are_moved(nodes: Cluster, name: str) -> None:
    def alarms() -> list[str]:
        return [
            line for line in user.call(work.await_status, name).alarms if "another island" in line
        ]

    user = nodes.client(HEAD)
    nodes.client(4).call(greeters.begin_embedded, name, DISK)
    nodes.kill(4)
    nodes.await_nodes([HEAD, 1, 2, 3])
    user.call(work.launch_stored, name, 3, DISK)
    assert not alarms()
    nodes.restore()
    (alarm,) = until(alarms)
    assert f"{DISK}/{name}/founder-" in alarm
    assert user.call(work.await_status, name).health == "degraded"
    nodes.client(4).call(shutil.move, f"{DISK}/{name}", f"{DISK}/{name}-old")
    until(lambda: not alarms())


def test_no_node_can_go_until_a_replacement_has_joined(nodes: Cluster, name: str) -> None:
    def wait_safe(timeout_s: float) -> subprocess.CompletedProcess[str]:
        options = "--wait-safe", f"--timeout={timeout_s}", f"--address={nodes.address}"
        command = *nodes.inside(HEAD), sys.executable, "-m", "paxos_ray.cli", "status", name
        return subprocess.run(
            [*command, *options], env=nodes.environment, capture_output=True, text=True
        )

    user = nodes.client(HEAD)
    nodes.kill(4)
    nodes.await_nodes([HEAD, 1, 2, 3])
    user.call(work.launch_stored, name, 3, DISK)
    nodes.kill(3)
    nodes.await_nodes([HEAD, 1, 2])
    until(lambda: user.call(work.await_status, name).health == "healthy")
    assert wait_safe(1).returncode == 5
    nodes.restore()
    safe = wait_safe(3 * work.SOON_S)
    assert safe.returncode == 0, safe.stderr
    assert len({citizen.node_id for citizen in user.call(work.await_status, name).citizens}) >= 3
