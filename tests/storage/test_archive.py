"""The archive of an island can be restored as of any moment."""

import os
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from paxos_ray import Position, StorageError
from paxos_ray.storage.archives import layout as archive
from paxos_ray.storage.archives import writer as archive_writer
from paxos_ray.storage.archives.layout import spans
from paxos_ray.storage.archives.search import find_restore_point
from paxos_ray.storage.archives.writer import ArchiveWriter
from tests.storage.archives import Clock, begun, entries, restored, state, writer


def test_any_moment_can_be_brought_back(tmp_path: Path) -> None:
    url = str(tmp_path / "archive")
    own = begun(url)
    times = []
    for n in range(0, 30, 10):
        own.append(entries(n + 1, n + 10), "1")
        times.append(datetime.now(UTC))
        time.sleep(0.002)
        if n == 10:
            state(own, Position(1, 20))
    assert restored(url) == (b"state at 1/20", entries(21, 30))
    assert restored(url, Position(1, 7)) == (b"state at 1/0", entries(1, 7))
    assert restored(url, Position(1, 25)) == (b"state at 1/20", entries(21, 25))
    assert restored(url, times[0]) == (b"state at 1/0", entries(1, 10))
    assert restored(url, times[2]) == (b"state at 1/20", entries(21, 30))
    with pytest.raises(StorageError, match="ends at position 1/30, before 2/0"):
        restored(url, Position(2, 0))
    with pytest.raises(StorageError, match=r"begins later: 2.* at position 1/0"):
        restored(url, times[0] - timedelta(days=1))
    (span,) = spans(url)
    assert (span.island, span.republic) == ("shöp / 1", "abc")
    assert (span.first, span.last) == ((1, 0), (1, 30))
    assert span.since < times[0] and times[1] < span.until <= times[2]


def test_another_citizen_resumes_where_the_archive_ends(tmp_path: Path) -> None:
    """The first one may still be writing: then both have the same entries."""
    url = str(tmp_path)
    first, second = begun(url), writer(url)
    first.append(entries(1, 10), "1")
    found = second.open()
    assert found is not None and (found.top, found.span) == ((1, 10), "1")
    second.append(entries(11, 20), "1")
    first.append(entries(11, 15), "1")
    assert restored(url)[1] == entries(1, 20)
    first.append(entries(16, 25), "1")
    assert restored(url)[1] == entries(1, 25)
    assert len(spans(url)) == 1


def test_the_archive_reaches_as_far_as_any_writer(tmp_path: Path) -> None:
    """One writer that exited early may have started the last file."""
    url = str(tmp_path)
    first, second = begun(url), writer(url)
    assert second.open() is not None
    first.append(entries(1, 2), "1")
    time.sleep(0.002)
    second.append(entries(1, 1), "1")
    first.append(entries(3, 10), "1")
    found = writer(url).open()
    assert found is not None and found.top == (1, 10)
    assert [span.last for span in spans(url)] == [(1, 10)]
    assert restored(url)[1] == entries(1, 10)


def test_full_and_old_files_get_no_more_entries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = str(tmp_path)
    monkeypatch.setattr(archive_writer, "MAX_LOG_BYTES", 1000)
    own = begun(url)
    own.append(entries(1, 100), "1")
    (folder,) = archive.folders(url)
    full = len(archive.files(folder))
    assert full > 5
    monkeypatch.setattr(archive_writer, "MAX_LOG_AGE", timedelta())
    own.append(entries(101, 101), "1")
    own.append(entries(102, 102), "1")
    assert full + 1 <= len(archive.files(folder)) <= full + 2
    assert restored(url)[1] == entries(1, 102)


def test_a_gap_is_shown_and_not_bridged(tmp_path: Path) -> None:
    url = str(tmp_path)
    own = begun(url)
    own.append(entries(1, 10), "1")
    before = datetime.now(UTC)
    time.sleep(0.002)
    own.append(entries(51, 60), "2")  # while its first state is still under way
    found = writer(url).open()
    assert found is not None and (found.top, found.span) == ((1, 10), "1")
    assert [span.last for span in spans(url)] == [(1, 10)]
    state(own, Position(1, 50), "2", starts_span=True)
    found = writer(url).open()
    assert found is not None and (found.top, found.span) == ((1, 60), "2")
    kept = [(span.first, span.last) for span in spans(url)]
    assert kept == [((1, 0), (1, 10)), ((1, 50), (1, 60))]
    assert restored(url) == (b"state at 1/50", entries(51, 60))
    assert restored(url, before) == (b"state at 1/0", entries(1, 10))
    with pytest.raises(StorageError, match="ends at position 1/10, before 1/30"):
        restored(url, Position(1, 30))


