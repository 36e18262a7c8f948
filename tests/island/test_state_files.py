"""Stored islands whose tables are stored in state files, with restarts, joins, backups and
damage."""

import os
import shutil
from contextlib import closing, nullcontext
from pathlib import Path
from signal import SIGKILL

import pytest

from paxos_ray import (
    ClusterTooSmall,
    MissingFiles,
    StorageError,
    TimedOut,
    attach,
    launch,
    recover,
    restore,
)
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.coordinator.membership import disks
from paxos_ray.island import launcher, recovery
from paxos_ray.storage.database import connect
from paxos_ray.storage.file import delete_files, size_on_disk
from paxos_ray.storage.listing import fault
from paxos_ray.storage.pairing import note_damage, state_path
from tests.island.ledgers import TINY, Ledgers, await_state_files, launch_filled
from tests.island.stored_files import await_archive, files, is_free
from tests.storage.formats import drop_expected_pages
from tests.support.backup_files import description_of
from tests.support.crash import crash
from tests.support.soon import SOON_S, await_status, is_whole, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("cluster"),
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk"),
    pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens"),
]


SECRET = "the secret of this test"


def closed_files(directory, name):
    found = files(directory, name)
    until(lambda: all(map(is_free, found)))
    return found


def have_one_digest(island):
    citizens = island.status(digests=True, timeout_s=SOON_S).citizens
    digests = {(each.applied, each.digest) for each in citizens}
    return len(digests) == 1 and citizens[0].digest


def test_rows_survive_a_crash_a_join_and_a_shutdown(name, tmp_path):
    island, ledgers = launch_filled(name, tmp_path, secret=SECRET)
    crash(name)
    island = launch(name, storage=tmp_path, limits=TINY, secret=SECRET)
    ledgers.add(island)
    island.scale(4)
    await_state_files(island)
    until(lambda: have_one_digest(island))
    island.shutdown()
    assert [fault(str(path)) for path in closed_files(tmp_path, name)] == [None] * 4
    island = launch(name, storage=tmp_path, secret=SECRET)
    ledgers.check(island)
    island.shutdown()


def test_a_small_state_needs_no_state_file(name, tmp_path):
    island = launch(name, 1, storage=tmp_path)
    Ledgers(island).add(island)
    assert not description_of(island.backup(tmp_path / "backup").url)["has_rows"]
    island.shutdown()
    assert not state_path(*closed_files(tmp_path, name)).exists()


@pytest.mark.parametrize("is_stored", [True, False])
def test_a_backup_has_the_rows_and_the_later_changes(name, tmp_path, is_stored):
    island, ledgers = launch_filled(name, tmp_path / "first", citizens=1, secret=SECRET)
    island.large_map("models").put("a", value := bytes(range(256)) * 10_000)
    ledgers.add(island, entry_bytes=400_000)  # more than one part, and than Ray's store is given
    backup = island.backup(tmp_path / "backup")
    island.shutdown()
    assert description_of(backup.url)["has_rows"]
    storage = tmp_path / "second" if is_stored else None
    island = restore(name, backup.url, 2, storage=storage, secret=SECRET)
    assert island.large_map("models").get("a") == value
    ledgers.check(island)
    until(lambda: have_one_digest(island))
    island.shutdown()


def test_the_progress_of_a_restore_is_not_ahead_of_its_file(name, tmp_path, monkeypatch):
    island, ledgers = launch_filled(name, tmp_path / "first", citizens=1)
    for _ in range(2):
        ledgers.add(island, entry_bytes=400_000)
    backup = island.backup(tmp_path / "backup")
    island.shutdown()
    progress = []

    def report(text):
        if text.startswith("copied"):
            stored = sum(map(size_on_disk, (tmp_path / "second").rglob("*-state")))
            progress.append((int(text.split()[1]), round(stored / 1e6)))

    monkeypatch.setattr(launcher, "display", lambda *_: nullcontext(report))
    restore(name, backup.url, 1, storage=tmp_path / "second").shutdown()
    assert any(reported for reported, _ in progress)
    assert all(reported <= stored for reported, stored in progress), progress


def test_an_archive_starts_with_the_rows_and_continues_with_the_log(name, tmp_path):
    island, ledgers = launch_filled(name, tmp_path / "first", citizens=1)
    island.shutdown()
    archive = tmp_path / "archive"
    island = launch(name, 1, storage=tmp_path / "first", limits=TINY, archive=archive)
    await_archive(island)
    ledgers.add(island)
    island.shutdown()
    assert description_of(*archive.glob("*/*.begin"))["has_rows"]
    restore(name, archive, 1, storage=tmp_path / "second")
    crash(name)
    ledgers.check(launch(name, 1, storage=tmp_path / "second"))


