"""An archive at a URL: the log is written in parts, and no object is ever replaced."""

import uuid
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, timedelta
from pathlib import Path

import pytest
from fsspec.implementations.memory import MemoryFileSystem

from paxos_ray import Position, StorageError
from paxos_ray.citizen import archiver
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import encode_batch, encode_pass
from paxos_ray.storage.archives import layout as archive
from paxos_ray.storage.archives import writer as archive_writer
from paxos_ray.storage.archives.layout import spans
from paxos_ray.storage.archives.search import find_restore_point
from paxos_ray.storage.archives.writer import ArchiveWriter
from paxos_ray.storage.locations import delete, names_in, read_bytes, write_bytes
from tests.citizen import archiving
from tests.storage.archives import (
    Clock,
    begun,
    check,
    entries,
    read_log_after,
    restored,
    state,
    writer,
)
from tests.support.clocks import time_with
from tests.support.s3 import requests_to

RELEASED = Path(__file__).parent.parent / "released"


@pytest.fixture
def url() -> Iterator[str]:
    url = f"memory://{uuid.uuid4().hex}"
    yield url
    MemoryFileSystem().rm(url, recursive=True)


def urls_in(url: str, ending: str) -> list[str]:
    folder = archive.folders(url)[-1].url
    return [f"{folder}/{name}" for name in names_in(folder) if name.endswith(ending)]


def kinds(url: str) -> Counter[str]:
    return Counter(each.rpartition(".")[2] for each in urls_in(url, ""))


def three_parts(url: str) -> ArchiveWriter:
    own = begun(url)
    for n in (0, 10, 20):
        own.append(entries(n + 1, n + 10), "1")
    return own


def test_any_moment_is_in_the_parts_and_then_in_the_file(url: str, clock: type[Clock]) -> None:
    own, times = begun(url), []
    for n in range(3):
        clock.shift = timedelta(minutes=n)
        own.append(entries(10 * n + 1, 10 * n + 10), "1", [{}] * 10 if n == 1 else ())
        times.append(clock.now(UTC))
    for left in ({"part": 3}, {"log": 1}):
        assert kinds(url) == {"begin": 1, "mark": 1, **left}
        assert [restored(url, at)[1] for at in times] == [entries(1, n) for n in (10, 20, 30)]
        assert restored(url, Position(1, 15))[1] == entries(1, 15)
        known = read_log_after(find_restore_point(url, None), check)[1]
        assert [position.entry for position, _ in known] == list(range(11, 21))
        assert [(span.first, span.last) for span in spans(url)] == [((1, 0), (1, 30))]
        own.append([], "1", close=True)


