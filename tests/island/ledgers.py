"""Durable actors whose rows soon move to the state files of a stored island."""

from random import Random

import paxos_ray
from paxos_ray import DurableList, Limits
from tests.support.soon import SOON_S, await_status

TINY = Limits(cache_bytes=100_000)
ACTORS = 40
ENTRY_BYTES = 2_000


class Ledger:
    def __init__(self):
        self.entries = DurableList()

    def add(self, entry):
        self.entries.append(entry)

    def read(self):
        return list(self.entries)


class Ledgers:
    """Writes to an island, and remembers what it must have."""

    def __init__(self, island):
        self.expected = {str(number): [] for number in range(ACTORS)}
        self._random = Random(0)
        island.actors("ledgers", Ledger, hosts=1)

    def add(self, island, entry_bytes=ENTRY_BYTES):
        group = island.actors("ledgers")
        for key, entries in self.expected.items():
            entries.append(self._random.randbytes(entry_bytes))
            group[key].add(entries[-1])

    def check(self, island):
        group = island.actors("ledgers")
        assert {key: group[key].read() for key in self.expected} == self.expected


def await_state_files(island):
    def have_moved(status):
        return all(each.state_file_bytes and each.conversion is None for each in status.citizens)

    return await_status(island, have_moved)


def launch_filled(name, storage, **options):
    """An island whose citizens have rows in their state files, and later changes in memory."""
    island = paxos_ray.launch(name, storage=storage, limits=TINY, timeout_s=SOON_S, **options)
    ledgers = Ledgers(island)
    ledgers.add(island)
    await_state_files(island)
    ledgers.add(island)
    return island, ledgers
