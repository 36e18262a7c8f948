"""Backups, restores and archives of an embedded island."""

import os
import shutil
import subprocess
import sys
import threading
from contextlib import nullcontext

import pytest

import paxos_ray
from paxos_ray import IslandHeld, NotStored, StorageError, TimersPending, ValuesMissing
from paxos_ray.citizen import on_ray
from paxos_ray.citizen.snapshots import chunks, sender, stream
from paxos_ray.embedding import embed as embed_module
from paxos_ray.storage.archives import writer as archive_writer
from tests.island.ledgers import TINY, Ledgers, await_state_files
from tests.support.backup_files import description_of
from tests.support.soon import SOON_S, until
from tests.support.value_files import LOGO

pytestmark = pytest.mark.usefixtures("no_object_store")

SECRET = "the secret of this test"


class Order:
    @paxos_ray.workflow
    async def place(self):
        return await paxos_ray.context().receive("paid")


@pytest.fixture
def no_object_store(monkeypatch):
    monkeypatch.setattr(on_ray, "put", None)
    monkeypatch.setattr(on_ray, "get", None)


@pytest.fixture
def backup(embed, tmp_path):
    """The path of a backup with a counter at 5, and a large value."""
    island = embed(storage=tmp_path / "original")
    island.counter("sold").increment(5)
    island.large_map("files").put("logo", LOGO)
    url = island.backup(tmp_path / "shop.backup").url
    island.shutdown()
    return url


def test_a_copy_is_held_until_it_is_released(embed, tmp_path):
    island = embed(secret=SECRET)
    island.actors("orders", Order)["ann"].place.options(run_id="1").start()
    backup = island.backup(tmp_path)
    assert not description_of(backup.url)["has_rows"] and "backup" in [
        event.kind for event in island.events()
    ]
    options = {"storage": tmp_path / "copy", "from_backup": backup.url}
    with pytest.raises(paxos_ray.SecretNeeded):
        embed("copy", **options)

    copy = embed("copy", secret=SECRET, **options)
    assert copy.status().held and copy.status().archive is None
    assert "restored" in [event.kind for event in copy.events()]
    with pytest.raises(IslandHeld):
        copy.actors("orders", Order)
    assert copy.release()
    run = copy.actors("orders", Order).run("ann", "1")
    run.signal("paid", "card")
    assert run.result(SOON_S) == "card"


@pytest.mark.slow
def test_a_backup_and_an_archive_have_the_rows_of_a_state_file(embed, tmp_path):
    island = embed(limits=TINY)
    ledgers = Ledgers(island)
    ledgers.add(island)
    await_state_files(island)
    island.shutdown()
    island = embed(limits=TINY, archive=tmp_path / "archive")
    ledgers.add(island)
    backup = island.backup(tmp_path)
    island.shutdown()
    assert description_of(backup.url)["has_rows"]
    for number, source in enumerate([backup.url, tmp_path / "archive"]):
        embed(storage=tmp_path / str(number), from_backup=source, hold=False).shutdown()
        copy = embed(storage=tmp_path / str(number))
        ledgers.check(copy)
        copy.shutdown()


def test_a_large_snapshot_is_never_in_memory_as_a_whole(embed, tmp_path, monkeypatch):
    monkeypatch.setattr(chunks, "PIECE_BYTES", 20_000)
    waiting = []

    class Stream(stream.PieceStream):
        def fetch(self, first):
            waiting.append(sum(piece is not None for piece in self._pieces))
            return super().fetch(first)

    monkeypatch.setattr(sender, "PieceStream", Stream)
    island, value = embed(), os.urandom(2_000_000)
    island.map("values").put("a", value)
    backup = island.backup(tmp_path)
    assert len(waiting) > 20 and max(waiting) <= stream.WINDOW + 1
    assert embed("copy", from_backup=backup.url).map("values").get("a") == value


def test_a_program_with_a_backup_resumes_where_it_left_off(embed, backup, tmp_path):
    for sold in (6, 7):
        copy = embed(from_backup=backup)
        assert embed(from_backup=backup) is copy
        assert (copy.counter("sold").increment(), copy.status().held) == (sold, True)
        copy.shutdown()
    moved = shutil.move(backup, tmp_path / "moved")
    embed(from_backup=moved).shutdown()
    copy = embed(from_backup=backup, hold=False)
    assert (copy.large_map("files").get("logo"), copy.status().held) == (LOGO, False)
    copy.shutdown()
    with pytest.warns(TimersPending, match="is not held"):
        assert embed(from_backup=backup, hold=True).counter("sold").value() == 7


def test_another_backup_does_not_replace_an_island(embed, backup, tmp_path):
    with pytest.raises(StorageError, match="was not restored from a backup"):
        embed(storage=tmp_path / "original", from_backup=backup)
    copy = embed(from_backup=backup)
    copy.counter("sold").increment()
    other = copy.backup(tmp_path / "other.backup").url
    with pytest.raises(StorageError, match=r"restored from \S+shop.backup\. To keep using"):
        embed(from_backup=other)
    copy.shutdown()
    shutil.copy(other, backup)
    with pytest.raises(StorageError, match="an earlier file at"):
        embed(from_backup=backup)
    assert embed().counter("sold").value() == 6