def test_a_file_is_closed_when_it_is_full_or_old(
    url: str, clock: type[Clock], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(archive_writer, "MAX_REMOTE_LOG_BYTES", 2_500)
    own = three_parts(url)
    own.append(entries(31, 40), "1")
    own.append([], "1")
    assert kinds(url) == {"begin": 1, "log": 1, "mark": 2, "part": 1}
    clock.shift = archive.MAX_LOG_AGE
    own.append([], "1")
    assert kinds(url) == {"begin": 1, "log": 2, "mark": 2}
    assert restored(url)[1] == entries(1, 40)


def test_the_parts_of_a_killed_writer_are_continued_and_expire(
    url: str, clock: type[Clock]
) -> None:
    three_parts(url)
    second = writer(url)
    end = second.open()
    assert end is not None and (end.top, end.span) == ((1, 30), "1")
    second.append(entries(31, 40), "1", close=True)
    second.prune(timedelta(hours=1))
    assert restored(url)[1] == entries(1, 40)
    clock.shift = timedelta(hours=1)
    state(second, Position(1, 40))
    second.append(entries(41, 50), "1")
    clock.shift = timedelta(hours=3)
    second.prune(timedelta(hours=1))
    assert kinds(url) == {"state": 1, "mark": 1, "part": 1}
    assert restored(url) == (b"state at 1/40", entries(41, 50))


@pytest.mark.parametrize(("lost", "last"), [([0], 0), ([1], 10), ([0, 1, 2], 0)])
def test_a_missing_part_is_an_error(url: str, lost: list[int], last: int) -> None:
    own, parts = three_parts(url), urls_in(url, ".part")
    delete([parts[number] for number in lost])
    with pytest.raises(StorageError, match=rf"can be reached is 1/{last}\b.*is missing"):
        restored(url)
    assert restored(url, Position(1, last))[1] == entries(1, last)
    assert [span.last for span in spans(url)] == [(1, last)]
    assert not own.is_intact("1")


@pytest.mark.parametrize("number", [0, 1, 2])
def test_a_damaged_part_is_an_error(url: str, number: int) -> None:
    three_parts(url)
    part = urls_in(url, ".part")[number]
    write_bytes(part, next(read_bytes([part]))[:-30])
    with pytest.raises(StorageError, match=rf"can be reached is 1/{10 * number}\b.*{part[-12:]}"):
        restored(url)


def test_a_file_may_be_closed_while_it_is_being_restored(url: str) -> None:
    own = three_parts(url)
    moment = find_restore_point(url, None)
    own.append([], "1", close=True)
    assert read_log_after(moment, check)[0] == entries(1, 30)


def test_parts_that_cannot_be_deleted_are_deleted_later(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError("deleting is forbidden")

    own = three_parts(url)
    with monkeypatch.context() as patch:
        patch.setattr(MemoryFileSystem, "rm", lambda *_: None)  # as S3, which reports no error
        patch.setattr(MemoryFileSystem, "rm_file", refuse)
        own.append(entries(31, 40), "1", close=True)
        assert restored(url)[1] == entries(1, 40)
        with pytest.raises(StorageError, match="forbidden"):
            own.prune(timedelta(days=1))
    own.prune(timedelta(days=1))
    assert kinds(url) == {"begin": 1, "log": 1, "mark": 1}


@pytest.mark.parametrize("source", ["archive-1/shop", "0.4.0/stored/archive"])
def test_an_archive_of_an_earlier_release_is_continued(url: str, source: str) -> None:
    MemoryFileSystem().put(f"{RELEASED / source}/", url, recursive=True)
    (folder,) = archive.folders(url)
    before, _ = read_log_after(find_restore_point(url, None), id)
    own = ArchiveWriter(url, folder.island, folder.republic, lambda _, text: text, id)
    end, last = own.open(), before[-1]
    assert end is not None and end.top == last.position
    new = last._replace(position=Position(99, 0), previous=last.position)
    own.append([new], end.span)
    assert read_log_after(find_restore_point(url, None), id)[0] == [*before, new]


# -- the citizen that writes -------------------------------------------------------------------


class Driven(archiving.Citizen):
    """Its archiver has no thread, and a clock that the test moves."""

    def __init__(self, url: str, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 1e6
        monkeypatch.setattr(archiver, "time", time_with(monotonic=lambda: self.now))
        super().__init__(url)
        self.archiver.finish()

    def run(self, seconds: int, writes: int) -> None:
        """Four steps a second, with this number of writes before each."""
        for _ in range(4 * seconds):
            self.now += 0.25
            self.write(writes)
            self.archiver._step()
            self.archiver._prune()


@pytest.mark.slow
def test_one_request_a_second_and_none_when_idle(
    bucket: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = f"{bucket}/shop"
    citizen = Driven(url, monkeypatch)
    citizen.run(1, 0)

    def count(seconds: int, writes: int) -> int:
        before = len(requests_to(tmp_path))
        citizen.run(seconds, writes)
        return len(requests_to(tmp_path)) - before

    assert 30 <= count(30, 5) <= 35
    assert count(1, 0) == 1
    assert count(300, 0) == 0
    assert count(600, 0) <= 10
    assert citizen.is_even() and archiving.restored(url) == citizen.state.applied
    before = len(requests_to(tmp_path))
    citizen.archiver.finish()
    assert len(requests_to(tmp_path)) - before <= 10, "the parts are deleted together"
    assert kinds(url) == {"begin": 1, "log": 1, "mark": 1}
    written = Counter(path for method, path in requests_to(tmp_path) if method == "PUT")
    assert set(written.values()) == {1}


def test_entries_that_wait_are_not_reported_as_archived(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    citizen = Driven(url, monkeypatch)
    citizen.run(2, 1)
    report = citizen.report()
    assert report["archived"] == archiving.restored(url) < citizen.state.applied
    assert 0 < report["archive_lag_s"] <= 1
    assert citizen.archiver.finish() == archiving.restored(url) == citizen.state.applied


def test_idle_clients_cause_one_part_a_minute(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    citizen = Driven(url, monkeypatch)
    citizen.write(1)
    for _ in range(150):
        citizen.write(1, encode_batch(Position(1, 1), 1, 0, []))
        citizen.write(1, encode_pass(audit=True))
        citizen.run(1, 0)
        assert citizen.report()["archive_lag_s"] == 0
    assert kinds(url)["part"] == 3
    citizen.write(1, encode_batch(Position(1, 1), 1, 0, [("sold", "increment", (1,))]))
    citizen.write(1, encode_pass(audit=True))
    citizen.run(1, 0)
    assert archiving.restored(url) == citizen.state.applied


def test_there_are_no_parts_alongside_citizens_of_an_earlier_release(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    citizen = Driven(url, monkeypatch)
    citizen.state.level = Feature.ARCHIVE_PARTS - 1
    citizen.run(3, 1)
    assert kinds(url) == {"begin": 1, "log": 3, "mark": 3}


def test_a_finish_that_failed_loses_nothing(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    citizen = Driven(url, monkeypatch)
    citizen.run(2, 1)
    with monkeypatch.context() as patch:
        patch.setattr(MemoryFileSystem, "pipe_file", None)
        with pytest.raises(StorageError):
            citizen.archiver.finish()
    citizen.run(2, 1)
    assert citizen.archiver.finish() == archiving.restored(url) == citizen.state.applied
    assert len(spans(url)) == 1
