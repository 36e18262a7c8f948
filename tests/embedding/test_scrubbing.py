"""After an erasure, no file in an embedded island's folder contains the actor's data."""

import signal
from contextlib import closing
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray import Limits, StorageError
from paxos_ray.citizen.scrubbing import scrubber
from paxos_ray.citizen.scrubbing.files import FileScrub
from paxos_ray.cli.output.status_table import usage_of
from paxos_ray.coordinator import health
from paxos_ray.durable.calling import caller
from paxos_ray.embedding import reports
from paxos_ray.embedding.stored_folder import StoredFolder
from paxos_ray.storage.archives.writer import ArchiveWriter
from paxos_ray.wire.events import REDACTED
from tests.durable.customers import PLACES, marker, places_in
from tests.durable.erased_files import (
    Collector,
    await_scrub,
    fill_everything,
    places_by_file,
    skip_delays,
)
from tests.released.installed import unpacked
from tests.support.backup_files import unpacked_members
from tests.support.forked_program import run_program
from tests.support.soon import await_status, until

pytestmark = pytest.mark.slow

SMALL_CACHE = Limits(cache_bytes=20_000)  # so that there is a state file

PROGRAM = """
import os, signal, sys
import paxos_ray
from paxos_ray.embedding import reports
from tests.durable.erased_files import Collector, fill_everything

reports.TICK_S = 0.02
limits = paxos_ray.Limits(cache_bytes=20_000, stream_bytes=100_000)
island = paxos_ray.embed("shop", storage=sys.argv[1], limits=limits)
fill_everything(island)
island.shutdown()
island = paxos_ray.embed("shop", storage=sys.argv[1], limits=limits)
"""
ERASE = """
island.actors("customers", Collector).erase("ann")
"""
READ_BOB = """
import sys, paxos_ray
island = paxos_ray.embed("shop", storage=sys.argv[1])
assert island.actors("customers")["bob"].where() == "Oak Street 1"
"""
DISPLACE_HISTORY = """
for _ in range(3):
    island.map("filler").put("key", bytes(60_000))
"""
KILL_AFTER_CHECKPOINT = """
island._running.server.citizen.persistence.save()
os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.fixture
def folder(tmp_path, monkeypatch) -> Path:
    monkeypatch.setattr(reports, "TICK_S", 0.02)
    return tmp_path / "state"


def run(source: str, folder: Path, release: str | None = None, code: int = 0) -> None:
    result = run_program(source, str(folder), package=release and unpacked(release))
    assert result.returncode == code, result.stderr.decode()


def erase_offline(folder: Path) -> None:
    with closing(StoredFolder(str(folder))) as stored:
        stored.attach("shop", None).actors("customers").erase("ann")


def check_survivors(island) -> None:
    assert island.actors("customers", Collector)["bob"].where() == "Oak Street 1"
    assert island.status().citizens[0].scrub_pending_s is None


@pytest.mark.parametrize("limits", [Limits(), SMALL_CACHE], ids=["memory", "state file"])
def test_a_running_island_scrubs_its_files(embed, folder, monkeypatch, limits):
    monkeypatch.setattr(caller, "CONFIRM_ALL_DELAY_S", 0.01)
    island = embed(limits=limits)
    fill_everything(island)
    island._running.server.citizen.persistence.save()
    assert set().union(*places_by_file(folder).values()) == {*PLACES, "large", "key"}
    assert island.status().citizens[0].scrub_pending_s is None
    assert not list(folder.rglob("*-scrub"))

    island.actors("customers").erase("ann")
    status = island.status()
    assert "scrub of erased data is pending" in str([*usage_of(status, status.nodes[0].id)])
    backup = folder.with_name("backup")
    until(lambda: island.backup(backup) and not places_in(b"".join(unpacked_members(backup))))
    island.counter("later").increment()
    skip_delays(monkeypatch.setattr)
    await_scrub(island)
    assert places_by_file(folder) == {}
    assert {event.detail for event in island.events() if event.kind == "runs_failed"} == {REDACTED}

    island.shutdown()  # the history in memory must stay out of this checkpoint too
    assert places_by_file(folder) == {}
    check_survivors(embed(limits=limits))


def test_a_short_program_scrubs_at_exit(embed, folder):
    run(PROGRAM + ERASE, folder)
    assert places_by_file(folder) == {}
    check_survivors(embed())


def test_the_next_start_scrubs_after_a_kill(embed, folder, monkeypatch):
    run(PROGRAM + ERASE + KILL_AFTER_CHECKPOINT, folder, code=-signal.SIGKILL)
    assert places_by_file(folder)
    for record in folder.rglob("*-scrub"):  # the kill may come before this is written
        record.unlink()
    island = embed()
    skip_delays(monkeypatch.setattr)
    await_scrub(island)
    assert places_by_file(folder) == {}
    check_survivors(island)


@pytest.mark.parametrize("later", ["", DISPLACE_HISTORY], ids=["recently", "long ago"])
def test_data_erased_by_0_15_is_scrubbed(embed, folder, monkeypatch, later):
    run(PROGRAM + ERASE + later, folder, "0.15.0")
    assert any(name.endswith("-state") for name in places_by_file(folder))
    island = embed()
    skip_delays(monkeypatch.setattr)
    await_scrub(island)
    assert places_by_file(folder) == {}
    check_survivors(island)
    island.shutdown()
    check_survivors(embed())


def test_a_command_rebuilds_large_files_of_0_15(embed, folder, monkeypatch):
    run(PROGRAM, folder, "0.15.0")
    monkeypatch.setattr(scrubber, "WHILE_RUNNING", scrubber.RebuildLimits(0, 0))
    monkeypatch.setattr(scrubber, "WHILE_STOPPING", scrubber.RebuildLimits(0, 0))
    monkeypatch.setattr(health, "MAX_SCRUB_S", 0.0)
    island = embed()
    island.actors("customers").erase("ann")
    island.counter("later").increment()
    skip_delays(monkeypatch.setattr)
    await_status(island, lambda status: "too large to rebuild" in str(status.alarms))
    island.shutdown()
    assert places_by_file(folder)

    erase_offline(folder)
    assert places_by_file(folder) == {}
    check_survivors(embed())


def test_a_command_scrubs_a_stopped_folder_that_0_15_still_opens(folder):
    run(PROGRAM, folder, "0.15.0")
    erase_offline(folder)
    assert places_by_file(folder) == {}
    run(READ_BOB, folder, "0.15.0")


def test_entries_stay_until_they_are_archived(embed, folder, tmp_path, monkeypatch, caplog):
    def fail(*_):
        raise StorageError("the archive", "it is unreachable")

    archive = tmp_path / "archive"
    island = embed(archive=archive)
    await_status(island, lambda status: status.archive.position)
    with monkeypatch.context() as outage:
        outage.setattr(ArchiveWriter, "append", fail)
        outage.setattr(health, "MAX_SCRUB_S", 0.0)
        customers = island.actors("customers", Collector)
        customers["ann"].move(marker("state"))
        customers.erase("ann")
        island.counter("later").increment()
        skip_delays(outage.setattr)
        status = await_status(island, lambda status: "archive still needs" in str(status.alarms))
        assert "the files of founder may still contain erased data" in str(status.alarms)
        island.shutdown(archive=False)
    caplog.clear()
    erase_offline(folder)
    assert "archive still needs the log" in caplog.text

    embed(archive=archive).shutdown()
    assert places_by_file(folder) == {}
    assert len(paxos_ray.archived(archive)) == 1  # a gap would start another span
    assert embed("copy", from_backup=archive).counter("later").value() == 1


def test_erasures_during_a_scrub_share_the_next_one(embed, folder, monkeypatch):
    island = embed()
    customers = island.actors("customers", Collector)
    truncate_wals = FileScrub.truncate_wals
    scrubs = []

    def erase_more(scrub):
        if not scrubs:
            for key in range(5):
                customers[key].subscribe(marker("item"), marker("timer"))
                customers.erase(key)
            island.counter("later").increment()
        scrubs.append(scrub)
        truncate_wals(scrub)

    monkeypatch.setattr(FileScrub, "truncate_wals", erase_more)
    customers.erase("ann")
    island.counter("later").increment()
    skip_delays(monkeypatch.setattr)
    await_scrub(island)
    assert len(scrubs) == 2
    assert places_by_file(folder) == {}


def test_a_scrub_drops_stream_history_but_keeps_watch_events(embed):
    island = embed()
    prices = island.map("prices")
    prices.put("tea", 1)
    before = island.status().citizens[0].applied
    prices.put("tea", 2)
    island.actors("customers", Collector).erase("ann")
    island.shutdown()

    island = embed()
    assert island.status().citizens[0].stream_from > before
    with island.map("prices").watch(after=before) as watch:
        assert next(watch).key == "tea"
