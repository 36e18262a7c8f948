"""Gives each machine a small disk that a test can fill, and writes to an island stored there."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import paxos_ray
from paxos_ray import IslandStatus
from tests.cluster import work
from tests.cluster.nodes import DISK, Cluster
from tests.support.soon import SOON_S

STORAGE = f"{DISK}/small"
"""Where the disk is mounted. It is a tmpfs in the machine's own mount namespace."""

_FILLER = f"{STORAGE}/filler"


@contextmanager
def mounted(cluster: Cluster) -> Iterator[None]:
    """Mount an empty disk on each machine within the context."""
    for machine in cluster.machines:
        _run(cluster, machine, f"mkdir -p {STORAGE} && mount -t tmpfs -o size=200M none {STORAGE}")
    try:
        yield
    finally:
        for machine in cluster.machines:
            _run(cluster, machine, f"umount --lazy {STORAGE}")


def fill(cluster: Cluster, machine: int) -> None:
    """Use all of the free space on a machine's disk, as another program might."""
    _run(cluster, machine, f"mountpoint -q {STORAGE} && ! cat /dev/zero > {_FILLER}")


def free(cluster: Cluster, machine: int) -> None:
    """Undo `fill`."""
    _run(cluster, machine, f"rm {_FILLER}")


def _run(cluster: Cluster, machine: int, command: str) -> None:
    subprocess.run([*cluster.inside(machine), "sh", "-c", command], check=True, capture_output=True)


# -- in clients -----------------------------------------------------------------------------------


def launch(name: str) -> IslandStatus:
    """Launch an island on the small disks."""
    return work.launch(name, 3, storage=STORAGE, storage_sync=False)


def write(name: str, values: int) -> None:
    """Write values that are much larger than what a citizen writes when it restarts."""
    shelf = paxos_ray.attach(name).map("shelf")
    for key in range(values):
        shelf.put(str(key), os.urandom(400_000), timeout_s=SOON_S)


def has_no_alarm(seen: IslandStatus) -> bool:
    """Return whether the island has no alarms."""
    return not seen.alarms
