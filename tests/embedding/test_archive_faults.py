"""An embedded island's archive during outages, with damaged files, and with slow uploads."""

import re
import threading
import time
from contextlib import contextmanager
from datetime import UTC, datetime

import pytest

import paxos_ray
from paxos_ray import StorageError
from paxos_ray.citizen import archiver
from paxos_ray.storage.archives import writer
from paxos_ray.storage.archives.values import ArchivedValues
from tests.support.soon import SOON_S, until
from tests.support.value_files import padded

pytestmark = pytest.mark.slow


@pytest.fixture
def archive(tmp_path):
    return tmp_path / "archive"


def sell(island, count=1):
    """Increment the counter, and wait until that is archived."""
    island.counter("sold").increment(count)
    applied = island.status().citizens[0].applied
    until(lambda: (island.status().archive.position or (0, 0)) >= applied)


@contextmanager
def outage(hangs=False):
    is_over = threading.Event()

    def write_bytes(url, _):
        if hangs:
            is_over.wait(SOON_S)
        raise StorageError(url, "the store is down")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(writer, "write_bytes", write_bytes)
        yield
    is_over.set()


def moment_after_writes():
    time.sleep(2.5)  # archived times are only precise to a second
    return datetime.now(UTC)


@pytest.mark.parametrize("hangs", [False, True])
def test_a_moment_during_an_outage_is_restored(embed, archive, hangs):
    island = embed(archive=archive)
    sell(island)
    with outage(hangs):
        for _ in range(81):
            island.counter("sold").increment()
        moment = moment_after_writes()
        island.counter("sold").increment(18)
    island.shutdown()
    assert embed("past", from_backup=archive, at=moment).counter("sold").value() == 82
    assert embed("last", from_backup=archive).counter("sold").value() == 100


def test_a_moment_whose_writes_are_missing_or_undated_is_reported(embed, archive, caplog):
    island = embed(archive=archive)
    sell(island)
    with outage():
        island.counter("sold").increment(81)
        moment = moment_after_writes()
        island.shutdown(archive=False)
    embed("early", from_backup=archive, at=moment)
    assert "has no entries after" in caplog.text
    embed(archive=archive).shutdown()
    with pytest.raises(StorageError, match=r"times are unknown.*at='\d+/\d+'"):
        embed("past", from_backup=archive, at=moment)
    (span,) = paxos_ray.archived(archive)
    assert embed("last", from_backup=archive, at=span.until).counter("sold").value() == 82


def test_a_moment_between_two_orderly_runs_is_restored(embed, archive):
    island = embed(archive=archive)
    sell(island)
    island.shutdown()
    moment = moment_after_writes()
    sell(embed(archive=archive))
    assert embed("past", from_backup=archive, at=moment).counter("sold").value() == 1


def truncate(path):
    path.write_bytes(path.read_bytes()[:-40])


def flip(path):
    content = bytearray(path.read_bytes())
    content[100] ^= 0xFF
    path.write_bytes(content)


@pytest.mark.parametrize("damage", [truncate, flip])
def test_a_restore_falls_back_to_an_older_state(embed, archive, monkeypatch, caplog, damage):
    monkeypatch.setattr(archiver, "STATES_PER_PERIOD", 10**9)
    island = embed(archive=archive)
    sell(island)
    sell(island)
    until(lambda: list(archive.glob("*/*.state")))
    sell(island)
    island.shutdown()
    for path in archive.glob("*/*.state"):
        damage(path)
    assert embed("copy", from_backup=archive).counter("sold").value() == 3
    assert "older state" in caplog.text

    for path in [*archive.glob("*/*.log"), *archive.glob("*/*.mark")]:
        path.unlink()
    with pytest.raises(StorageError, match="last position that can be reached"):
        embed("without log", from_backup=archive)
    damage(*archive.glob("*/*.begin"))
    with pytest.raises(StorageError, match=r"truncated|damaged"):
        embed("without state", from_backup=archive)


