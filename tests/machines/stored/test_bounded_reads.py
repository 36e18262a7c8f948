"""Rule "nothing scans": how many rows a replica with a state file reads, among many."""

import pickle
from itertools import islice

import pytest

from paxos_ray.core.log import Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.actors.schema.item_rows import EVERYTHING
from paxos_ray.machines.actors.schema.run_rows import SIGNAL_RUN, RunRecord, RunRow
from paxos_ray.machines.errors import InvalidSnapshot
from paxos_ray.machines.operations import encode_pass, with_key
from paxos_ray.machines.replica.idempotency import RETIRED_PER_ENTRY
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import ERROR, OK
from paxos_ray.machines.stored.changes import DELETED
from paxos_ray.machines.stored.rows import StoredRows
from paxos_ray.machines.stored.tables import Outdated, StoredTables
from paxos_ray.machines.values.digest import run_steps
from tests.machines.actors.group import KEY, NAME, SLOT, Store
from tests.machines.shop import Shop
from tests.simulator.world.state_file import SimulatedStateFile

MANY = 1_500
FEW = 30


class Twins:
    """A store in memory with many runs, timers and items, and the same in a file."""

    def __init__(self, shop):
        self.store = store = Store(shop)
        store.deploy(hosts=1, max_waiting=MANY)
        store.join("h-1")
        self.memory = shop.replica
        self.commits = 0
        keys = tuple(f"s{number}" for number in range(MANY))
        self.commit(
            items=[(SLOT, KEY, 1, 1, False, (), keys, (b"item",) * MANY)],
            runs=[
                (SLOT, KEY, id, "add", "completed", "", b"", 0, 1, (b"entry",), (), ())
                for id in keys
            ],
        )
        for key in keys:
            store.change("post", key, "add", b"", 60_000, 0)
        self.file = SimulatedStateFile()
        self.open(self.memory.snapshot())
        self.save()

    def commit(self, items=(), runs=()):
        self.commits += 1
        _, epoch = self.store.fetch("epoch", SLOT)
        commit = "h-1", [(SLOT, epoch, self.commits)], *[[]] * 7
        assert self.store.change("commit_with_items", commit, list(items), list(runs))[0] == [SLOT]

    def open(self, snapshot=None, cache_bytes=0):
        self.file.rows_read = 0
        self.tables = StoredTables(self.file, cache_bytes)
        self.disk = Replica(stored=self.tables)
        self.disk.restore(snapshot or pickle.loads(b"".join(self.tables.head())))

    def save(self):
        checkpoint, head = self.disk.checkpoint()
        self.tables.write(checkpoint, [pickle.dumps(head)])
        self.tables.finish(checkpoint)

    def follow(self, monkeypatch):
        """From now on, the replica with the file gets the entries of the other."""
        apply = Replica.apply

        def apply_to_both(replica, entry):
            applied = apply(replica, entry)
            assert apply(self.disk, entry) == applied
            return applied

        monkeypatch.setattr(Replica, "apply", apply_to_both)


@pytest.fixture
def twins(log):
    twins = Twins(Shop(log))
    twins.open()
    return twins


def test_opening_an_entry_the_status_and_a_digest_read_few_rows(twins):
    last = twins.memory.applied
    entry = Entry(
        Position(last.government, last.entry + 1), last, twins.memory.last_stamp, encode_pass()
    )
    assert twins.disk.apply(entry) == twins.memory.apply(entry)
    assert twins.disk.ask(NAME, "summary") == twins.memory.ask(NAME, "summary")
    assert twins.disk.digest() == twins.memory.digest()
    assert twins.file.rows_read < FEW
    assert len(twins.file.rows) > 5 * MANY


def test_clearing_a_collection_reads_few_rows(twins, monkeypatch):
    twins.follow(monkeypatch)
    twins.commit(items=[(SLOT, KEY, 1, 1, False, (EVERYTHING,), (), ())])
    assert twins.file.rows_read < FEW
    assert twins.disk.digest() == twins.memory.digest()


