"""Restores and takeovers of an archive on Ray."""

import time
from datetime import UTC, datetime

import pytest

from paxos_ray import NotStored, StorageError, embed, launch, restore
from paxos_ray.citizen import archiver
from paxos_ray.island.launcher import Launcher
from tests.island.stored_files import await_archive
from tests.support.soon import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("cluster"),
    pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens"),
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk"),
]


def test_a_held_copy_of_a_moment_in_an_outage_takes_the_archive(name, tmp_path, monkeypatch):
    store, link = tmp_path / "store", tmp_path / "link"
    store.mkdir()
    link.symlink_to(store)
    url = link / "archive"

    def point_to(target):
        (tmp_path / "next").symlink_to(target)
        (tmp_path / "next").replace(link)

    island = launch(name, 1, archive=url)
    island.counter("sold").increment()
    await_archive(island)
    point_to(link)  # a loop, so that every access fails
    island.counter("sold").increment(81)
    until(lambda: island.status().archive.problem)
    time.sleep(2.5)  # archived times are only precise to a second
    moment = datetime.now(UTC)
    point_to(store)
    island.counter("sold").increment()
    await_archive(island)

    def create_coordinator(*arguments, create=Launcher._create_coordinator):
        assert list(url.glob("*copy/*.begin"))  # before any client can write
        return create(*arguments)

    monkeypatch.setattr(Launcher, "_create_coordinator", create_coordinator)
    with pytest.warns(NotStored, match="may still be running") as caught:
        copy = restore(f"{name}-copy", url, 1, at=moment, archive=url, hold=True)
    assert copy.counter("sold").value() == 82
    copy.shutdown()
    assert caught.pop(NotStored).filename == __file__
    until(
        lambda: (
            island.counter("sold").increment() and "later" in str(island.status().archive.problem)
        )
    )
    with pytest.raises(StorageError, match="with a new archive"):
        island.shutdown()
    island.shutdown(archive=False)


def test_a_truncated_state_is_reported(name, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(archiver, "STATES_PER_PERIOD", 10**9)
    url = tmp_path / "archive"
    embed(name, storage=tmp_path / "state", archive=url).shutdown()
    island = embed(name, storage=tmp_path / "state", archive=url)
    island.counter("sold").increment(5)
    until(lambda: list(url.glob("*/*.state")))
    island.shutdown()
    max(url.glob("*/*.state")).write_bytes(b"PK")
    island = restore(name, url, 1)
    assert island.counter("sold").value() == 5 and "older state" in caplog.text
    island.shutdown()
