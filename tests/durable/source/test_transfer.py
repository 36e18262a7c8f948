"""How an island stores and frees the files of deployments."""

import pickle
import zlib
from random import Random
from unittest import mock

import pytest

from paxos_ray import AlreadyDeployed, IslandFull, IslandHeld, StorageError, UnknownObject
from paxos_ray.durable.source import transfer
from paxos_ray.durable.source.pieces import SourceFiles
from paxos_ray.durable.source.transfer import download, list_files
from paxos_ray.machines.actors.schema.run_rows import COMPLETED, WAITING, RunRow
from paxos_ray.machines.actors.turns.uploads import KEEP_UPLOADS_MS
from paxos_ray.machines.errors import InvalidArguments, UnknownMethod
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import REGISTRY, encode_full
from paxos_ray.machines.replica.replica import Replica
from tests.durable.source.stores import SourceStore
from tests.machines.actors.group import KEY, NAME, SLOT
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop

ONE, TWO, THREE = (
    SourceFiles({"shop/__init__.py": b"", "shop/größe": b"", "shop/a.py": b"a", "b.py": b"%d" % n})
    for n in range(3)
)


@pytest.fixture
def store():
    return SourceStore(Shop(ScriptedLog()))


def test_large_files_travel_in_small_entries(store):
    files = SourceFiles({"weights": Random(0).randbytes(3_000_000), "zeros": bytes(1 << 20)})
    store.release(files, 0)
    assert store.has(files)
    assert list_files(store.client, NAME, files.digest) == files.digests
    assert max(len(pickle.dumps(write)) for write in store.client.writes) < 1 << 20
    assert 3_000_000 < store.ask("summary")["size"] < 3_100_000
    assert "uploads" not in store.shop.replica.snapshot()


def test_a_release_sends_and_stores_little_more_than_its_change(store):
    contents = {f"shop/module_{n}.py": Random(n).randbytes(200) for n in range(600)}
    old = SourceFiles(contents)
    new = SourceFiles(contents | {"shop/module_7.py": b"changed"})
    store.release(old, 0)
    before = store.ask("summary")["size"]
    store.client.writes.clear()
    store.upload(old)
    assert not store.client.writes
    store.upload(new)
    store.deploy_files(new, 1)
    assert store.has(old) and store.has(new)
    assert len(pickle.dumps(store.client.writes)) < 3_000
    assert store.ask("summary")["size"] - before < 4_000


def test_a_run_keeps_its_files_until_it_finishes(store):
    def set_state(state):
        host, epoch = store.fetch("epoch", SLOT)
        run = RunRow(SLOT, KEY, "id", "add", state, entries=(b"start",)).plain()
        store.change("commit_with_items", (host, [(SLOT, epoch, 1)], *[[]] * 7), [], [run])

    store.release(ONE, 0)
    store.change("start_run", KEY, "id", "add", b"", b"", True)
    set_state(WAITING)
    store.release(TWO, 1)
    store.release(THREE, 2)
    assert list(map(store.has, (ONE, TWO, THREE))) == [True, False, True]
    set_state(COMPLETED)
    with pytest.raises(UnknownObject, match="no longer have the files"):
        download(store.client, NAME, ONE.digest)


@pytest.mark.parametrize("seed", range(5))
def test_the_store_has_exactly_the_pieces_of_its_deployments(store, seed):
    random = Random(seed)
    store.release(ONE, 0)
    machine = store.shop.replica._objects.messages.stores[NAME]
    deployed = {1: ONE}
    for _ in range(40):
        files = random.choice((ONE, TWO, THREE, None))
        current = store.ask("summary")["version"]
        if files is None:
            store.deploy(1, current)
        else:
            store.upload(files)
            deployed[store.deploy_files(files, current)] = files
        host = list(store.hosts())[-1]
        match random.choice(("starts", "fails", "waits")):
            case "starts":
                store.join(host)
            case "fails":
                store.change("remove", host, "ImportError")
        kept = [each for version, each in deployed.items() if machine._hosts.deployment_of(version)]
        needed = {digest for each in kept for digest in each.tree.pieces}
        assert dict(machine._tables.source_pieces.items()).keys() == needed
        assert dict(machine._tables.source_uses.items()).keys() == needed


def test_an_abandoned_upload_makes_no_group_and_is_dropped(store):
    replica = store.shop.replica
    store.upload(ONE)
    assert not replica.objects()
    assert replica.due() == replica.last_stamp + KEEP_UPLOADS_MS
    store.wait(KEEP_UPLOADS_MS)
    assert "uploads" not in replica.snapshot()
    store = SourceStore(Shop(store.shop.log))  # the first session has expired
    with pytest.raises(AlreadyDeployed, match="lacks some files"):
        store.deploy_files(ONE, 0)
    assert not replica.objects()


