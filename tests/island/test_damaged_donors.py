"""A citizen's state file has lost a row, and no checksum shows it. No copy may inherit that."""

from contextlib import closing
from pathlib import Path

import pytest
import ray

from paxos_ray import StorageError, attach, launch, recover, restore
from paxos_ray.storage.database import connect
from paxos_ray.storage.file import delete_files
from paxos_ray.storage.listing import fault
from paxos_ray.storage.pairing import state_path
from paxos_ray.transport.ray_calls import actors_of
from tests.island.ledgers import TINY, launch_filled
from tests.island.stored_files import files, is_free
from tests.storage.formats import drop_expected_pages
from tests.support.soon import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("cluster"),
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk"),
    pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens"),
]

LOSS = r"the table ledgers/\S+ lacks 1 of \d+ rows"


def launch_without_scans(name, folder, **options):
    """On a slow machine, a scan could find the loss first, and stop the donor. So could a read,
    unless the page is one that an earlier release wrote."""

    def stop_scans(actor):
        actor.citizen.state.state_file._look_for_damage = lambda: 3_600
        actor.citizen.state.state_file.file.expected.matches = lambda *_: True

    island, ledgers = launch_filled(name, folder, **options)
    ids = tuple(island.government().citizens)
    citizens = [actor for each, actor in actors_of(name).items() if each.endswith(ids)]
    ray.get([citizen.__ray_call__.remote(stop_scans) for citizen in citizens])
    return island, ledgers


def lose_a_row(citizen_file, ledgers):
    with closing(connect(state_path(Path(citizen_file)), wait_s=60)) as db, db:
        entry = ledgers.expected["0"][0]
        db.execute("DELETE FROM row WHERE instr(value, ?)", (entry,))
        assert db.changes() == 1
    drop_expected_pages(state_path(Path(citizen_file)))


def shut_down(island, folder, name):
    island.shutdown()
    until(lambda: all(map(is_free, files(folder, name))))
    return files(folder, name)


def test_a_backup_takes_another_donor_until_none_is_left(name, tmp_path):
    island, ledgers = launch_without_scans(name, tmp_path / "first")
    status = island.status()
    *followers, leader = sorted(
        status.citizens, key=lambda each: each.id == status.government.leader
    )
    for citizen in followers:
        lose_a_row(citizen.storage_file, ledgers)
    backup = island.backup(tmp_path / "backup")
    lose_a_row(leader.storage_file, ledgers)
    with pytest.raises(StorageError, match=LOSS):
        island.backup(tmp_path / "refused")
    assert not list(tmp_path.glob("*refused*"))
    island.shutdown()
    ledgers.check(restore(name, backup.url, 1))


def test_a_new_citizen_takes_another_donor(name, tmp_path):
    island, ledgers = launch_without_scans(name, tmp_path)
    status = island.status()
    for citizen in status.citizens:
        if citizen.id != status.government.leader:
            lose_a_row(citizen.storage_file, ledgers)
    earlier = files(tmp_path, name)
    island.scale(4)
    (new,) = set(shut_down(island, tmp_path, name)) - set(earlier)
    assert fault(str(new)) is None


@pytest.mark.may_log("this citizen cannot start")
def test_restoring_an_unchecked_backup_names_the_loss_and_can_accept_it(
    name, tmp_path, monkeypatch
):
    island, ledgers = launch_without_scans(name, tmp_path / "first", citizens=1)
    lose_a_row(*files(tmp_path / "first", name), ledgers)
    monkeypatch.setattr("paxos_ray.storage.copy_totals.StreamedPartsChecker.check", lambda *_: None)
    backup = island.backup(tmp_path / "backup")
    island.shutdown()
    second = tmp_path / "second"
    for storage in (None, second):
        with pytest.raises(StorageError, match=f"{LOSS}.*accept_loss=True"):
            restore(name, backup.url, 1, storage=storage)
    island = restore(name, backup.url, 2, storage=second, accept_loss=True)
    assert [fault(str(path)) for path in shut_down(island, second, name)] == [None] * 2
    del ledgers.expected["0"]
    ledgers.check(launch(name, 2, storage=second, limits=TINY))


def test_a_recovery_accepts_lost_rows_only_from_the_last_survivor(name, tmp_path):
    island, ledgers = launch_without_scans(name, tmp_path, citizens=5)
    *lost, one, other = shut_down(island, tmp_path, name)
    for path in lost:
        delete_files(path)
    for path in (one, other):
        lose_a_row(path, ledgers)
    with pytest.raises(StorageError, match=f"{LOSS}.*Move its files away"):
        recover(name, storage=tmp_path, accept_loss=True)
    until(lambda: is_free(one) and is_free(other))
    delete_files(one)
    recover(name, storage=tmp_path, accept_loss=True)
    del ledgers.expected["0"]
    ledgers.check(attach(name))
