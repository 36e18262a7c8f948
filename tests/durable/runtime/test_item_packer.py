"""Large item changes bypass the log, on a test island."""

import random
import threading

import pytest

import paxos_ray
from paxos_ray import IslandFull, StorageError, TooLarge, TurnCancelled, testing
from paxos_ray.durable.host.turns import packing
from paxos_ray.durable.runtime.item_packer import ItemPacker
from paxos_ray.handles import large_map
from paxos_ray.machines.actors.runs.values import REFERENCES_MAP
from paxos_ray.testing.local.server import LocalServer, LocalValueStores
from tests.durable.packed_blocks import BLOCK_BYTES, SMALL, Blocks, block, expected, pack_sizes
from tests.support.soon import SOON_S, until

KEYS = range(100)
STATE_BYTES = len(KEYS) * BLOCK_BYTES


@pytest.fixture
def island(monkeypatch):
    monkeypatch.setattr(packing, "SIZES", SMALL)
    with testing.island() as island:
        assert not held_values(island)
        yield island


@pytest.fixture
def blocks(island):
    return island.actors("blocks", Blocks)


def held_values(island):
    return island._server.value_stores._pieces


def references(island):
    return island._client.read((REFERENCES_MAP, "map.count", ())).result()


def test_a_turn_changes_more_in_place_than_a_commit_holds_and_the_log_has_only_pointers(
    monkeypatch,
):
    entries = []
    append = LocalServer.append
    monkeypatch.setattr(LocalServer, "append", lambda *a: entries.append(len(a[1])) or append(*a))
    keys, size = range(160), 64 << 10
    with testing.island() as island:
        actor = island.actors("blocks", Blocks)["a"]
        actor.write([0], 0, size)
        entries.clear()
        actor.write(keys, 1, size)
        assert sum(entries) < 20_000
        island.kill_hosts()
        assert actor.digest() == expected(dict.fromkeys(keys, 1), size)
        with pytest.raises(TooLarge, match="4 KiB"):
            actor.write(range(3_000), 2, 3_000)
        assert actor.count() == 2


def test_small_changes_stay_in_the_log(island, blocks):
    blocks["a"].write(range(9), 0)
    blocks["a"].write(range(100, 200), 0, 900)
    assert not held_values(island)


@pytest.mark.parametrize("changed", [100, 70, 45, 15, 3])
def test_steady_updates_leave_at_most_three_times_the_state(island, blocks, changed):
    draw = random.Random(changed)
    seeds = dict.fromkeys(KEYS, 0)
    blocks["a"].write(KEYS, 0)
    for seed in range(1, 40):
        keys = draw.sample(KEYS, changed)
        blocks["a"].write(keys, seed)
        seeds |= dict.fromkeys(keys, seed)
        sizes = pack_sizes(island)
        assert sum(sizes.values()) <= 3 * STATE_BYTES and held_values(island).keys() == sizes.keys()
    island.kill_hosts()
    assert blocks["a"].digest() == expected(seeds)


def test_the_next_small_change_frees_the_packs_of_removed_items(island, blocks):
    blocks["a"].write(KEYS, 0)
    blocks["a"].remove([key for key in KEYS if key % 10])
    blocks["a"].write([0], 1)
    assert sum(pack_sizes(island).values()) < STATE_BYTES / 9
    island.kill_hosts()
    assert blocks["a"].digest() == expected(dict.fromkeys(KEYS[::10], 0) | {0: 1})


def test_a_list_mixes_small_and_packed_items_and_frees_the_packs_that_it_drops(island, blocks):
    for _ in range(2):
        blocks["a"].append(100)
    rows = [block(n, 0, 10 if n % 5 == 0 else BLOCK_BYTES) for n in range(200)]
    blocks["a"].drop_first(150)
    assert sum(pack_sizes(island).values()) < 2.5 * sum(map(len, rows[150:]))
    island.kill_hosts()
    assert blocks["a"].all_rows() == rows[150:]
    assert blocks.inspect_items("a", "rows", limit=3) == dict(enumerate(rows[150:153]))
    assert blocks.inspect("a").collections["rows"].size_bytes > sum(map(len, rows[150:]))


def test_a_run_and_a_message_write_packs(island, blocks):
    blocks["a"].write.send(KEYS, 0)
    run = blocks["a"].write_later.start(KEYS[:60], 1)
    until(lambda: run.status().state == "waiting")
    island.kill_hosts()
    run.signal("go")
    seeds = dict.fromkeys(KEYS, 0) | dict.fromkeys(KEYS[:60], 1)
    assert run.result(SOON_S) == expected(seeds)
    island.kill_hosts()
    assert blocks["a"].digest() == expected(seeds)


