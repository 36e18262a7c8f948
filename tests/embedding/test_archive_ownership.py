"""Which folder may continue an archive: outdated copies, takeovers and `auto_restore`."""

import re
import shutil
import subprocess
import sys
import time
from datetime import timedelta

import pytest

import paxos_ray
from paxos_ray import InvalidArgument, MissingFiles, NameTaken, NotStored, StorageError
from paxos_ray.citizen import archiver
from paxos_ray.cli import main
from paxos_ray.storage.archives.values import ArchivedValues
from paxos_ray.storage.archives.writer import ArchiveWriter
from tests.island.ledgers import TINY, Ledgers, await_state_files
from tests.support.extras import require
from tests.support.soon import SOON_S, until
from tests.support.value_files import LOGO

pytestmark = pytest.mark.slow


@pytest.fixture
def archive(tmp_path):
    return tmp_path / "archive"


@pytest.fixture
def server(embed, archive):
    return lambda *name, **options: embed(*name, archive=archive, auto_restore=True, **options)


def sell_and_stop(island, count=1):
    sold = island.counter("sold").increment(count)
    island.shutdown()
    return sold


@pytest.mark.parametrize("use", ["commands", "starts"])
@pytest.mark.parametrize("copied", ["running", "stopped", "before the archive"])
def test_using_an_outdated_folder_does_not_make_it_current(embed, archive, tmp_path, copied, use):
    island = embed(archive=None if copied == "before the archive" else archive)
    island.counter("sold").increment()
    if copied != "running":
        island.shutdown()
    with island._running.server.citizen.state.lock:
        subprocess.run(["cp", "-a", tmp_path / "state", tmp_path / "old"], check=True)
    sell_and_stop(embed(archive=archive), 99)
    for folder in [tmp_path / "old", tmp_path / "state"] * 3:
        if use == "commands":
            with pytest.raises(SystemExit, match="0"):
                main(["status", "shop", "--address", str(folder)])
        else:
            embed(storage=folder, archive=False).shutdown()
    with pytest.raises(StorageError, match="the folder is an old copy"):
        embed(storage=tmp_path / "old", archive=archive)
    sell_and_stop(embed(archive=archive))
    assert embed("copy", from_backup=archive).counter("sold").value() == 101
    assert "two histories" not in str(paxos_ray.verify(archive).problems)


def test_a_restored_folder_does_not_take_the_archive_back(embed, archive, tmp_path):
    sell_and_stop(embed(archive=archive))
    options = {"from_backup": archive, "archive": archive, "hold": False}
    for folder in ("second", "third"):
        sell_and_stop(embed(storage=tmp_path / folder, **options))
    with pytest.raises(StorageError, match="took it over"):
        embed(storage=tmp_path / "second", **options)


def test_the_disk_is_lost_again_right_after_a_restore(embed, archive, tmp_path, monkeypatch):
    sell_and_stop(embed(archive=archive))
    write_state = ArchiveWriter.write_state
    monkeypatch.setattr(ArchiveWriter, "write_state", lambda *a: time.sleep(2) or write_state(*a))
    island = embed("second", from_backup=archive, archive=archive, hold=False)
    assert list(archive.glob("*second/*.begin"))
    island.counter("sold").increment(24)
    applied = island.status().citizens[0].applied
    until(lambda: (island.status().archive.position or (0, 0)) >= applied)
    assert embed("third", from_backup=archive).counter("sold").value() == 25


def test_a_restore_to_the_past_keeps_later_positions_restorable(embed, archive):
    island = embed(archive=archive)
    past = until(lambda: island.status().archive.position)
    sell_and_stop(island, 5)
    (span,) = paxos_ray.archived(archive)
    embed("second", from_backup=archive, at=past, archive=archive, hold=False).shutdown()
    assert embed("third", from_backup=archive, at=span.last).counter("sold").value() == 5


def test_a_held_copy_warns_before_it_takes_a_live_archive(embed, archive, monkeypatch):
    monkeypatch.setattr(archiver, "_SUPERSEDED_CHECK_INTERVAL_S", 0.0)
    island = embed(archive=archive)
    until(lambda: island.status().archive.position)
    with pytest.warns(NotStored, match="may still be running"):
        embed("copy", from_backup=archive, archive=archive).shutdown()
    island.counter("sold").increment()
    with pytest.raises(StorageError, match="with a new archive") as raised:
        island.shutdown()
    assert "leave these writes" not in str(raised.value)
    island.shutdown(archive=False)
    with pytest.raises(StorageError, match=r"took it over.*with a new archive"):
        embed(archive=archive)


