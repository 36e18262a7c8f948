"""A stored island keeps its majority while its disks are full, and resumes writes when there is
space."""

import os
from pathlib import Path

import pytest

from paxos_ray import StorageError, TimedOut, launch, restore
from tests.support.soon import SOON_S, await_status

pytestmark = pytest.mark.slow


@pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk")
@pytest.mark.may_log("The disks are full")
def test_writes_wait_for_space_and_reads_continue(disk: Path, name: str) -> None:
    island = launch(name, storage=disk, storage_sync=False)
    shelf, pids = island.map("shelf"), {each.pid for each in island.status().citizens}
    shelf.put("small", 1)
    backup = island.backup(disk / "backup").url
    (disk / "other").write_bytes(bytes(92 << 20))
    await_status(island, lambda status: any("more disk space" in each for each in status.underway))
    puts = [shelf.put.remote(str(key), os.urandom(500_000)) for key in range(8)]  # would not fit
    with pytest.raises(TimedOut):
        puts[0].result(0.5)
    assert shelf.get("small", timeout_s=SOON_S) == 1
    with pytest.raises(StorageError, match="the disk is full"):
        restore(f"{name}-copy", backup, storage=disk, storage_sync=False)
    assert not list((disk / f"{name}-copy").iterdir())

    (disk / "other").unlink()
    puts[-1].result(SOON_S)
    status = island.settled(SOON_S)
    assert {each.pid for each in status.citizens} == pids
    assert not status.underway
