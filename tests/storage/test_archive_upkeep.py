"""Which writer continues an archive, and which of its files and large values are deleted."""

import os
from compression import zstd
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from unittest import mock
from zipfile import ZipFile

import pytest

from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.storage.archives import layout as archive
from paxos_ray.storage.archives import writer as archive_writer
from paxos_ray.storage.archives.layout import (
    archiving_citizen,
    by_span,
    files,
    folders,
    logs_after,
    spans,
    states,
)
from paxos_ray.storage.archives.values import ArchivedValues, values_in
from paxos_ray.storage.archives.writer import ArchiveWriter, folder_to_continue
from paxos_ray.storage.backups.backup_file import BackupFile
from paxos_ray.storage.backups.container import Container
from paxos_ray.storage.locations import check_atomic_writes, names_in, read_bytes, write_bytes
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.large_values import Content, digest_of
from tests.storage.archives import begun, check, entries, restored, signed, state, writer

PIECES = b"first", b"last"
VALUE = Content(digest_of(PIECES), 9, piece_bytes=5)
HOUR = timedelta(hours=1)


@pytest.fixture
def url(tmp_path):
    return str(tmp_path / "archive")


def kinds(url):
    return [(file.span, file.kind) for folder in folders(url) for file in files(folder)]


def test_only_an_intact_value_enters_the_archive(url):
    values = ArchivedValues(url)
    assert not values.write(VALUE, lambda _, number: None if number else PIECES[0])
    assert not values.write(VALUE, lambda _, number: b"wrong")
    assert not (values.keep(VALUE) or os.listdir(values_in(url)))
    assert values.write(VALUE, lambda _, number: PIECES[number])
    assert ArchivedValues(url).keep(VALUE)
    assert Path(values_in(url), VALUE.id).read_bytes() == b"firstlast"


@pytest.mark.parametrize("restarts", [False, True])
def test_a_value_goes_with_the_last_moment_that_needs_it(url, restarts):
    def values():
        return ArchivedValues(url) if restarts else first

    def files_after_pruning(earliest, referenced=()):
        values().prune(referenced, datetime.now(UTC) + earliest)
        return len(names_in(values_in(url)))

    first = ArchivedValues(url)
    for _ in range(2):
        values().write(VALUE, lambda _, number: PIECES[number])
        assert files_after_pruning(HOUR) == files_after_pruning(-HOUR) == 2
        assert values().keep(VALUE)
        assert files_after_pruning(HOUR, [VALUE.id]) == 1
        assert [files_after_pruning(HOUR) for _ in range(3)] == [2, 0, 0]


def test_a_folder_is_continued_only_from_files_that_have_all_of_its_log(url):
    assert folder_to_continue(url, "abc", "m", NOTHING) == 1
    own = ArchiveWriter(url, "shop", "abc", signed, check, launch="m", folder=(7, "abc"))
    own.open()
    state(own, Position(1, 0), starts_span=True)
    own.append(entries(1, 3), "1")
    assert [folder_to_continue(url, "abc", "m", Position(1, n)) for n in (2, 3, 4)] == [8, 7, 7]
    for republic, launch in (("abc", "a"), ("abc", "z"), ("aaa", "m"), ("zzz", "m")):
        assert folder_to_continue(url, republic, launch, Position(1, 3)) == 8
    later = ArchiveWriter(url, "shop", "def", signed, check, folder=(7, "abc"))
    later.open()
    own.check_not_superseded()
    state(later, Position(2, 0), starts_span=True)
    assert [folder.number for folder in folders(url)] == [7, 8]
    with pytest.raises(StorageError, match="a later island"):
        own.check_not_superseded()


def test_a_span_is_continued_only_if_its_last_file_is_sound(url):
    own = begun(url)
    own.append(entries(1, 1), "1", close=True)
    state(own, Position(1, 1))
    for number in (2, 3):
        own.append(entries(number, number), "1", close=True)
    listed = files(*folders(url))
    assert writer(url).open() == (Position(1, 3), "1", states(listed)[-1].at, 2 << 20)
    with pytest.raises(StorageError, match="damaged"):
        ArchiveWriter(url, "shop", "abc", signed, Container.fail).open()
    Path(listed[-1].url).write_bytes(b"damaged")
    assert writer(url).open() is None
    assert own.is_intact("1") and not own.is_intact("2")
    Path(listed[-1].url).unlink()
    assert not own.is_intact("1")


def test_a_state_with_rows_reflects_the_moment_it_was_finished(url):
    own = writer(url)
    own.open()
    own.write_state(
        Position(1, 0), "1", True, lambda draft: draft.write(b"rows"), lambda: Position(1, 7)
    )
    (file,) = files(*folders(url))
    with BackupFile(Path(file.url), file.url) as opened:
        assert opened.has_rows and opened.content_bytes == 4
        assert (file.kind, file.position, opened.backup.position) == ("begin", (1, 7), (1, 7))


