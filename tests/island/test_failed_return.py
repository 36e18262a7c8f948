"""A voter returns after a long absence and cannot install its snapshot."""

import os
from pathlib import Path
from signal import SIGCONT, SIGSTOP
from typing import Any

import pytest
import ray

from paxos_ray import Limits, launch
from paxos_ray.transport.ray_calls import named
from paxos_ray.wire.settings import CITIZEN
from tests.island.stored_files import files
from tests.support.soon import SOON_S, await_status, is_whole

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("cluster"),
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk"),
]


def test_it_raises_an_alarm_and_is_replaced(name: str, tmp_path: Path) -> None:
    def break_installs(_: Any) -> None:
        from paxos_ray.citizen.catch_up import CatchUp
        from paxos_ray.citizen.snapshots.installer import SnapshotInstaller

        def fail(*_: Any) -> Any:
            raise MemoryError("the state does not fit")

        SnapshotInstaller._read = fail
        CatchUp.withholds = lambda *_: False

    island = launch(name, storage=tmp_path, limits=Limits(log_bytes=1 << 20))
    for file in files(tmp_path, name):  # a voter with large files keeps its seat while it is away
        with Path(f"{file}-padding").open("wb") as padding:
            padding.truncate(10**10)
    *_, voter = await_status(island, is_whole).citizens
    ray.get(named(CITIZEN + voter.id, name).__ray_call__.remote(break_installs))
    os.kill(voter.pid, SIGSTOP)
    try:
        for key in range(30):
            island.map("values").put(str(key), os.urandom(100_000), timeout_s=SOON_S)
    finally:
        os.kill(voter.pid, SIGCONT)

    failing = await_status(island, lambda status: "the state does not fit" in str(status.alarms))
    assert failing.health != "healthy"
    assert not failing.shaped
    healed = await_status(
        island, lambda status: status.shaped and voter.id not in status.government.citizens
    )
    assert len(healed.government.parliament) == 3
    assert "cannot install" not in str(healed.alarms)
    assert any(event.kind == "join_failed" and voter.id in event.text for event in island.events())