def test_a_retired_group_is_removed_immediately_and_leaves_nothing_to_its_successor(
    twins, monkeypatch
):
    twins.follow(monkeypatch)
    twins.store.shop.send(("", "retire", (NAME,)))
    twins.store.deploy(hosts=1)
    assert twins.file.rows_read < FEW
    assert twins.disk.digest() == twins.memory.digest()
    twins.save()
    assert not twins.file.rows


def test_a_short_run_takes_few_reads_and_leaves_no_range_to_a_checkpoint(twins, monkeypatch):
    twins.follow(monkeypatch)
    twins.commit(
        runs=[RunRow(SLOT, KEY, "long", "add", "completed", entries=(bytes(3_000),)).plain()]
    )
    twins.save()
    twins.file.rows_read = 0
    twins.store.change("delete_run", KEY, "long")
    assert twins.file.rows_read <= 10
    checkpoint = twins.tables.freeze()
    _, (changes,) = checkpoint.tables[NAME, "items"]
    assert (len(changes.rows), changes.cleared.edges) == (1, [])
    assert twins.disk.digest() == twins.memory.digest()


def test_the_keys_of_a_runs_signals_are_found_in_the_file_and_go_unread(twins, monkeypatch):
    twins.follow(monkeypatch)
    signal = NAME, "actors.notify_run", (KEY, "s7", SIGNAL_RUN, b"", True)
    for _ in range(2):
        twins.store.shop.send(*(with_key(signal, str(key), 1, b"") for key in range(2 * FEW)))
        twins.save()
        twins.open()
    assert RunRecord._make(twins.store.ask("run", KEY, "s7", False)).signals == 2 * FEW
    twins.store.change("delete_run", KEY, "s7")
    assert twins.file.rows_read < FEW
    assert twins.disk.digest() == twins.memory.digest()


def test_calls_of_unknown_groups_leave_no_tables(twins, monkeypatch):
    twins.follow(monkeypatch)
    before = twins.tables.freeze().tables.keys()
    twins.store.shop.send(("nobody", "actors.post", (KEY, "add", b"", 0, 0)))
    assert twins.tables.freeze().tables.keys() == before


def test_a_whole_snapshot_ignores_the_rows_that_a_file_has(twins):
    twins.open(twins.memory.snapshot())
    assert twins.disk.digest() == twins.memory.digest()
    assert twins.file.rows_read == 0


def test_a_replica_without_a_file_rejects_a_snapshot_that_needs_one(twins):
    with pytest.raises(InvalidSnapshot, match="needs the rows"):
        Replica().restore(pickle.loads(pickle.dumps(twins.disk.snapshot())))


def keyed(key, ttl_ms=1_000):
    return with_key(("counter", "increment", (1,)), f"{key:05}", ttl_ms, b"")


@pytest.fixture
def keys(twins, monkeypatch):
    """The twins, with many idempotency keys in the file that was just opened."""
    twins.follow(monkeypatch)
    twins.store.shop.send(*map(keyed, range(MANY)))
    twins.save()
    twins.open()
    twins.store.shop.send()
    return twins


def test_opening_and_a_digest_read_few_keys_and_a_new_key_one(keys):
    assert keys.disk.digest() == keys.memory.digest()
    assert keys.file.rows_read < FEW
    keys.file.rows_read = 0
    keys.store.shop.send(keyed(MANY, ttl_ms=1))
    assert keys.file.rows_read == 1


def test_the_keys_of_a_retired_object_go_in_short_steps(keys):
    shop = keys.store.shop
    shop.send(("", "retire", ("counter",)), keyed(MANY - 1))
    while True:
        assert keys.file.rows_read < 5 * RETIRED_PER_ENTRY
        keys.save()
        keys.open()
        assert keys.disk.digest() == keys.memory.digest()
        if keys.disk.due() != 0:
            break
        shop.send()
    assert len(keys.disk._objects.keys) == 1