def test_a_failed_restore_leaves_nothing(embed, backup, tmp_path):
    with pytest.raises(StorageError, match="typo"):
        embed(from_backup=tmp_path / "typo")
    (value,) = (tmp_path / "shop.backup.values").iterdir()
    value.write_bytes(b"damaged")
    with pytest.raises(StorageError, match="the file is damaged"):
        embed(from_backup=backup)
    assert os.listdir(tmp_path / "state" / "shop") == []
    value.unlink()
    with pytest.warns(ValuesMissing, match="logo"):
        assert embed(from_backup=backup, accept_loss=True).counter("sold").value() == 5


KILLED_RESTORE = """
import os, sys, paxos_ray
from paxos_ray.island.backups import large_values
large_values.stored_values = lambda *_: os._exit(9)
paxos_ray.embed("shop", storage=sys.argv[1], from_backup=sys.argv[2])
"""


@pytest.mark.slow
def test_an_interrupted_restore_is_no_island(embed, backup, tmp_path):
    command = [sys.executable, "-c", KILLED_RESTORE, tmp_path / "state", backup]
    assert subprocess.run(command, timeout=SOON_S).returncode == 9
    with pytest.raises(StorageError, match="`embed` with from_backup"):
        embed()
    assert embed(from_backup=backup).large_map("files").get("logo") == LOGO


def test_a_slow_restore_shows_its_progress(embed, backup, monkeypatch):
    shown = []
    monkeypatch.setattr(embed_module, "DELAY_S", 0.0)
    monkeypatch.setattr(embed_module, "display", lambda *_: nullcontext(shown.append))
    monkeypatch.setattr(
        "paxos_ray.citizen.recovery.Recovery.finish_restore",
        lambda _: until(lambda: "storing the state" in shown),
    )
    embed(from_backup=backup, progress=True)


def test_an_archive_is_continued_and_has_each_moment(embed, tmp_path):
    archive, positions = tmp_path / "archive", []
    others = set(threading.enumerate())
    for _ in range(2):
        island = embed(archive=archive)
        island.counter("sold").increment()
        island.large_map("files").put("logo", LOGO)
        positions.append(island.status().citizens[0].applied)
        island.shutdown()
    (span,) = paxos_ray.archived(archive)
    assert span.last >= positions[1]
    until(lambda: "archive" not in [thread.name for thread in {*threading.enumerate()} - others])

    island = embed(archive=archive)
    island.counter("sold").increment()
    island.shutdown()
    for sold, at in [(2, positions[1]), (3, None)]:
        copy = embed(f"copy {sold}", from_backup=archive, at=at)
        assert (copy.counter("sold").value(), copy.large_map("files").get("logo")) == (
            sold,
            LOGO,
        )


def test_an_archive_is_neither_dropped_nor_forked_silently(embed, tmp_path):
    archive = tmp_path / "archive"
    embed(archive=archive).shutdown()
    shutil.copytree(tmp_path / "state", tmp_path / "old")
    embed(archive=archive).shutdown()
    with pytest.raises(StorageError, match="the folder is an old copy"):
        embed(storage=tmp_path / "old", archive=archive)
    with pytest.raises(StorageError, match=r"another island.*embed\(…, from_backup="):
        embed(storage=tmp_path / "new", archive=archive)
    with pytest.raises(StorageError, match="has the archive"):
        embed()


def test_a_restored_island_takes_its_archive_over_at_any_start(embed, tmp_path, monkeypatch):
    archive = tmp_path / "archive"
    embed(storage=tmp_path / "original", archive=archive).shutdown()
    with monkeypatch.context() as patch:
        patch.setattr("paxos_ray.citizen.archiver.Archiver.start", lambda _: None)
        patch.setattr("paxos_ray.citizen.archiver.Archiver.finish", lambda _: None)
        with pytest.warns(NotStored, match="taking over"):
            embed(from_backup=archive, archive=archive).shutdown(archive=False)
    embed(from_backup=archive, archive=archive).shutdown()
    assert len(paxos_ray.archived(archive)) == 2
    with pytest.raises(StorageError, match="archive of another island"):
        embed(storage=tmp_path / "original", archive=archive)


def test_the_island_continues_if_its_archive_fails_at_a_shutdown(embed, tmp_path, monkeypatch):
    def refuse(url, _):
        raise StorageError(url, "Access Denied")

    island = embed(archive=tmp_path / "archive")
    until(lambda: island.status().archive.position)
    with monkeypatch.context() as patch:
        patch.setattr(archive_writer, "write_bytes", refuse)
        island.counter("sold").increment()
        with pytest.raises(StorageError, match=r"Access Denied.*was not stopped"):
            island.shutdown()
        assert island.counter("sold").increment() == 2
        island.shutdown(archive=False)
    embed(archive=tmp_path / "archive").shutdown()
    assert len(paxos_ray.archived(tmp_path / "archive")) == 1
    assert embed("copy", from_backup=tmp_path / "archive").counter("sold").value() == 2


WITHOUT_RAY = """
import sys, paxos_ray
from paxos_ray.embedding import program
program.EXIT_TIMEOUT_S = 60
island = paxos_ray.embed("shop", storage="state", archive="archive")
island.map("values").put("a", bytes(2_000_000))
paxos_ray.embed("copy", storage="state", from_backup=island.backup("shop.backup").url)
island.counter("sold").increment()
print("ray" in sys.modules, len(paxos_ray.archived("none")))
"""


@pytest.mark.slow
def test_a_program_needs_no_ray_and_archives_its_last_write(embed, tmp_path):
    command = [sys.executable, "-c", WITHOUT_RAY]
    assert subprocess.check_output(command, cwd=tmp_path, timeout=SOON_S) == b"False 0\n"
    assert embed("last", from_backup=tmp_path / "archive").counter("sold").value() == 1
