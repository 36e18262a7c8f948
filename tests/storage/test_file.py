"""A citizen's file returns the data that was written to it, or says why it cannot be used."""

from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest

from paxos_ray import StorageError
from paxos_ray.core import Legislator, Position
from paxos_ray.storage.database import connect
from paxos_ray.storage.file import FORMAT, CitizenFile, StoredLog, size_on_disk
from paxos_ray.storage.journal import DiskChange, Journal
from tests.simulator.schedules.disks import ScheduleWithDisks
from tests.simulator.world.file_contents import FileContents
from tests.support.files import OWNER


def found(contents: FileContents) -> StoredLog:
    reflected = None if contents.checkpoint is None else contents.reflected
    entries = tuple(contents.entries)
    return StoredLog(contents.start, entries, contents.register, contents.promised, reflected)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [3, 7, 12])
def test_it_has_what_a_simulated_disk_has(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Every disk of a schedule is written to a file, too, and the file is opened again now and
    then."""
    files: dict[int, CitizenFile] = {}
    disks: list[FileContents] = []
    unwritten: dict[int, list[DiskChange]] = {}
    write, save = FileContents.write, FileContents.save
    compared = 0

    def of(contents: FileContents) -> CitizenFile:
        if id(contents) not in files:
            disks.append(contents)
            path = tmp_path / f"{len(disks)}.citizen"
            files[id(contents)] = CitizenFile(path, OWNER, sync=False)
        return files[id(contents)]

    def compare(contents: FileContents) -> None:
        nonlocal compared
        compared += 1
        file = files[id(contents)]
        if compared % 20 == 0:
            file.close()
            files[id(contents)] = file = CitizenFile(file.path, sync=False)
        assert file.read() == found(contents)
        head = file.head()
        assert head.top == contents.entries[-1].position
        assert head.governments[0] == file.read().government

    def flush(contents: FileContents) -> None:
        if changes := unwritten.pop(id(contents), None):
            of(contents).write(changes)

    def write_both(self: FileContents, change: DiskChange) -> None:
        write(self, change)
        unwritten.setdefault(id(self), []).append(change)
        if change.number % 3 == 0 or change.number % 5 == 0:
            flush(self)
        if self.entries and change.number % 5 == 0:
            compare(self)

    def save_both(
        self: FileContents, reflected: Position, checkpoint: Any, minimum: Position
    ) -> None:
        flush(self)
        save(self, reflected, checkpoint, minimum)
        number = of(self).begin_checkpoint()
        of(self).add_piece(number, 0, repr(checkpoint).encode())
        of(self).adopt(number, reflected, minimum)
        while of(self).drop_entries():
            pass
        compare(self)
        assert b"".join(of(self).pieces()) == repr(checkpoint).encode()

    monkeypatch.setattr(FileContents, "write", write_both)
    monkeypatch.setattr(FileContents, "save", save_both)
    monkeypatch.setattr("paxos_ray.storage.file._DELETE_BATCH_BYTES", 0)  # one entry at a time
    assert ScheduleWithDisks(seed).run().failure is None
    assert compared > 40


def test_pieces_of_other_checkpoints_are_dropped(tmp_path: Path) -> None:
    file = CitizenFile(tmp_path / "a.citizen", OWNER, sync=False)
    for _ in range(2):
        number = file.begin_checkpoint()
        for piece in range(3):
            file.add_piece(number, piece, b"piece")
        file.adopt(number, Position(1, 0), Position(1, 0))
    draft = file.begin_checkpoint()
    file.add_piece(draft, 0, b"piece")
    assert [file.drop_piece(before=draft) for _ in range(4)] == [True, True, True, False]
    assert len(list(file.pieces())) == 3
    assert [file.drop_piece(before=draft + 1) for _ in range(2)] == [True, False]


def test_a_checkpoint_does_not_count_if_the_log_has_started_over(tmp_path: Path) -> None:
    """The citizen was copying its state when it fell so far behind that it lost it."""
    file = CitizenFile(tmp_path / "a.citizen", OWNER, sync=False)
    legislator, journal = Legislator("a"), Journal()
    legislator.bootstrap(0, "republic", {})
    written = journal.follow(legislator)
    assert written is not None
    file.write([written])
    first = written.committed[0]
    later = first._replace(position=Position(9, 4), previous=Position(9, 3), body=b"later")
    anew = written._replace(start=first.body, committed=(later,), top=later.position)
    file.write([anew])
    number = file.begin_checkpoint()
    file.add_piece(number, 0, b"state")
    assert not file.adopt(number, first.position, first.position)
    assert file.read().reflected is None
    assert file.adopt(number, later.previous, later.previous)
    assert file.read().reflected == later.previous


def spoil(path: Path, statements: Iterable[str]) -> None:
    base = connect(path)
    for statement in statements:
        base.execute(statement)
    base.close()


def test_a_file_that_cannot_be_used_says_why(tmp_path: Path) -> None:
    path = tmp_path / "a.citizen"
    with pytest.raises(StorageError, match="there is no such file"):
        CitizenFile(path)
    file = CitizenFile(path, OWNER)
    assert file.owner() == OWNER
    with pytest.raises(StorageError, match="another process uses it"):
        CitizenFile(path)
    with pytest.raises(StorageError, match="exists"):
        CitizenFile(path, OWNER)
    file.close()
    spoil(path, [f"PRAGMA user_version = {FORMAT + 1}"])
    with pytest.raises(StorageError, match="install the release"):
        CitizenFile(path)
    spoil(path, ["PRAGMA application_id = 7"])
    with pytest.raises(StorageError, match="not a citizen's file"):
        CitizenFile(path)
    path.write_bytes(b"anything else" * 1_000)
    with pytest.raises(StorageError, match="not a database"):
        CitizenFile(path)


@pytest.mark.parametrize(
    ("change", "what"),
    [
        ("entry SET body = x'00'", "log"),
        ("entry SET stamp = 7", "log"),
        ("piece SET content = x'00'", "state"),
    ],
)
def test_content_that_has_changed_is_not_used(change: str, what: str, tmp_path: Path) -> None:
    path = tmp_path / "a.citizen"
    file = CitizenFile(path, OWNER)
    legislator, journal = Legislator("a"), Journal()
    legislator.bootstrap(0, "republic", {})
    written = journal.follow(legislator)
    assert written is not None
    file.write([written])
    number = file.begin_checkpoint()
    file.add_piece(number, 0, b"state")
    file.adopt(number, Position(1, 0), Position(1, 0))
    assert file.damage() is None
    file.close()
    spoil(path, [f"UPDATE {change}"])
    assert CitizenFile(path).damage() == f"the stored {what} is damaged"


def test_a_file_that_is_replaced_or_gone_takes_nothing_more(tmp_path: Path) -> None:
    path = tmp_path / "a.citizen"
    file = CitizenFile(path, OWNER)
    legislator = Legislator("a")
    legislator.bootstrap(0, "republic", {})
    changes = [Journal().follow(legislator)]
    path.rename(tmp_path / "b.citizen")
    with pytest.raises(StorageError, match="No such file"):
        file.write(changes)
    path.write_bytes(b"")
    with pytest.raises(StorageError, match="was replaced"):
        file.write(changes)


def test_a_journal_that_another_process_has_just_deleted_has_no_size(tmp_path: Path) -> None:
    """Several nodes can list the same directory concurrently, and each closes its files."""
    (tmp_path / "a.citizen").write_bytes(b"four")
    (tmp_path / "a.citizen-wal").symlink_to(tmp_path / "gone")
    assert size_on_disk(tmp_path / "a.citizen") == 4
