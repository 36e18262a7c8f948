"""Packed items on Ray, through lost citizens, renewals, backups and restarts."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

import paxos_ray
from paxos_ray.wire.large_values import Content
from tests.durable.packed_blocks import Blocks, block, expected, pack_sizes, value_files
from tests.support.damage import flip
from tests.support.soon import SOON_S, await_status, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk", "ignore::paxos_ray.FewCitizens"),
]

KEYS, SIZE = range(150), 64 << 10  # more than a commit can change in place


def state(seed):
    return expected(dict.fromkeys(KEYS, seed), SIZE)


def test_steady_rewrites_survive_lost_processes_and_are_backed_up_and_archived(name, tmp_path):
    storage, archive = tmp_path / "storage", tmp_path / "archive"
    island = paxos_ray.launch(name, storage=storage, archive=archive)
    blocks = island.actors("blocks", Blocks, hosts=1)
    blocks["a"].write(KEYS, 1, SIZE)
    is_done = Event()

    def rewrite():
        seed = 1
        while not is_done.wait(0.1):
            seed += 1
            assert blocks["a"].write(KEYS, seed, SIZE) == seed
        return seed

    with ThreadPoolExecutor() as threads:
        rewriting = threads.submit(rewrite)
        try:
            backup = island.backup(tmp_path / "backup")
            (leader,) = (each for each in island.status().citizens if each.role == "writer")
            (host,) = blocks.status().hosts
            os.kill(leader.pid, signal.SIGKILL)
            os.kill(host.pid, signal.SIGKILL)
            blocks["a"].count()
            await_status(island, lambda status: status.health == "healthy")
        finally:
            is_done.set()
        last = rewriting.result(SOON_S)
    assert blocks["a"].digest() == state(last)
    island.shutdown()

    island = paxos_ray.restore(name, archive, 1)
    assert island.actors("blocks").inspect_items("a", "blocks", limit=1) == {
        0: block(0, last, SIZE)
    }
    island.shutdown()
    island = paxos_ray.restore(name, backup.url, 1, hold=False)
    actor = island.actors("blocks")["a"]
    assert actor.digest() == state(actor.count())


def test_citizens_without_storage_drop_replaced_packs(name):
    island = paxos_ray.launch(name)
    actor = island.actors("blocks", Blocks, hosts=1)["a"]
    actor.write(KEYS, 0, SIZE)
    (first,) = pack_sizes(island).items()
    actor.write(KEYS[:100], 1, SIZE)
    actor.write([0], 2, SIZE)  # moves the other 50
    assert first not in pack_sizes(island).items()
    stores = island._client.link.value_stores
    voters, _ = stores.voters(SOON_S)
    until(lambda: not any(stores.has(id, Content(*first)).wait(SOON_S) for id in voters))
    items = island.actors("blocks").inspect_items("a", "blocks", after=98, limit=2)
    assert items == {99: block(99, 1, SIZE), 100: block(100, 0, SIZE)}


def test_citizens_hold_only_current_packs_and_replace_missing_ones(name, tmp_path):
    def have_current_packs():
        return value_files(tmp_path / name) == [pack_sizes(island)] * 3

    island = paxos_ray.launch(name, storage=tmp_path)
    for seed in range(4):
        island.actors("blocks", Blocks, hosts=1)["a"].write(KEYS, seed, SIZE)
    until(have_current_packs, 20)  # other values would stay for a minute
    island.renew(timeout_s=2 * SOON_S)
    until(have_current_packs)
    (digest,) = pack_sizes(island)
    island.shutdown()
    (stored,) = paxos_ray.stored_islands(tmp_path, check=True)
    assert not any(file.problem for file in stored.files)
    first, second, _ = tmp_path.glob(f"*/*.values/{digest}")
    flip(first)
    second.unlink()
    island = paxos_ray.launch(name, storage=tmp_path)
    assert island.actors("blocks")["a"].digest() == state(3)
    until(have_current_packs)