def test_a_time_in_a_gap_is_rejected(tmp_path: Path, clock: type[Clock]) -> None:
    url = str(tmp_path)
    own = begun(url)
    own.append(entries(1, 10), "1")
    before = datetime.now(UTC)
    clock.shift = timedelta(minutes=1)
    state(own, Position(1, 50), "2", starts_span=True)
    own.append(entries(51, 60), "2")
    assert restored(url, before) == (b"state at 1/0", entries(1, 10))
    with pytest.raises(StorageError, match=r"a gap from .* the last position before it is 1/10"):
        restored(url, before + timedelta(seconds=30))
    assert restored(url, before + timedelta(minutes=2)) == (b"state at 1/50", entries(51, 60))


def test_nothing_is_missing_after_a_quiet_night(tmp_path: Path, clock: type[Clock]) -> None:
    """A file gets entries for a limited time, so it is known which are needed after a state."""
    url = str(tmp_path)
    own = begun(url)
    own.append(entries(1, 10), "1")
    clock.shift = timedelta(hours=8)
    state(own, Position(1, 10))
    clock.shift = timedelta(hours=14)
    own.append(entries(11, 12), "1")
    own.append(entries(13, 500), "1")
    assert restored(url) == (b"state at 1/10", entries(11, 500))
    clock.shift = timedelta(hours=15)
    own.prune(timedelta(hours=3))
    assert restored(url) == (b"state at 1/10", entries(11, 500))


def test_a_citizen_that_writes_late_hides_nothing(tmp_path: Path, clock: type[Clock]) -> None:
    url = str(tmp_path)
    first, second = begun(url), writer(url)
    first.append(entries(1, 10), "1")
    clock.shift = timedelta(minutes=1)
    second.open()
    second.append(entries(11, 900), "1")
    at = datetime.now(UTC) + timedelta(minutes=3)
    assert restored(url, at)[1] == entries(1, 900)
    clock.shift = timedelta(minutes=6)
    first.append(entries(11, 12), "1")
    assert restored(url, at)[1] == entries(1, 900)


def test_of_two_ways_the_longer_one_is_taken(tmp_path: Path) -> None:
    """Another citizen has started over, although the log has no gap."""
    url = str(tmp_path)
    own, other = begun(url), writer(url)
    own.append(entries(1, 10), "1")
    other.open()
    state(other, Position(1, 10), "2", starts_span=True)
    own.append(entries(11, 20), "1")
    assert restored(url) == (b"state at 1/0", entries(1, 20))
    assert [(span.first, span.last) for span in spans(url)] == [((1, 0), (1, 20))]


def test_a_later_island_takes_over(tmp_path: Path) -> None:
    url = str(tmp_path)
    own, later = begun(url), writer(url, "def+1-2")
    assert later.open() is None
    own.check_not_superseded()
    later.write_state(Position(1_000_000, 0), "1", True, lambda draft: draft.write(b"later"))
    for refused in (own.check_not_superseded, own.open):
        with pytest.raises(StorageError, match=r"a later island writes there: .* id def\+1-2"):
            refused()
    later.append(entries(1, 5, government=1_000_000), "1")
    assert restored(url) == (b"later", entries(1, 5, government=1_000_000))
    assert restored(url, Position(1, 0)) == (b"state at 1/0", [])
    assert [span.republic for span in spans(url)] == ["abc", "def+1-2"]
    assert find_restore_point(url, None).number == 1_000_000


def test_old_moments_are_deleted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    url = str(tmp_path)
    monkeypatch.setattr(archive_writer, "MAX_LOG_AGE", timedelta(milliseconds=1))
    own = begun(url)
    for n in range(0, 40, 10):
        own.append(entries(n + 1, n + 10), "1")
        time.sleep(0.005)
        state(own, Position(1, n + 10))
    own.prune(timedelta(days=1))
    assert spans(url)[0].first == (1, 0)
    own.prune(timedelta())
    assert spans(url)[0].first == (1, 40)
    own.append(entries(41, 50), "1")
    assert restored(url) == (b"state at 1/40", entries(41, 50))
    later = writer(url, "later")
    later.open()
    state(later, Position(2, 0), starts_span=True)
    later.prune(timedelta())
    assert [span.republic for span in spans(url)] == ["later"]
    assert len(os.listdir(url)) == 1