def test_missing_state_files_are_named_and_the_last_one_is_recovered(name, tmp_path):
    island, ledgers = launch_filled(name, tmp_path)
    island.shutdown()
    *lost, _ = map(state_path, closed_files(tmp_path, name))
    for path in lost:
        path.unlink()
    with pytest.raises(MissingFiles, match=f"{lost[0].name} cannot be used: there is no such file"):
        launch(name, storage=tmp_path)
    with pytest.raises(MissingFiles, match="If you cannot repair these files"):
        launch(name, storage=tmp_path)
    recover(name, storage=tmp_path, accept_loss=True)
    ledgers.check(attach(name))


def test_a_recovery_that_fails_leaves_no_part_of_its_copy(name, tmp_path, monkeypatch):
    """Otherwise the next attempt needs space for yet another one."""
    island, ledgers = launch_filled(name, tmp_path)
    island.shutdown()
    *lost, survivor = closed_files(tmp_path, name)
    for path in lost:
        delete_files(path)

    def broken_copy(*_):
        until(lambda: len([*tmp_path.rglob("*-state")]) == 2)
        raise CallFailed("the donor has ended")

    with monkeypatch.context() as patch:
        patch.setattr(recovery, "with_rows", broken_copy)
        with pytest.raises(TimedOut, match="did not send its state"):
            recover(name, storage=tmp_path, accept_loss=True)
    assert [*tmp_path.rglob("*-state")] == [state_path(survivor)]
    recover(name, storage=tmp_path, accept_loss=True)
    ledgers.check(attach(name))


def test_a_restore_without_space_for_all_citizens_leaves_nothing(name, tmp_path, monkeypatch):
    island, _ = launch_filled(name, tmp_path / "original", citizens=1)
    backup = island.backup(tmp_path / "backup").url
    island.shutdown()
    monkeypatch.setattr(disks, "MIN_CHECKED_BYTES", 1)
    monkeypatch.setattr(disks, "room_on", lambda nodes, _: dict.fromkeys(nodes, 1_000))
    with pytest.raises(ClusterTooSmall, match="not enough disk space for 2 new citizens"):
        restore(name, backup, storage=tmp_path / "copy", hold=True)
    assert not [path for path in (tmp_path / "copy").rglob("*") if path.is_file()]


def test_an_earlier_state_file_is_rejected(name, tmp_path):
    island, ledgers = launch_filled(name, tmp_path, citizens=1)
    island.shutdown()
    path = state_path(*closed_files(tmp_path, name))
    earlier = shutil.copy(path, tmp_path / "earlier")
    island = launch(name, 1, storage=tmp_path)
    ledgers.add(island)
    island.shutdown()
    closed_files(tmp_path, name)
    shutil.copy(earlier, path)
    with pytest.raises(StorageError, match="of another moment"):
        launch(name, 1, storage=tmp_path)


@pytest.mark.may_log("this citizen cannot start", "this citizen is stopping permanently")
@pytest.mark.usefixtures("patient_events")
def test_events_name_the_damage_that_has_cost_the_majority(name, tmp_path):
    island, _ = launch_filled(name, tmp_path)
    for citizen in island.status().citizens[1:]:
        note_damage(Path(citizen.storage_file), "a row of the state is damaged")
        os.kill(citizen.pid, SIGKILL)

    def deaths():
        return [event.text for event in island.events() if event.kind == "died"]

    until(lambda: len(deaths()) == 2, deaths)
    assert all("cannot be used: a row of the state is damaged" in text for text in deaths())


@pytest.mark.may_log("this citizen cannot start")
def test_a_citizen_that_rejects_its_files_says_why_without_a_crash_dump(name, tmp_path):
    island, _ = launch_filled(name, tmp_path, citizens=1)
    (citizen,) = island.status().citizens
    logs = Path(os.readlink(f"/proc/{citizen.pid}/fd/2")).parent
    note_damage(Path(citizen.storage_file), "a row of the state is damaged")
    os.kill(citizen.pid, SIGKILL)

    def refusals():
        texts = ((path, path.read_text(errors="replace")) for path in logs.glob("worker-*.err"))
        # The coordinator quotes the reason, too.
        refusal = f"this citizen cannot start: {citizen.storage_file}: its state file"
        return [path for path, text in texts if refusal in text]

    path, *_ = until(refusals)  # the citizen is started again and again
    until(lambda: not Path("/proc", path.stem.rpartition("-")[2], "fd", "2").exists())
    assert "SIGABRT" not in path.read_text() + path.with_suffix(".out").read_text()


@pytest.mark.may_log("this citizen cannot start", "this citizen is stopping permanently")
def test_a_citizen_that_reads_a_damaged_row_is_replaced(name, tmp_path):
    island, ledgers = launch_filled(name, tmp_path)
    island.shutdown()
    damaged, *_ = closed_files(tmp_path, name)
    with closing(connect(state_path(damaged))) as db, db:
        db.execute("UPDATE row SET sum = sum + 1 WHERE length(value) < 2000 AND number % 2")
    drop_expected_pages(state_path(damaged))
    assert "a row of the state is damaged" in fault(str(damaged))
    island = launch(name, storage=tmp_path, limits=TINY)
    ledgers.add(island)
    await_status(island, lambda status: is_whole(status) and not damaged.exists())
    ledgers.check(island)