@pytest.mark.parametrize("minutes", [19, 21])
def test_a_log_may_reach_twenty_minutes_beyond_its_beginning(url, clock, minutes):
    own = begun(url)
    own.append(entries(1, 1), "1")
    own.append(entries(5, 5), "stateless")
    clock.shift = timedelta(minutes=minutes)
    state(own, Position(1, 1))
    listed = by_span(files(*folders(url)))["1"]
    assert len(logs_after(states(listed)[-1], listed)) == (minutes < 20)
    clock.shift += HOUR
    assert own.prune(HOUR) == states(listed)[-1].at - timedelta(minutes=20)
    logs = {("1", "log"), ("stateless", "log")} if minutes < 20 else set()
    assert set(kinds(url)) == {("1", "state"), *logs}


@pytest.mark.parametrize("minutes", [19, 21])
def test_a_span_goes_when_a_later_one_has_the_oldest_moment(url, clock, minutes):
    own = begun(url)
    clock.shift = timedelta(minutes=minutes)
    state(own, Position(1, 9), "2", starts_span=True)
    clock.shift += HOUR
    own.prune(HOUR + timedelta(seconds=30))
    assert len(kinds(url)) == 2
    clock.shift += HOUR
    own.prune(HOUR)
    assert (("1", "begin") in kinds(url)) == (minutes < 20)


def test_the_drafts_of_killed_writers_go_after_a_day(url, clock):
    own = begun(url)
    draft = Path(folders(url)[0].url, ".draft")
    draft.touch()
    for hours in (23, 25):
        clock.shift = hours * HOUR
        own.prune(HOUR)
        assert draft.exists() == (hours < 24)
    assert kinds(url) == [("1", "begin")]


@pytest.mark.parametrize(("voters", "expected"), [("a", "a"), ("bzac", "z"), ("zba", "b")])
def test_the_oldest_voter_besides_the_leader_writes_the_archive(voters, expected):
    arrived = {id: number for number, id in enumerate(["constituent", *voters])}
    government = SimpleNamespace(
        acclimated=list(arrived), parliament=list(voters), leader=voters[0], arrived=arrived
    )
    assert archiving_citizen(government) == expected


def test_an_archive_needs_a_location_where_files_appear_atomically(url):
    check_atomic_writes(url)
    check_atomic_writes("memory://archive")
    with pytest.raises(StorageError, match="must be in an object store"):
        check_atomic_writes(f"local://{url}")


def test_other_content_under_a_valid_description_is_rejected(url):
    begun(url)
    (file,) = files(*folders(url))
    with ZipFile(file.url) as original:
        members = {name: original.read(name) for name in original.namelist()}
    for content in (b"a", b"b", b"c", b"d"):
        with ZipFile(file.url, "w") as forged:
            for name, member in (members | {"state.00000000.zst": zstd.compress(content)}).items():
                forged.writestr(name, member)
        with pytest.raises(StorageError, match="damaged"):
            restored(url)


def test_a_lost_file_does_no_harm_if_a_later_one_has_its_entries(url):
    begun(url).append(entries(1, 2), "1")
    other = writer(url)
    other.open()
    other.append(entries(1, 3), "1")
    _, lost, _ = files(*folders(url))
    Path(lost.url).unlink()
    assert restored(url)[1] == entries(1, 3)


def test_a_span_within_a_longer_one_is_not_listed(url):
    own = begun(url)
    own.append(entries(1, 5), "1")
    for number in (0, 2, 5):
        state(own, Position(1, number), f"at{number}", starts_span=True)
    assert [(span.first.entry, span.last.entry) for span in spans(url)] == [(0, 5)]


def test_an_archive_takes_no_needless_reads_and_writes(url):
    own = begun(url)
    own.append(entries(1, 1), "1", close=True)
    own.append(entries(2, 2), "1")
    with mock.patch.object(archive_writer, "write_bytes", wraps=write_bytes) as write:
        own.append(entries(3, 300), "1")
        own.append([], "1", close=True)
    with mock.patch.object(archive, "read_bytes", wraps=read_bytes) as read:
        assert spans(url)[0].last == (1, 300)
    write.assert_called_once()
    read.assert_called_once_with([write.call_args.args[0]])


def test_the_log_has_a_time_for_each_second_and_for_its_last_entry(url, monkeypatch):
    own = begun(url)
    began = datetime.now(UTC)
    times = [began + timedelta(seconds=each) for each in (0, 0.5, 0.9, 1, 1.5, 5)]
    monkeypatch.setattr(
        archive_writer, "datetime", SimpleNamespace(now=mock.Mock(side_effect=times))
    )
    for entry in entries(1, 6):
        own.append([entry], "1")
    assert [len(restored(url, at)[1]) for at in times] == [1, 1, 3, 3, 5, 6]
