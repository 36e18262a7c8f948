"""After an erasure, no file in an embedded island's folder contains the actor's data."""

import signal
from contextlib import closing
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray import Limits, StorageError, TimedOut, context, workflow
from paxos_ray.citizen import scrubber
from paxos_ray.citizen.scrub_steps import FileScrub
from paxos_ray.cli.output.status_table import usage_of
from paxos_ray.coordinator import health
from paxos_ray.durable.calling import caller
from paxos_ray.durable.calling.host_calls import HostCalls
from paxos_ray.embedding import reports
from paxos_ray.machines.actors.schema.keys import encode_key, slot_of
from paxos_ray.remote_clients.stored_folder import StoredFolder
from paxos_ray.storage.archives.writer import ArchiveWriter
from paxos_ray.wire.events import REDACTED
from tests.durable.customers import LONG_KEY, PLACES, Customer, marker, places_in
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
KILL_DURING_SCRUB = """
from paxos_ray.storage.disk import Disk
Disk.delete_obsolete = lambda *_: os.kill(os.getpid(), signal.SIGKILL)
island.shutdown()
"""


class Subscriber(Customer):
    def schedule(self, value):
        context().cron("* * * * *", "repeat", value, catch_up=0, name=value)

    @workflow
    async def serve(self, value):
        while True:
            request = await context().request("echo")
            request.reply(request.value)


def neighbor_of(key):
    slot = slot_of(encode_key(key))
    return next(number for number in range(100_000) if slot_of(encode_key(number)) == slot)


def erase_ann(island, monkeypatch):
    island.actors("customers").erase("ann")
    island.counter("later").increment()
    skip_delays(monkeypatch.setattr)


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


def test_a_command_scrubs_a_stopped_folder_of_0_15_that_0_18_still_opens(folder):
    run(PROGRAM, folder, "0.15.0")
    erase_offline(folder)
    assert places_by_file(folder) == {}
    run(READ_BOB, folder, "0.18.0")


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


def test_an_unconfirmed_reply_keeps_the_scrub_pending(embed, folder, monkeypatch):
    def has_scrubbed_once(status):
        return status.citizens[0].scrub_pending_s is None or "confirm" in str(status.alarms)

    monkeypatch.setattr(caller, "CONFIRM_ALL_DELAY_S", 0.01)
    monkeypatch.setattr(health, "MAX_SCRUB_S", 0.0)
    island = embed()
    customers = island.actors("customers", Customer)
    with monkeypatch.context() as stall:
        stall.setattr(HostCalls, "confirm_all", lambda _: True)
        blocker = customers[neighbor_of("ann")]
        blocker.wait.start()
        for _ in range(64):  # with so many waiting calls, a few replies are not worth a receipt
            blocker.repeat.remote(None)
        customers["ann"].move(marker("reply"))
        customers["ann"].subscribe(marker("item"), marker("timer"))
        erase_ann(island, monkeypatch)
        status = await_status(island, has_scrubbed_once)
        assert set().union(*places_by_file(folder).values()) == {"reply"}
        assert "not confirmed its replies from 'customers'" in str(status.alarms)
    await_scrub(island)
    assert places_by_file(folder) == {}
    customers.delete(neighbor_of("ann"), force=True)


def test_requests_joins_and_schedules_are_scrubbed(embed, folder, monkeypatch):
    monkeypatch.setattr(HostCalls, "confirm_all", lambda _: False)
    island = embed()
    customers = island.actors("customers", Subscriber)
    customers["bob"].move("an unconfirmed reply in another slot delays nothing")
    customers["ann"].schedule(marker("schedule"))
    for key in (None, "short", LONG_KEY):
        serve = customers["ann"].serve.options(if_open="join", idempotency_key=key)
        joined = serve.start(marker("join"))
        assert joined.ask("echo", marker("reply"), idempotency_key=key) == marker("reply")
    joined.ask("echo", marker("reply"), idempotency_key="short")
    with pytest.raises(TimedOut):
        joined.ask("ignored", marker("request") + "." * (2 << 20), timeout_s=0.2)
    erase_ann(island, monkeypatch)
    await_scrub(island)
    assert places_by_file(folder) == {}


def test_a_scrub_resumes_after_a_kill(embed, folder):
    run(PROGRAM + ERASE + KILL_DURING_SCRUB, folder, code=-signal.SIGKILL)
    assert places_by_file(folder)
    embed().shutdown()
    assert places_by_file(folder) == {}
    check_survivors(embed())


def test_an_upgrade_without_an_erasure_loses_nothing(embed, folder, monkeypatch):
    run(PROGRAM + DISPLACE_HISTORY, folder, "0.15.0")
    monkeypatch.setattr(health, "MAX_SCRUB_S", 0.0)
    island = embed()
    status = island.status()
    exit_scrubs = []
    with monkeypatch.context() as stopping:
        stopping.setattr(FileScrub, "clear_log", lambda scrub: exit_scrubs.append(scrub))
        island.shutdown()

    island = embed()
    skip_delays(monkeypatch.setattr)
    until(lambda: not island._running.server.citizen.scrubber.is_pending)
    island.shutdown()
    island = embed()
    assert island.status().citizens[0].stream_from == status.citizens[0].stream_from
    failures = [event for event in island.events() if event.kind == "runs_failed"]
    has_details = marker("error") in str(failures[0])
    has_alarm = "erased data" in str(status.alarms)
    assert (has_details, has_alarm, exit_scrubs) == (True, False, [])


def test_a_new_replica_keeps_events_from_long_after_the_erasure(embed, tmp_path, monkeypatch):
    island = embed()
    island.actors("customers", Customer).erase("ann")
    island.backup(tmp_path / "backup")
    island.shutdown()

    monkeypatch.setattr(caller, "CONFIRM_ALL_DELAY_S", 0.01)
    monkeypatch.setattr(scrubber, "LATE_EVENTS_S", -600.0)  # as if the erasure were old
    island = embed("copy", from_backup=tmp_path / "backup", hold=False)
    island.actors("customers", Customer)["bob"].fail.start(None).wait()
    until(lambda: marker("error") in str(island.events()))
    assert island.status().citizens[0].scrub_pending_s is not None
    skip_delays(monkeypatch.setattr)
    await_scrub(island)
    assert marker("error") in str(island.events())


def test_a_remote_archive_stays_complete(embed, folder, tmp_path, monkeypatch):
    archive = f"memory://{tmp_path}/archive"
    island = embed(archive=archive)
    island.actors("customers", Customer)["ann"].move(marker("state"))
    erase_ann(island, monkeypatch)
    await_scrub(island)
    assert places_by_file(folder) == {}
    island.shutdown()
    restored = embed("copy", from_backup=archive)
    assert restored.counter("later").value() == 1
    assert "ann" not in restored.actors("customers")
