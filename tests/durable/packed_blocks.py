"""An actor whose items bypass the log, and tools to look at its packs."""

import hashlib
import random

import paxos_ray
from paxos_ray import DurableDict, DurableList, query
from paxos_ray.durable.host.turns.packing import PackSizes
from paxos_ray.machines.actors.runs.values import PACKS, REFERENCES_MAP
from paxos_ray.storage.large_values import files_in, folders_in

SMALL = PackSizes(turn=20_000, item=1_000, least=4_000, most=50_000)
"""Sizes at which tests need not move megabytes."""

BLOCK_BYTES = 2_000


def block(key, seed, size=BLOCK_BYTES):
    return random.Random(f"{key} {seed}").randbytes(size)


def digest_of(blocks):
    return hashlib.sha256(b"".join(b"%d%b" % pair for pair in sorted(blocks))).hexdigest()


def expected(seeds, size=BLOCK_BYTES):
    """What `Blocks.digest` returns if each key was last written with its seed."""
    return digest_of((key, block(key, seed, size)) for key, seed in seeds.items())


class Blocks:
    def __init__(self):
        self.blocks = DurableDict()
        self.rows = DurableList()
        self.writes = 0

    def write(self, keys, seed, size=BLOCK_BYTES):
        self.blocks.update({key: block(key, seed, size) for key in keys})
        self.writes += 1
        return self.writes

    def remove(self, keys):
        for key in keys:
            del self.blocks[key]

    def append(self, count, size=BLOCK_BYTES):
        first = len(self.rows)
        self.rows.extend(
            block(n, 0, 10 if n % 5 == 0 else size) for n in range(first, first + count)
        )

    def drop_first(self, count):
        del self.rows[:count]

    @paxos_ray.workflow
    async def write_later(self, keys, seed):
        await paxos_ray.context().receive("go")
        self.blocks.update({key: block(key, seed) for key in keys})
        return digest_of(self.blocks.items())

    @query
    def digest(self):
        return digest_of(self.blocks.items())

    @query
    def all_rows(self):
        return list(self.rows)

    @query
    def count(self):
        return self.writes


def pack_sizes(island):
    """The size of each pack that the island's state refers to, by digest."""
    rows, _ = island._client.read((REFERENCES_MAP, "map.prefix", (PACKS,))).result()
    return {digest: size for _, (_, digest, size, _), _ in rows}


def value_files(directory):
    """For each citizen of the island in this directory, the size of each of its large values."""
    folders = []
    for folder in folders_in(directory):
        folders.append({})
        for digest, path in files_in(folder):
            try:
                folders[-1][digest] = path.stat().st_size
            except FileNotFoundError:
                continue
    return folders