def test_a_deployment_is_rejected_if_files_were_freed_since_its_upload(store):
    store.release(ONE, 0)
    store.deploy(1, 1)
    store.upload(TWO)
    store.join("h-2")
    before = store.shop.replica.digests()[NAME]
    with pytest.raises(AlreadyDeployed, match="lacks some files"):
        store.deploy_files(TWO, 2)
    assert store.shop.replica.digests()[NAME] == before
    store.release(TWO, 2)
    assert store.has(TWO)


def test_two_programs_deploy_at_the_same_time(store):
    store.upload(ONE)
    store.upload(TWO)
    store.deploy_files(ONE, 0)
    store.client.write(store.client.writes[0])  # a slow third one with the same files
    with pytest.raises(AlreadyDeployed, match="same time"):
        store.deploy_files(TWO, 0)
    assert not store.has(TWO)
    store.deploy_files(TWO, 1)
    assert store.has(TWO)
    assert "uploads" not in store.shop.replica.snapshot()


def test_a_snapshot_has_sources_and_uploads(store):
    store.release(ONE, 0)
    store.upload(TWO)
    replica = store.shop.replica
    snapshot = pickle.dumps(replica.snapshot())
    restored = Replica()
    restored.restore(pickle.loads(snapshot))
    assert restored.digest() == replica.digest()
    replica.restore(pickle.loads(snapshot))
    store.deploy_files(TWO, 1)
    store.join("h-2")
    assert store.has(TWO) and not store.has(ONE)


def test_a_full_island_takes_files_only_for_an_existing_group(store):
    store.release(ONE, 0)
    store.shop.send((REGISTRY, "set_quota", (1,)))
    store.shop.log.append(encode_full(1, True))
    store.release(TWO, 1)
    store.shop.send((REGISTRY, "retire", (NAME,)))
    with pytest.raises(IslandFull):
        store.upload(TWO)


def test_a_held_island_only_lets_files_be_read(store):
    store.release(ONE, 0)
    store.shop.replica.hold()
    assert store.has(ONE)
    with pytest.raises(IslandHeld):
        store.upload(TWO)


def test_an_earlier_level_knows_nothing_of_sources():
    store = SourceStore(Shop(ScriptedLog()), Feature.SOURCE - 1)
    with pytest.raises(UnknownMethod):
        store.upload(ONE)
    assert store.deploy_files(ONE, 0) == 1


def test_a_malformed_upload_is_rejected(store):
    with pytest.raises(InvalidArguments):
        store.client.write((REGISTRY, "upload", (NAME, [("digest", b"", b""), (1, 2, 3)])))
    assert "uploads" not in store.shop.replica.snapshot()


@pytest.mark.parametrize(
    "data", [b"not compressed", *(zlib.compress(b"other %d" % n) for n in range(8))]
)
def test_a_damaged_file_is_noticed(store, data):
    store.upload(ONE)
    store.client.write((REGISTRY, "upload", (NAME, [(ONE.digests["b.py"], b"", data)])))
    store.deploy_files(ONE, 0)
    with pytest.raises(StorageError, match="damaged"):
        download(store.client, NAME, ONE.digest)


def test_many_pieces_travel_in_several_calls_and_each_only_once(store, monkeypatch):
    monkeypatch.setattr(transfer, "_PIECES_PER_CALL", 3)
    store.release(ONE, 0)
    store.client.writes.clear()
    files = SourceFiles(ONE.contents | {f"new/{n}": b"new %d" % (n // 2) for n in range(20)})
    store.upload(files)
    entries = [rows for _, _, (_, rows) in store.client.writes]
    assert {len(rows) for rows in entries[:-1]} == {3} and entries[-1]
    sent = [digest for rows in entries for digest, *_ in rows]
    assert sorted(sent) == sorted(files.tree.pieces.keys() - ONE.tree.pieces.keys())
    store.deploy_files(files, 1)
    with mock.patch.object(store.client, "read", wraps=store.client.read) as read:
        assert download(store.client, NAME, files.digest) == files
    asked = [call.args[0][2][0] for call in read.call_args_list]
    assert max(map(len, asked)) == 3 and sum(map(len, asked)) == len(files.tree.pieces)


def test_an_entry_ends_with_the_piece_that_fills_it(store):
    store.upload(SourceFiles({"weights": Random(0).randbytes(5 * (256 << 10))}))
    assert [len(rows) for _, _, (_, rows) in store.client.writes] == [2, 2, 3]


def test_only_a_download_waits_for_an_island_that_is_away(store):
    store.release(ONE, 0)
    for read, is_patient in (download, True), (list_files, False):
        with mock.patch.object(transfer, "with_patience", wraps=transfer.with_patience) as wait:
            read(store.client, NAME, ONE.digest)
        assert {call.args[1] for call in wait.call_args_list} == {is_patient}