def test_one_program_creates_resumes_and_restores(server, tmp_path):
    server().large_map("files").put("logo", LOGO)
    for sold, loses_disk in enumerate([False, True, True, False, False], 1):
        island = server(create=sold == 1)
        assert not island.status().held and island.large_map("files").get("logo") == LOGO
        assert sell_and_stop(island) == sold
        if loses_disk:
            shutil.rmtree(tmp_path / "state")


def test_auto_restore_never_starts_empty_by_mistake(embed, server, archive, tmp_path):
    with pytest.raises(MissingFiles):
        server(create=False)
    with pytest.raises(StorageError, match="unmounted"):
        embed(archive=tmp_path / "unmounted" / "archive", auto_restore=True)
    sell_and_stop(server())
    with pytest.raises(StorageError, match="another island, 'shop'"):
        server("blog")
    shutil.rmtree(tmp_path / "state")
    next(archive.glob("*/*.begin")).unlink()
    with pytest.raises(StorageError, match="missing"):
        server()


def test_auto_restore_checks_its_arguments(embed, server, archive):
    for options in [{}, {"archive": archive, "from_backup": archive}]:
        with pytest.raises(InvalidArgument, match="auto_restore"):
            embed(auto_restore=True, **options)
    with pytest.raises(InvalidArgument, match="auto_restore"):
        embed(archive=archive, auto_restore="yes")
    embed(archive=archive)
    with pytest.raises(NameTaken, match="auto_restore"):
        server()


@pytest.mark.may_log("took over its archive")
def test_an_idle_server_stops_when_its_archive_is_taken(embed, server, archive, monkeypatch):
    monkeypatch.setattr(archiver, "_SUPERSEDED_CHECK_INTERVAL_S", 0.1)
    island = server()
    embed("successor", from_backup=archive, archive=archive, hold=False)
    until(lambda: island._running.error)
    with pytest.raises(StorageError, match="took over its archive"):
        island.serve_forever()
    with pytest.raises(StorageError, match="took it over"):
        server()


KILLED_DURING_UPLOAD = """
import os, sys, paxos_ray
from paxos_ray.storage.archives.writer import ArchiveWriter

def write_state(self, position, span, starts_span, fill, *rest, write=ArchiveWriter.write_state):
    fill = fill if sys.argv[1] == "after" else lambda _: os._exit(9)
    write(self, position, span, starts_span, fill, *rest)
    os._exit(9)

ArchiveWriter.write_state = write_state
paxos_ray.embed("shop", storage="state", archive="archive", auto_restore=True)
"""


@pytest.mark.parametrize("when", ["during", "after"])
def test_a_kill_at_the_first_upload_needs_no_operator(server, tmp_path, when):
    command = [sys.executable, "-c", KILLED_DURING_UPLOAD, when]
    for sold, loses_disk in [(1, True), (2, False)]:
        assert subprocess.run(command, cwd=tmp_path, timeout=SOON_S).returncode == 9
        if loses_disk:
            shutil.rmtree(tmp_path / "state")
        assert sell_and_stop(server()) == sold
        shutil.rmtree(tmp_path / "state")


def test_auto_restore_needs_the_private_key_only_to_restore(server, tmp_path):
    require("pyrage")
    from pyrage.x25519 import Identity

    key = Identity.generate()
    options = {"encrypt_to": str(key.to_public())}
    assert [sell_and_stop(server(**options)) for _ in range(2)] == [1, 2]
    shutil.rmtree(tmp_path / "state")
    with pytest.raises(StorageError, match="decrypt_with"):
        server(**options)
    assert sell_and_stop(server(**options, decrypt_with=str(key))) == 3


def test_auto_restore_keeps_the_rows_of_a_state_file(embed, server, tmp_path):
    island = embed(limits=TINY)
    ledgers = Ledgers(island)
    ledgers.add(island)
    await_state_files(island)
    island.shutdown()
    for _ in range(3):
        island = server(limits=TINY)
        ledgers.check(island)
        island.shutdown()
        shutil.rmtree(tmp_path / "state")


CLONE = """
import paxos_ray

island = paxos_ray.embed("shop", storage="clone", archive="archive", auto_restore=True)
island.counter("sold").increment(99)
island.shutdown()
"""


def sell(island, count=1):
    """Increment the counter, and wait until that is archived."""
    island.counter("sold").increment(count)
    applied = island.status().citizens[0].applied
    until(lambda: (island.status().archive.position or (0, 0)) >= applied)


def kill_during_upload(directory):
    command = [sys.executable, "-c", KILLED_DURING_UPLOAD, "during"]
    assert subprocess.run(command, cwd=directory, timeout=SOON_S).returncode == 9


