"""Whatever byte or column of a stored file changes, it is read as it was, or called damaged."""

import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import apsw
import pytest

from paxos_ray import StorageError
from paxos_ray.core import Entry, Position
from paxos_ray.core.messages import Denied, Register
from paxos_ray.core.position import Ballot
from paxos_ray.storage.applied import AppliedRecord, record_path
from paxos_ray.storage.backups.backup_file import BackupFile, save
from paxos_ray.storage.database import connect
from paxos_ray.storage.event_file import EventFile
from paxos_ray.storage.file import SUFFIX, CitizenFile, FileOwner
from paxos_ray.storage.inventory import describe_file
from paxos_ray.storage.journal import DiskChange
from paxos_ray.storage.listing import fault
from paxos_ray.storage.tables import WITH_CHECKSUMS
from paxos_ray.wire.codec import VERSION, seal
from paxos_ray.wire.events import event_now
from tests.core.harness import government

RELEASED = Path(__file__).parents[1] / "released"
OWNER = FileOwner("a", "republic", "cookie", "shop", b"proof", b"about")


@pytest.fixture
def path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A small file with a checkpoint, a promise, and committed and accepted entries."""
    monkeypatch.setattr("paxos_ray.storage.file._PAGE_BYTES", 512)  # fewer unused bytes
    path = tmp_path / "a.citizen"
    log = [Entry(Position(7, n), Position(7, n - 1), n, b"body") for n in range(3, 8)]
    ballot = Ballot(7, "a")
    with closing(CitizenFile(path, OWNER, sync=False)) as file:
        start = government("a", number=7)
        file.write([DiskChange(1, start, log[:2], log[1].position, None, ballot)])
        register = Register(ballot, tuple(log[3:]))
        file.write([DiskChange(2, None, log[2:3], log[2].position, register, Ballot(8, "b"))])
        number = file.begin_checkpoint()
        for piece in range(2):
            file.add_piece(number, piece, b"piece %d" % piece)
        file.adopt(number, log[0].position, log[0].position)
    return path


def opened(path: Path) -> Any:
    """All that a citizen reads when it resumes; None if that raises the error for damage."""
    try:
        with closing(CitizenFile(path, sync=False)) as file:
            file.check_structure()
            return file.head(), file.owner(), file.read(), b"".join(file.pieces())
    except StorageError:
        return None


def is_noticed(path: Path, intact: Any, change: object) -> bool:
    """Whether the file counts as damaged. Fails unless opening and checking agree on that, and a
    file that does not has the same contents."""
    describe_file(path)
    contents, problem = opened(path), fault(str(path))
    assert contents is None or repr(contents) == repr(intact), change
    assert (contents is None) == (problem is not None), (change, problem)
    return contents is None


def overwrite(path: Path, content: bytes) -> None:
    """As `write_bytes`, which would empty the file first, and so make some filesystems sync it."""
    with path.open("r+b") as file:
        file.write(content)
        file.truncate()


def with_changed_bytes(path: Path, masks: Iterable[int], step: int = 1) -> Iterator[str]:
    """Write the file with one changed byte after the other. Yields a description of each."""
    content = path.read_bytes()
    for mask in masks:
        for offset in range(0, len(content), step):
            changed = bytes([content[offset] ^ mask])
            overwrite(path, content[:offset] + changed + content[offset + 1 :])
            yield f"byte {offset} ^ {mask}"


@pytest.mark.parametrize("step", [23, pytest.param(1, marks=pytest.mark.slow)])
def test_each_byte_of_a_citizens_file(path: Path, step: int) -> None:
    intact = opened(path)
    noticed = [is_noticed(path, intact, each) for each in with_changed_bytes(path, [1], step)]
    assert intact is not None and all(noticed)


def other_values(value: object) -> list[object]:
    if isinstance(value, int):
        return [value + 100, value - 1, value + 0.5, b"1", None]
    assert isinstance(value, str | bytes)
    return [value[:-1], value.encode() if isinstance(value, str) else "text", 1, None]


@pytest.mark.slow
def test_each_column_of_each_row(path: Path) -> None:
    intact, content = opened(path), path.read_bytes()
    with closing(connect(path)) as database:
        changes = [
            (f"UPDATE {table} SET {column} = ? WHERE rowid = {rowid}", other)
            for (table,) in database.execute("SELECT name FROM sqlite_master WHERE type = 'table'")
            for _, column, *_ in database.execute(f"PRAGMA table_info({table})")
            for rowid, value in database.execute(f"SELECT rowid, {column} FROM {table}")
            for other in other_values(value)
        ]
    tried = 0
    for statement, value in changes:
        overwrite(path, content)
        try:
            with closing(connect(path)) as database:
                database.execute("PRAGMA synchronous = OFF")
                database.execute(statement, (value,))
        except apsw.ConstraintError, apsw.MismatchError:
            continue
        tried += 1
        assert is_noticed(path, intact, (statement, value)), (statement, value)
    assert tried > 200


@pytest.mark.parametrize("version", range(1, WITH_CHECKSUMS))
@pytest.mark.parametrize(
    ("statement", "values"),
    [
        ("vote SET start = ?", [seal(Denied("no"), version=VERSION)]),
        ("vote SET start = ?", [seal(government("a", number=99), version=VERSION)]),
        ("vote SET start = substr(start, 1, 50)", []),
        ("vote SET committed = 1000", []),
        ("vote SET promised_number = 'x'", []),
        ("citizen SET cookie = x'00'", []),
        ("checkpoint SET number = 99", []),
        ("piece SET number = 99", []),
    ],
    ids=range(8),
)
def test_rows_of_earlier_formats_are_checked_as_far_as_possible(
    version: int, statement: str, values: list[bytes], tmp_path: Path
) -> None:
    shutil.copytree(RELEASED / f"storage-{version}" / "bank", tmp_path / "bank")
    (path,) = tmp_path.glob(f"bank/*{SUFFIX}")
    intact = opened(path)
    with closing(connect(path)) as database:
        database.execute(f"UPDATE {statement}", values)
    assert intact is not None and is_noticed(path, intact, statement)


def test_each_byte_of_a_backup(tmp_path: Path) -> None:
    """The log of an archive is in the same kind of container."""
    path = tmp_path / "shop.backup"
    written = save(path, "url", ("shop", "abc", Position(2, 7)), [b"state"], lambda text: text)
    for change in with_changed_bytes(path, [1, 64]):
        try:
            with BackupFile(path, "url") as file:
                contents = file.backup, b"".join(file.content()), not file.signature
        except StorageError:
            continue
        assert contents == (written, b"state", True), change


def test_each_byte_of_the_events(tmp_path: Path) -> None:
    (citizen := tmp_path / "a.citizen").touch()
    events = [event_now("backup", "info", "A backup."), event_now("pause", "info", "A pause.")]
    file = EventFile(citizen)
    file.add(events, events)
    assert file.read() == events
    for change in with_changed_bytes(file.path, [1]):
        assert all(event in events for event in file.read()), change


def test_each_byte_of_the_applied_entries(tmp_path: Path) -> None:
    citizen, entry = tmp_path / "a.citizen", Entry(Position(1, 1), Position(1, 0), 5, b"")
    record = AppliedRecord(citizen, synced=True)
    record.append(entry, {(0, "stock", "take"): (1, b"error")})
    assert record.outcomes()
    for change in with_changed_bytes(record_path(citizen), [1]):
        assert not record.outcomes(), change


@pytest.mark.slow
def test_random_damage_never_yields_a_wrong_result_or_copy() -> None:
    command = [sys.executable, "-m", "tests.storage.drawn_damage", "0", "24"]
    subprocess.run(command, cwd=RELEASED.parents[1], check=True)