@pytest.mark.parametrize("way", ["delete", "erase", "retire"])
def test_the_packs_go_with_their_actor(island, blocks, way):
    blocks["a"].write(KEYS, 0)
    assert held_values(island)
    island.retire("blocks") if way == "retire" else getattr(blocks, way)("a")
    assert not held_values(island) and not references(island)


def test_packed_items_count_toward_the_quota(island, blocks):
    island.set_quota(STATE_BYTES)
    blocks["a"].write(KEYS, 0)
    with pytest.raises(IslandFull):
        blocks["b"].write(KEYS, 0)
    blocks["a"].write(KEYS, 1)  # it does not grow
    blocks.delete("a")
    blocks["b"].write(KEYS, 0)


@pytest.fixture
def uploaded(monkeypatch):
    """Runs each function that is added to it after the upload of one turn, before its commit."""
    pack, actions = ItemPacker.pack, []

    def pack_and_act(self, turn, outcome):
        outcome = pack(self, turn, outcome)
        if outcome.packed and actions:
            actions.pop()(self, turn)
        return outcome

    monkeypatch.setattr(ItemPacker, "pack", pack_and_act)
    return actions


def test_a_commit_is_rejected_if_the_loan_of_its_pack_has_ended(island, blocks, uploaded):
    def lose_a_pack(packer, turn):
        loan = packer.loans[turn][-1]
        island._client.write(loan._deletion).result()
        del held_values(island)[loan.content.id]

    blocks["a"].write(KEYS, 0)
    uploaded.append(lose_a_pack)
    assert blocks["a"].write(KEYS, 1) == 2 and not uploaded
    until(lambda: references(island) == len(pack_sizes(island)))
    island.kill_hosts()  # its loans would last as long as its session
    assert blocks["a"].digest() == expected(dict.fromkeys(KEYS, 1))


def test_a_turn_that_is_cancelled_after_its_upload_leaves_nothing(island, blocks, uploaded):
    has_uploaded, was_cancelled = threading.Event(), threading.Event()
    blocks["a"].write([0], 0)
    uploaded.append(lambda *_: has_uploaded.set() or was_cancelled.wait(SOON_S))
    call = blocks["a"].write.remote(KEYS, 1)
    assert has_uploaded.wait(SOON_S)
    assert blocks["b"].write([0], 0) == 1  # other actors do not wait for an upload
    blocks.cancel("a")
    with pytest.raises(TurnCancelled):
        call.result(SOON_S)
    was_cancelled.set()
    until(lambda: not references(island))
    assert blocks["a"].digest() == expected({0: 0})


def test_a_full_disk_fails_a_call_and_delays_a_message(island, blocks, monkeypatch):
    def refuse(*_):
        refusals.append(None)
        raise StorageError("disk", "the disk is full")

    refusals = []
    blocks["a"].write([0], 0)
    with monkeypatch.context() as patch:
        patch.setattr(LocalValueStores, "keep", refuse)
        with pytest.raises(IslandFull, match="the disk is full"):
            blocks["a"].write(KEYS, 1)
        assert (blocks["a"].digest(), blocks["a"].count()) == (expected({0: 0}), 1)
        blocks["a"].write.send(KEYS, 2)
        until(lambda: len(refusals) > 2)
    assert (blocks["a"].digest(), blocks["a"].count()) == (expected(dict.fromkeys(KEYS, 2)), 2)


def test_a_reader_that_is_overtaken_reads_the_new_items(island, blocks, monkeypatch):
    ask, overtakes = LocalValueStores.ask, [1]

    def overtaken(*arguments):
        if overtakes and threading.current_thread() is threading.main_thread():
            blocks["a"].write(KEYS, overtakes.pop())
        return ask(*arguments)

    blocks["a"].write(KEYS, 0)
    monkeypatch.setattr(LocalValueStores, "ask", overtaken)
    assert blocks.inspect_items("a", "blocks", limit=1) == {0: block(0, 1)}


@pytest.mark.parametrize("harm", ["missing", "damaged"])
def test_a_pack_that_is_not_intact_is_never_read(island, blocks, monkeypatch, harm):
    monkeypatch.setattr(large_map, "PATIENCE_S", 0)
    blocks["a"].write(KEYS[:20], 0)
    (pieces,) = held_values(island).values()
    if harm == "damaged":  # a citizen notices the damage when it reads the piece
        pieces[0] = pieces[0][:-1] + bytes([pieces[0][-1] ^ 1])
        monkeypatch.setattr(LocalValueStores, "read", lambda *_: pieces.clear())
    else:
        pieces.clear()
    island.kill_hosts()
    with pytest.raises(paxos_ray.ValueLost, match="Restore a backup"):
        blocks["a"].digest()
    blocks.delete("a")
    assert not references(island)
