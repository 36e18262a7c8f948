"""Packed items in an embedded island's files, backups and archive."""

import logging
import threading

import pytest

import paxos_ray
from paxos_ray.citizen.value_service import FreedPacks
from paxos_ray.core.log import NOTHING
from paxos_ray.durable.host.turns import packing
from paxos_ray.durable.runtime import item_packer
from paxos_ray.island.backups import writing
from paxos_ray.machines.level import Feature
from paxos_ray.storage.archives.values import ArchivedValues
from tests.durable.packed_blocks import SMALL, Blocks, block, expected, pack_sizes, value_files
from tests.support.soon import SOON_S, until

KEYS = range(60)


@pytest.fixture(autouse=True)
def small_packs(monkeypatch):
    monkeypatch.setattr(packing, "SIZES", SMALL)


def state(seed):
    return expected(dict.fromkeys(KEYS, seed))


def position_of(island):
    island.objects()  # a read
    return island._client.seen


def has_only_current_packs(island, storage):
    return value_files(storage / "shop") == [pack_sizes(island)]


def test_replaced_packs_are_deleted_at_once_and_current_ones_survive_a_restart(embed, tmp_path):
    island = embed()
    for seed in range(5):
        island.actors("blocks", Blocks)["a"].write(KEYS, seed)
    until(lambda: has_only_current_packs(island, tmp_path / "state"))
    island.shutdown()
    island = embed()
    blocks = island.actors("blocks", Blocks)
    assert blocks["a"].digest() == state(4)
    blocks.erase("a")
    until(lambda: value_files(tmp_path / "state" / "shop") == [{}])


def test_a_backup_has_the_packs_that_are_replaced_while_it_is_written(embed, tmp_path, monkeypatch):
    island = embed()
    actor = island.actors("blocks", Blocks)["a"]
    actor.write(KEYS, 0)
    save_values, take_due, looks = writing.save_values, FreedPacks._take_due, []
    monkeypatch.setattr(FreedPacks, "_take_due", lambda self: looks.append(0) or take_due(self))

    def save_late(*arguments):
        actor.write(KEYS, 1)
        looks.clear()
        until(lambda: len(looks) > 3)
        return save_values(*arguments)

    monkeypatch.setattr(writing, "save_values", save_late)
    backup = island.backup(tmp_path / "shop.backup")
    until(lambda: has_only_current_packs(island, tmp_path / "state"))
    copy = embed("copy", storage=tmp_path / "copy", from_backup=backup.url, hold=False)
    assert copy.actors("blocks", Blocks)["a"].digest() == state(0)
    copy.actors("blocks")["a"].write(KEYS, 2)
    until(lambda: value_files(tmp_path / "copy" / "copy") == [pack_sizes(copy)])


def test_an_archive_restores_every_version(embed, tmp_path):
    archive = tmp_path / "archive"
    island = embed(archive=archive)
    actor = island.actors("blocks", Blocks)["a"]
    positions = []
    for seed in range(3):
        actor.write(KEYS, seed)
        positions.append(position_of(island))
    until(lambda: has_only_current_packs(island, tmp_path / "state"))
    island.shutdown()
    assert not paxos_ray.verify(archive).problems
    for seed, at in enumerate(positions):
        copy = embed(f"copy{seed}", storage=tmp_path / "copy", from_backup=archive, at=at)
        assert copy.actors("blocks").inspect_items("a", "blocks", limit=1) == {0: block(0, seed)}


def test_a_slow_archive_delays_only_the_actor_that_writes_packs(
    embed, tmp_path, monkeypatch, caplog
):
    upload, is_fast = ArchivedValues.upload, threading.Event()
    monkeypatch.setattr(ArchivedValues, "upload", lambda *a: is_fast.wait(SOON_S) and upload(*a))
    monkeypatch.setattr(item_packer, "SLOW_ARCHIVE_S", 0)
    monkeypatch.setattr(item_packer, "COSTLY_BYTES_PER_HOUR", 100_000)
    caplog.set_level(logging.WARNING)
    island = embed(archive=tmp_path / "archive")
    blocks = island.actors("blocks", Blocks)
    call = blocks["a"].write.remote(KEYS, 0)
    until(lambda: "waiting for the island's archive" in caplog.text)
    blocks["b"].write([0], 0)
    written = position_of(island)
    until(lambda: (island.status().archive.position or NOTHING) >= written)
    assert not call.done() and "every version" not in caplog.text
    is_fast.set()
    assert call.result(SOON_S) == 1 and "every version" in caplog.text


def test_an_archive_that_is_added_later_has_the_packs_of_its_first_state(embed, tmp_path):
    island = embed()
    island.actors("blocks", Blocks)["a"].write(KEYS, 0)
    island.shutdown()
    island = embed(archive=tmp_path / "archive")
    island.actors("blocks", Blocks)["a"].write(KEYS, 1)
    island.shutdown()
    assert len(list((tmp_path / "archive" / "values").iterdir())) == 6
    copy = embed("copy", storage=tmp_path / "copy", from_backup=tmp_path / "archive", hold=False)
    assert copy.actors("blocks", Blocks)["a"].digest() == state(1)


def test_nothing_is_packed_below_the_feature_level(embed, tmp_path, monkeypatch):
    monkeypatch.setattr(Feature, "PACKED_ITEMS", Feature.PACKED_ITEMS + 1)
    actor = embed().actors("blocks", Blocks)["a"]
    actor.write(KEYS, 0)
    assert actor.digest() == state(0) and not any(value_files(tmp_path / "state" / "shop"))


def test_a_pack_that_the_voters_lose_while_the_archive_is_down_is_sent_again(
    embed, tmp_path, monkeypatch
):
    upload, lost = ArchivedValues.upload, []

    def lose_the_first(self, content, source):
        if not lost:  # as if the voters were replaced, which copies only the values with keys
            lost.append(source.__self__.delete(content.id))
        return upload(self, content, source)

    monkeypatch.setattr(ArchivedValues, "upload", lose_the_first)
    island = embed(archive=tmp_path / "archive")
    assert island.actors("blocks", Blocks)["a"].write(KEYS, 0, timeout_s=SOON_S) == 1
    assert set(pack_sizes(island)) == {each.name for each in tmp_path.glob("archive/values/*")}