def test_a_file_that_was_changed_is_not_used(tmp_path: Path) -> None:
    url = str(tmp_path)
    own = begun(url)
    own.append(entries(1, 10), "1")
    path = next(tmp_path.rglob("*.log"))
    content = bytearray(path.read_bytes())
    content[60] ^= 1
    path.write_bytes(content)
    with pytest.raises(StorageError, match="the log of an archive is damaged"):
        restored(url)
    with pytest.raises(StorageError, match="there is no archive"):
        restored(str(tmp_path / "other"))
    assert spans(str(tmp_path / "other")) == []


@pytest.mark.slow
def test_an_archive_can_be_at_an_s3_server(bucket: str) -> None:
    url = f"{bucket}/shop"
    own = begun(url)
    own.append(entries(1, 10), "1")
    own.append(entries(11, 20), "1")
    state(own, Position(1, 20))
    own.append(entries(21, 30), "1")
    assert restored(url, Position(1, 15)) == (b"state at 1/0", entries(1, 15))
    assert writer(url).open() is not None
    (span,) = spans(url)
    assert (span.first, span.last) == ((1, 0), (1, 30))
    own.prune(timedelta())
    assert spans(url)[0].first == (1, 20)
    assert restored(url) == (b"state at 1/20", entries(21, 30))
    with pytest.raises(StorageError, match="s3://nowhere"):
        begun("s3://nowhere/shop")


def six_files(url: str) -> tuple[ArchiveWriter, list[Path]]:
    own = begun(url)
    for n in range(0, 60, 10):
        own.open()
        own.append(entries(n + 1, n + 10), "1")
    return own, sorted(Path(url).rglob("*.log"))


def cut(path: Path) -> None:
    os.truncate(path, path.stat().st_size // 2)


@pytest.mark.parametrize("harm", [Path.unlink, cut])
@pytest.mark.parametrize(("number", "last"), [(0, 0), (1, 10), (5, 50)])
def test_a_lost_file_of_the_log_is_an_error(tmp_path: Path, harm, number: int, last: int) -> None:
    url = str(tmp_path)
    own, logs = six_files(url)
    harm(logs[number])
    for at in (None, datetime.now(UTC), Position(1, 55)):
        with pytest.raises(StorageError, match=rf"can be reached is 1/{last}\b") as error:
            restored(url, at)
        assert logs[number].name in str(error.value)
    assert restored(url, Position(1, last))[1] == entries(1, last)
    if harm is Path.unlink:
        assert [(span.first, span.last) for span in spans(url)] == [((1, 0), (1, last))]
        assert own.open() is None, "the island has to write its state again"


def test_a_gap_is_found_in_an_archive_of_an_earlier_release(tmp_path: Path) -> None:
    url = str(tmp_path)
    own, logs = six_files(url)
    for path in [logs[1], *(set(logs[0].parent.iterdir()) - {*logs, *tmp_path.rglob("*.begin")})]:
        path.unlink()
    with pytest.raises(StorageError, match="can be reached is 1/10"):
        restored(url)
    state(own, Position(1, 45))
    assert restored(url) == (b"state at 1/45", entries(46, 60))
    kept = [(span.first, span.last) for span in spans(url)]
    assert kept == [((1, 0), (1, 10)), ((1, 45), (1, 60))]


@pytest.mark.parametrize("republic", ["abc", "later"])
def test_a_log_without_its_state_is_not_passed_over(tmp_path: Path, republic: str) -> None:
    url = str(tmp_path)
    begun(url).append(entries(1, 10), "1")
    later = writer(url, republic)
    later.open()
    later.append(entries(51, 60), "2")
    with pytest.raises(StorageError, match="can be reached is 1/10"):
        restored(url)
    assert restored(url, Position(1, 10))[1] == entries(1, 10)


def test_two_histories_in_one_span_are_rejected(tmp_path: Path) -> None:
    """Release 0.3.0 continued a span after the island had gone back to earlier files."""
    url = str(tmp_path)
    own = begun(url)
    own.append([*entries(1, 10), entries(11, 11)[0]._replace(stamp=5)], "1")
    with pytest.raises(StorageError, match=r"another history.*at='1/10'"):
        restored(url)