def test_a_damaged_first_state_falls_back_to_the_previous_span(embed, archive):
    island = embed(archive=archive)
    sell(island)
    own = island._running.server.citizen.archiver
    with own._write_lock:
        old_span = own._span
        top = own._top
        own._write_state(begins_span=True)
        # As when another citizen is still writing the previous span.
        with own._lock:
            entries = own._applied_log().since(top)
        own._writer.append(entries, old_span, close=True)
    sell(island)
    island.shutdown()
    _, second = sorted(archive.glob("*/*.begin"))
    flip(second)
    assert embed("copy", from_backup=archive).counter("sold").value() == 2


def test_a_damaged_first_state_after_a_gap_suggests_an_earlier_moment(embed, archive):
    for url in archive, False, archive:
        island = embed(archive=url)
        island.counter("sold").increment()
        island.shutdown()
    flip(max(archive.glob("*/*.begin")))
    with pytest.raises(StorageError, match=r"damaged.*at='") as caught:
        embed("copy", from_backup=archive)
    at = re.search("at='(.*?)'", str(caught.value))[1]
    assert embed("copy", from_backup=archive, at=at).counter("sold").value() == 1


def test_a_slow_large_value_raises_an_alarm(embed, archive, monkeypatch):
    monkeypatch.setattr(archiver, "MAX_VALUE_DELAY_S", 0.0, raising=False)
    is_uploaded, write = threading.Event(), ArchivedValues.write
    monkeypatch.setattr(ArchivedValues, "write", lambda *a: is_uploaded.wait() and write(*a))
    island = embed(archive=archive)
    sell(island)
    try:
        island.large_map("files").put("film", padded("frames"))
        assert (
            "large value" in until(lambda: [a for a in island.status().alarms if "archive" in a])[0]
        )
    finally:
        is_uploaded.set()
    until(lambda: island.status().archive.problem is None)


def test_a_store_that_forbids_deletes_gets_an_alarm(embed, tmp_path, monkeypatch):
    def forbid(*_, **__):
        raise PermissionError("Access Denied")

    url = f"memory://{tmp_path}"
    embed(archive=url).shutdown()
    for method in ("rm", "rm_file"):
        monkeypatch.setattr(f"fsspec.implementations.memory.MemoryFileSystem.{method}", forbid)
    island = embed(archive=url)
    until(lambda: "cannot be deleted" in str(island.status().alarms))
    island.counter("sold").increment()
    island.shutdown()
    assert embed("copy", from_backup=url).counter("sold").value() == 1


class Mailer:
    @paxos_ray.workflow
    async def send(self):
        await paxos_ray.step.options(limit="mail")(str, "sent")


def test_a_run_that_waits_for_a_limit_is_pending_work(embed):
    island = embed()
    limits = {"mail": paxos_ray.Limit(rate=1, period_s=3600)}
    mailers = island.actors("mailers", Mailer, limits=limits)

    def pending():
        return island._running.thread.inspect(lambda replica: replica.pending()).result()

    mailers["ann"].send.start().result(SOON_S)
    until(lambda: not pending())
    run = mailers["bob"].send.start()
    until(lambda: run.status().state == "waiting")
    assert pending() == ["mailers"]


def test_a_running_island_replaces_a_truncated_state(embed, archive):
    island = embed(archive=archive)
    sell(island)
    truncate(*archive.glob("*/*.begin"))
    island.shutdown()
    assert embed("copy", from_backup=archive).counter("sold").value() == 1


def test_no_position_is_reported_before_its_large_values_are_archived(embed, archive, monkeypatch):
    island = embed()
    for name in ("film", "song"):
        island.large_map("files").put(name, padded(name))
    island.shutdown()
    with monkeypatch.context() as patch:
        patch.setattr(archiver, "_VALUES_PER_STEP_S", 0.0)
        island = embed(archive=archive)
        until(lambda: list(archive.glob("*/*.begin")))
        for _ in range(2):  # by the second write, the archiver has seen that the state is complete
            island.counter("sold").increment()
            until(lambda: paxos_ray.archived(archive)[-1].last >= island._client.seen)
        assert island.status().archive.position is None
    sell(island)
    assert len(list(archive.glob("values/*"))) == 2
