"""A node returns with the files of an island that an empty one has replaced."""

from __future__ import annotations

import shutil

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
