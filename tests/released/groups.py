"""The stored form of one group of durable actors, taken from a test island and put into another."""

from __future__ import annotations

import pickle

from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.values.paged_snapshot import snapshot_level


class Placeholder:
    def wait(self):
        pass


def save(island, name):
    with island._server._lock, snapshot_level(LEVEL):
        return pickle.dumps(island._server._replica._objects._machines[name].snapshot())


def adopt(island, name, stored):
    island.actors(name, Placeholder, hosts=1)
    with island._server._lock:
        island._server._replica._objects._machines[name].load(stored)
    return island.actors(name)


def resume(island, file, cls, **options):
    """Adopt the group in `file`, and pass its class again as a program on a new Python does."""
    adopt(island, file.stem, pickle.loads(file.read_bytes()))
    return island.actors(file.stem, cls, **options)
