"""When a citizen writes a checkpoint, and how it handles a full or failing disk."""

from pathlib import Path

import pytest

from paxos_ray.core import Legislator
from paxos_ray.storage import disk as module
from paxos_ray.storage.disk import MIN_LOG_BYTES, PIECE_BYTES, Disk, NoRoom
from paxos_ray.storage.file import CitizenFile
from paxos_ray.wire.errors import StorageError
from tests.support.files import OWNER
from tests.support.soon import until


class Stored:
    """The only citizen of an island, with its disk."""

    def __init__(self, folder: Path, absence_bytes: int = 1 << 30) -> None:
        self.failures: list[Exception] = []
        file = CitizenFile(folder / "a.citizen", OWNER, False)
        self.disk = Disk(file, self.failures.append, absence_bytes)
        self.legislator = Legislator("a")
        self.legislator.bootstrap(0, "republic", {})
        self.disk.follow(self.legislator)

    def write(self, size: int, entries: int = 1) -> None:
        for _ in range(entries):
            self.legislator.enqueue(0, "republic", bytes(size))
            self.disk.follow(self.legislator)
        self.disk.flush()

    def save(self, state: int, history: int = 0) -> None:
        draft, top = self.disk.begin(), self.legislator.log.top
        draft.write(bytes(state))
        draft.end_state()
        draft.write(bytes(history))
        assert self.disk.adopt(draft, top, top)


def test_a_checkpoint_is_due_when_the_log_outweighs_the_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "CHECKPOINT_PAUSE_S", 0)
    monkeypatch.setattr(module, "CHECKPOINT_PAUSE_FACTOR", 0)
    stored = Stored(tmp_path)
    stored.write(10, entries=3_000)
    assert stored.disk.is_due, "each entry takes time to apply, however short it is"
    stored.save(2 * MIN_LOG_BYTES, history=9 * MIN_LOG_BYTES)
    stored.write(MIN_LOG_BYTES)
    assert not stored.disk.is_due
    stored.write(MIN_LOG_BYTES)
    assert stored.disk.is_due


def test_checkpoints_have_pauses_unless_the_log_is_long(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "CHECKPOINT_PAUSE_S", 3_600)
    monkeypatch.setattr(module, "MAX_LOG_BYTES", 2 * MIN_LOG_BYTES)
    stored = Stored(tmp_path)
    stored.save(10)
    stored.write(MIN_LOG_BYTES)
    assert not stored.disk.is_due
    stored.write(MIN_LOG_BYTES)
    assert stored.disk.is_due


def test_a_checkpoint_without_space_is_abandoned(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    stored = Stored(tmp_path)
    stored.save(10)
    stored.write(MIN_LOG_BYTES)
    disk, draft = stored.disk, stored.disk.begin()
    draft.write(bytes(2 * PIECE_BYTES))
    monkeypatch.setattr("shutil.disk_usage", lambda _: (1 << 40, 1 << 40, 0))
    with pytest.raises(NoRoom):
        draft.write(bytes(PIECE_BYTES))
    until(lambda: disk.full and not disk._has_garbage)
    stored.write(10)
    with disk._file_lock:
        assert disk.file.unused_bytes() > PIECE_BYTES, "its pieces are deleted"
        assert b"".join(disk.file.pieces()) == bytes(10)
    assert not stored.failures
    disk._paused_until = 0
    assert not disk.is_due
    monkeypatch.undo()
    until(lambda: disk.is_due and not disk.full)


def test_a_failed_write_stops_the_citizen_without_a_reply(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        Disk, "_run_background", lambda _: None
    )  # its thread would raise the error, too
    stored = Stored(tmp_path)
    stored.write(10)
    top = stored.disk.top
    stored.disk.file.path.unlink()
    with pytest.raises(StorageError) as raised:
        stored.write(10)
    assert stored.failures == [raised.value]
    assert stored.disk.top == top and not stored.disk.may_apply


def test_entries_are_in_the_kept_log_before_the_file_drops_them(tmp_path: Path) -> None:
    stored = Stored(tmp_path, absence_bytes=1)
    stored.save(PIECE_BYTES)
    since = stored.legislator.log.top
    stored.write(10, entries=3)
    stored.save(PIECE_BYTES)
    stored.disk.kept_log._batch.clear()  # as by a kill
    assert len(stored.disk.kept_log.after(since)) == 3


def test_the_kept_log_frees_space_for_a_checkpoint(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    stored = Stored(tmp_path, absence_bytes=1)
    stored.save(10 * PIECE_BYTES)
    stored.write(PIECE_BYTES // 2)
    until(stored.disk.kept_log.path.exists)
    monkeypatch.setattr(module, "usable_bytes", lambda _: PIECE_BYTES)
    until(lambda: not stored.disk.kept_log.path.exists())
