"""A citizen whose files are damaged while it runs."""

import io
import sqlite3
from contextlib import closing

import pytest

from paxos_ray import StorageError
from paxos_ray.citizen import archiver, state_file
from paxos_ray.citizen.snapshots.rows import RowSource

pytestmark = [
    pytest.mark.slow,
    pytest.mark.may_log("this citizen ends for good", "this process ends"),
]


class Ended(BaseException):
    pass


@pytest.fixture
def own(voter, monkeypatch):
    """The voter's state file, after the conversion. Only the test works on it."""

    def end():
        raise Ended

    monkeypatch.setattr(state_file, "end_process", end)
    monkeypatch.setattr(state_file, "_FIRST_SCRUB_S", 3_600)
    monkeypatch.setattr(state_file.OwnStateFile, "_purge", lambda _: 3_600)
    voter.convert()
    return voter.state.state_file


def execute(own, statement):
    with closing(sqlite3.connect(own.path)) as db, db:
        assert db.execute(statement).rowcount


def flip_a_key_of_the_table(own):
    """The index keeps the right key."""
    with own.file.connection() as db:
        query = "SELECT key, sum FROM row WHERE sum >= 1 << 31 LIMIT 1"
        key, checksum = db.execute(query).fetchone()
    row = key + checksum.to_bytes(6)
    own.path.write_bytes(own.path.read_bytes().replace(row, bytes([row[0] ^ 1]) + row[1:]))


def scan_step(voter):
    """Returns whether the scan goes on."""
    own = voter.state.state_file
    own.submit(bool).result()
    return own._look_for_damage(voter.replica.stored) != state_file.SCRUB_PAUSE_S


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