def test_a_call_of_the_registry_as_a_group_leaves_the_keys(keys):
    keys.store.shop.send(("", "actors.post", (KEY, "add", b"", 0, 0)))
    keys.save()
    keys.open()
    assert keys.disk.digest() == keys.memory.digest()


def filled(count, cache_bytes=0):
    file = SimulatedStateFile()
    tables = StoredTables(file, cache_bytes)
    rows = tables.open("numbers")
    for number in range(count):
        rows.add(number, (number,))
    save(tables)
    return file, tables, rows


def save(tables):
    checkpoint = tables.freeze()
    tables.write(checkpoint, [])
    tables.finish(checkpoint)


def test_the_deleted_front_of_a_queue_is_not_read_again(monkeypatch):
    file, _, rows = filled(MANY)
    merged = StoredRows._merged
    skipped = []

    def counted(*arguments):
        for row in merged(*arguments):
            skipped.append(row[1] is DELETED)
            yield row

    monkeypatch.setattr(StoredRows, "_merged", counted)
    for number in range(MANY):
        assert rows.first() == (number, (number,))
        rows.pop(number)
    assert sum(skipped) < FEW * MANY
    assert file.rows_read < 2 * FEW * MANY


def test_an_index_that_is_used_as_a_queue_reads_each_row_about_once():
    file, _, rows = filled(MANY)
    while rows:
        oldest, _ = rows.first()
        for number, _ in list(islice(rows.items(oldest), 5)):
            rows.remove(number)
    assert file.rows_read < 2 * MANY


def test_the_starts_of_one_entry_share_their_reads(twins, monkeypatch):
    twins.follow(monkeypatch)
    reads = []
    get = twins.file.get
    monkeypatch.setattr(twins.file, "get", lambda *request: reads.append(request) or get(*request))
    twins.open(cache_bytes=1 << 20)
    starts = [(KEY, f"new {number}", "add", b"", b"", True) for number in range(FEW)]
    invalid = [(), (None, None), (KEY, 1), ([], "id", "add", b"", b"", True)]
    replies = twins.store.shop.send(
        *((NAME, "actors.start_run", each) for each in starts + invalid)
    )
    assert [reply.status for reply in replies] == [OK] * FEW + [ERROR] * len(invalid)
    assert len(reads) < FEW / 2
    assert twins.disk.digest() == twins.memory.digest()


def test_a_short_lived_row_is_never_written():
    _, tables, rows = filled(1)
    rows[5] = (5,)
    rows.pop(5)
    assert tables.freeze().tables == {("numbers",): (rows, [])}


def test_a_removed_range_empties_the_cache_only_with_its_checkpoint():
    file, tables, rows = filled(10, cache_bytes=10_000)
    assert (rows[0], rows[5]) == ((0,), (5,))
    file.rows_read = 0
    rows.discard(4, 6)
    assert (rows.get(0), rows.get(5), file.rows_read) == ((0,), None, 0)
    save(tables)
    assert rows.get(5) is None


def test_the_cache_keeps_the_latest_rows_within_its_limit():
    file, tables, rows = filled(MANY, cache_bytes=10_000)
    for number in range(MANY):
        assert (rows[0], rows[number]) == ((0,), (number,))
    assert 5_000 < tables.cache.size_bytes <= 10_000
    assert file.rows_read == MANY


@pytest.mark.parametrize("has_begun", [False, True])
def test_a_digest_is_given_up_if_the_file_gets_later_changes(has_begun):
    _, tables, rows = filled(3)
    rows[1] = (7,)
    steps = tables.totalling(rows)
    if has_begun:
        next(steps)
    rows.pop(2)
    save(tables)
    with pytest.raises(Outdated):
        run_steps(steps)
