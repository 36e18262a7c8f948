"""A citizen whose files are damaged while it runs."""

import io
from contextlib import closing

import pytest

from paxos_ray import StorageError
from paxos_ray.citizen import archiver, state_file
from paxos_ray.citizen.snapshots.rows import RowSource
from paxos_ray.storage.database import connect
from tests.citizen.requesting import report_of

pytestmark = [
    pytest.mark.slow,
    pytest.mark.may_log("this citizen is stopping permanently", "this citizen is stopping"),
]


class Ended(BaseException):
    pass


@pytest.fixture
def own(voter, monkeypatch):
    """The voter's state file, after the conversion. Only the test works on it."""

    def end():
        raise Ended

    monkeypatch.setattr("paxos_ray.serving.applied_log.end_process", end)
    monkeypatch.setattr(state_file, "_FIRST_DAMAGE_SCAN_S", 3_600)
    monkeypatch.setattr(state_file.OwnStateFile, "_purge", lambda _: 3_600)
    voter.convert()
    return voter.state.state_file


def execute(own, statement):
    with closing(connect(own.path)) as db, db:
        db.execute(statement)
        assert db.changes()


def flip_a_key_of_the_table(own):
    """The index keeps the right key."""
    with own.file.connection() as db:
        query = "SELECT key, sum FROM row WHERE sum >= 1 << 31 LIMIT 1"
        key, checksum = db.execute(query).fetchone()
    row = key + checksum.to_bytes(6)
    own.path.write_bytes(own.path.read_bytes().replace(row, bytes([row[0] ^ 1]) + row[1:]))


def scan_step(voter):
    """Returns whether the scan continues."""
    own = voter.state.state_file
    own.submit(bool).result()
    return own._look_for_damage() != state_file.DAMAGE_SCAN_PAUSE_S


def scan(voter):
    return 1 + sum(iter(lambda: scan_step(voter), False))


def archive(voter):
    source = RowSource(voter.state.lock, lambda: voter.replica, voter.state.state_file)
    archiver._write_rows(source, io.BytesIO(), [])


DAMAGES = {
    "last": lambda own: execute(own, "UPDATE numbers SET last = last / 5"),
    "type": lambda own: execute(own, "UPDATE numbers SET id = 5"),
    "purged": lambda own: execute(own, "UPDATE numbers SET purged = last + 1"),
    "row": lambda own: execute(own, "DELETE FROM row WHERE number = 8"),
    "key": flip_a_key_of_the_table,
}


@pytest.mark.parametrize("use", [scan, archive])
@pytest.mark.parametrize("damage", DAMAGES)
def test_the_scan_and_a_copy_find_damage(voter, own, damage, use):
    use(voter)
    DAMAGES[damage](own)
    with own.file.connection() as db:
        db.execute("PRAGMA shrink_memory")
    with pytest.raises(Ended):
        use(voter)
    with pytest.raises(StorageError, match=r"its state file .* cannot be used"):
        voter.restart_from(voter.copy_files())


def delete_journals(own):
    log, state = own.path.parent.glob("*-wal")
    log.unlink()
    state.unlink()


def test_deleted_journals_lose_nothing(voter, own):
    for write in (voter.add_keys, voter.persistence._try_checkpoint, voter.add_keys):
        voter.add_keys(1)
        voter.persistence.disk.flush()
        own.file.purge()
        delete_journals(own)
        write()
        assert voter.has_answered_all()
        voter.persistence.disk.flush()
        assert voter.restart_from(voter.copy_files()).digest() == voter.digest()


def test_a_journal_that_is_deleted_during_a_transaction_loses_nothing(voter, own):
    own.get([b"key"])  # without a reader, the end of a transaction empties the journal
    with own.transaction() as transaction:
        transaction.put([(b"key", b"value")])
        delete_journals(own)
    with closing(state_file.SqliteStateFile(voter.copy_files() / own.path.name)) as left:
        assert left.get([b"key"])


def test_a_journal_that_cannot_be_put_back_fails_the_write(own):
    for path in own.path.parent.glob("*-state-*"):
        path.unlink()
    with pytest.raises(StorageError, match="-wal was deleted or replaced"):
        own.file.purge()


def test_damage_that_sqlite_reports_again_after_a_restart_is_final(voter, own):
    with own.path.open("r+b") as file:
        file.seek(4_096)  # the root of the rows
        file.write(b"\xff")
    with own.file.connection() as db:
        db.execute("PRAGMA shrink_memory")
    with pytest.raises(Ended):
        scan(voter)
    left = voter.copy_files()
    with pytest.raises(StorageError, match="cannot be used"):
        voter.restart_from(left)
    assert list(left.glob("*-damaged"))


@pytest.mark.usefixtures("own")
@pytest.mark.parametrize("is_record_stale", [False, True])
def test_the_scan_resumes_after_a_restart(voter, monkeypatch, is_record_stale):
    monkeypatch.setattr("paxos_ray.machines.stored.file_rows.PAGE", 20)
    steps = scan(voter)
    for _ in range(steps // 3):
        assert scan_step(voter)
    voter.add_keys(1)
    voter.endpoints.save()
    if is_record_stale:
        voter.add_keys(1)
        restarted = voter.killed_in_a_checkpoint(monkeypatch, state_file.Garbage, "purge_urgent")
    else:
        restarted = voter.restart_from(voter.copy_files())
    restarted.endpoints.save()
    ended_at = report_of(voter.endpoints).scanned_at
    assert report_of(restarted.endpoints).scanned_at == ended_at
    assert (scan(restarted) >= steps) == is_record_stale
    assert report_of(restarted.endpoints).scanned_at > ended_at