def run_clone(island, directory):
    """Run a second server from a snapshot of this island's disk, while the island is paused."""
    sell(island, 0)
    sell(island)  # follows the first state, so a log file is open
    citizen = island._running.server.citizen
    with citizen.archiver._write_lock:
        with citizen.state.lock:
            subprocess.run(["cp", "-a", "state", "clone"], cwd=directory, check=True)
        subprocess.run([sys.executable, "-c", CLONE], cwd=directory, timeout=SOON_S, check=True)


def test_a_killed_upload_does_not_admit_an_outdated_folder(embed, archive, tmp_path):
    sell_and_stop(embed(archive=archive))
    shutil.copytree(tmp_path / "state", tmp_path / "old")
    sell_and_stop(embed(archive=archive), 99)
    embed(archive=False).shutdown()  # the next start needs a new folder in the archive
    kill_during_upload(tmp_path)
    with pytest.raises(StorageError, match="the folder is an old copy"):
        embed(storage=tmp_path / "old", archive=archive)
    assert sell_and_stop(embed(archive=archive)) == 101


def test_a_killed_upload_does_not_keep_earlier_files_forever(embed, archive, tmp_path):
    sell_and_stop(embed(archive=archive))
    shutil.rmtree(tmp_path / "state")
    kill_during_upload(tmp_path)
    island = embed(archive=archive, auto_restore=True)
    island._running.server.citizen.archiver._writer.prune(keep=timedelta())
    assert not list(archive.glob("000001_*/*"))
    assert embed("copy", from_backup=archive).counter("sold").value() == 1


def test_an_interrupted_restore_to_a_new_archive_can_be_repeated(embed, archive, tmp_path):
    def fail(*_):
        raise StorageError(archive, "the store is down")

    island = embed()
    island.large_map("files").put("logo", LOGO)
    options = {"from_backup": island.backup(tmp_path / "shop.backup").url, "archive": archive}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ArchivedValues, "write", fail)
        with pytest.raises(StorageError, match="the store is down"):
            embed("second", **options)
    embed("second", **options).shutdown()
    assert embed("third", from_backup=archive).large_map("files").get("logo") == LOGO


def test_late_entries_of_a_cloned_server_do_not_hide_the_clone(embed, archive, tmp_path):
    island = embed(archive=archive)
    run_clone(island, tmp_path)
    for _ in range(20):
        island.counter("sold").increment()
    position = island.status().citizens[0].applied
    island.shutdown()
    assert embed("old", from_backup=archive, at=position).counter("sold").value() == 21
    assert embed("copy", from_backup=archive).counter("sold").value() == 100


def test_a_late_state_does_not_hide_the_clone(embed, archive, tmp_path, monkeypatch):
    island = embed(archive=archive)
    run_clone(island, tmp_path)
    sell(island)
    monkeypatch.setattr(archiver, "STATES_PER_PERIOD", 10**9)
    until(lambda: list(archive.glob("*/*.state")))
    island.shutdown()
    assert embed("copy", from_backup=archive).counter("sold").value() == 100

    (problem,) = paxos_ray.verify(archive).problems
    at = re.search("two histories.*at='(.*?)'", problem)[1]
    assert embed("old", from_backup=archive, at=at).counter("sold").value() == 2

    next(archive.glob("*/*.begin")).unlink()
    with pytest.raises(StorageError, match=r"another history.*without the other server's writes"):
        embed("without a shared state", from_backup=archive)


@pytest.mark.may_log("took over its archive")
def test_a_server_stops_when_its_clone_takes_the_archive(embed, archive, tmp_path, monkeypatch):
    monkeypatch.setattr(archiver, "_SUPERSEDED_CHECK_INTERVAL_S", 0.1)
    island = embed(archive=archive, auto_restore=True)
    run_clone(island, tmp_path)
    until(lambda: island._running.error)
    with pytest.raises(StorageError, match="took over its archive"):
        island.serve_forever()


def test_a_restored_folder_stays_outdated_after_its_files_expire(embed, archive, tmp_path):
    sell_and_stop(embed(archive=archive))
    options = {"from_backup": archive, "archive": archive, "hold": False}
    sell_and_stop(embed(storage=tmp_path / "second", **options))
    island = embed(storage=tmp_path / "third", **options)
    island._running.server.citizen.archiver._writer.prune(keep=timedelta())
    sell_and_stop(island, 98)
    with pytest.raises(StorageError, match="another island"):
        embed(storage=tmp_path / "second", **options)
