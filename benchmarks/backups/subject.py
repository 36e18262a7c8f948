"""Fills an embedded island, then writes a backup for each line of input.

A line is empty or contains a public key. Runs with either release.
"""

# ruff: noqa: T201 - the benchmark reads this output

import json
import sys
from pathlib import Path
from random import Random
from time import perf_counter, process_time

import paxos_ray

ITEM_BYTES = {"random": 8_000, "json": 8_000, "small_rows": 400}
"""The size of an item for each kind of state."""

_ACTOR_BYTES = 500_000
_LIMITS = paxos_ray.Limits(cache_bytes=8 << 20)  # so the state is on disk, like a large one


class Shelf:
    """An actor with a collection."""

    def __init__(self) -> None:
        self.items = paxos_ray.DurableList[bytes]()

    def add(self, items: list[bytes]) -> None:
        """Append the items."""
        self.items.extend(items)


def _items(kind: str, random: Random) -> list[bytes]:
    data = bytearray(random.randbytes(_ACTOR_BYTES) if kind == "random" else b"")
    while len(data) < _ACTOR_BYTES:
        data += b'{"id": "%032x", "customer": %d, "status": "paid", "total_cents": %d}, ' % (
            random.getrandbits(128),
            random.getrandbits(20),
            random.getrandbits(16),
        )
    size = ITEM_BYTES[kind]
    return [bytes(data[start : start + size]) for start in range(0, _ACTOR_BYTES, size)]


def main(folder: str, kind: str, megabytes: str) -> None:
    """Print a line when the island is ready, and the measurements of each backup."""
    island = paxos_ray.embed("shop", storage=folder, limits=_LIMITS, progress=False)
    shelves, random = island.actors("shelves", Shelf), Random(0)
    for number in range(int(megabytes) * 1_000_000 // _ACTOR_BYTES):
        shelves[str(number)].add(_items(kind, random))
    island.shutdown()  # so that no checkpoint runs during a backup
    island = paxos_ray.embed("shop", storage=folder, limits=_LIMITS, progress=False)
    print("ready", flush=True)
    target = Path(folder, "backup")
    for key in map(str.strip, sys.stdin):
        started_s, started_cpu_s = perf_counter(), process_time()
        if key:
            backup = island.backup(target, progress=False, encrypt_to=key)
        else:
            backup = island.backup(target, progress=False)
        times = {"s": perf_counter() - started_s, "cpu_s": process_time() - started_cpu_s}
        target.unlink()
        print(json.dumps({**times, "mb": backup.size / 1e6}), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
