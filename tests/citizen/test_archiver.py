"""The citizen on duty archives everything, whatever fails meanwhile."""

import threading
import time
import weakref
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from paxos_ray import StorageError
from paxos_ray.citizen import archiver
from paxos_ray.storage.archives.layout import spans
from tests.citizen.archiving import Citizen, restored
from tests.support.clocks import time_with
from tests.support.garbage import without_gc
from tests.support.soon import SOON_S, attempts, until

SHORT = 20_000
"""A citizen with so short a tail has a gap after a thousand entries."""


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archiver, "INTERVAL_S", 0.01)
    monkeypatch.setattr(archiver, "GAP_GRACE_S", 0.0)
    monkeypatch.setattr(archiver, "_MAX_RETRY_DELAY_S", 0.05)


@pytest.fixture
def running(tmp_path: Path) -> Iterator[Citizen]:
    archiving = Citizen(str(tmp_path), SHORT)
    archiving.archiver.start()
    archiving.write(5)
    until(archiving.is_even)
    yield archiving
    archiving.duty = False  # its thread cannot be ended


def test_after_a_gap_the_state_is_written_until_that_succeeds(
    running: Citizen, tmp_path: Path
) -> None:
    write_state, tried = running.writer.write_state, []
    has_room = threading.Event()

    def fails(*arguments: Any) -> None:
        tried.append(arguments)
        if len(tried) < 4:
            raise StorageError(tmp_path, "no room")
        has_room.wait(SOON_S)
        write_state(*arguments)

    running.writer.write_state = fails  # type: ignore[method-assign]
    running.write(1000)
    until(lambda: running.report()["archive_problem"])
    assert restored(str(tmp_path)) == (1, 5)
    for _ in attempts():
        assert running.report()["archive_lag_s"] > 0
        running.write(1)
        if len(tried) == 4:
            break
    has_room.set()
    until(running.is_even)
    assert restored(str(tmp_path)) == running.state.applied
    assert running.report()["archive_problem"] is None
    assert (len(spans(str(tmp_path))), len(tried)) == (2, 4)


def test_the_snapshot_of_a_failed_state_is_freed_without_the_garbage_collector(
    running: Citizen, tmp_path: Path
) -> None:
    fills: list[weakref.ref[Any]] = []

    def fails(*arguments: Any) -> None:
        fills.append(weakref.ref(arguments[-1]))
        raise StorageError(tmp_path, "no room")

    running.writer.write_state = fails  # type: ignore[method-assign]
    with without_gc():
        running.write(1000)
        until(lambda: fills and fills[0]() is None)


def test_the_leader_finishes_while_a_state_upload_is_in_progress(
    running: Citizen, tmp_path: Path
) -> None:
    begun, go_on = threading.Event(), threading.Event()

    def write_state(*_: Any) -> None:
        begun.set()
        go_on.wait(SOON_S)

    running.writer.write_state = write_state  # type: ignore[method-assign]
    leader = Citizen(str(tmp_path), duty=False)
    leader.write(5)
    for citizen in (running, leader):
        citizen.write(1000)
    assert begun.wait(SOON_S)
    assert leader.archiver.finish() == leader.state.applied == restored(str(tmp_path))
    go_on.set()


def test_files_that_cannot_be_deleted_do_not_stop_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    booted_at = time.monotonic()  # this clock begins when the machine starts
    monkeypatch.setattr(archiver, "time", time_with(monotonic=lambda: time.monotonic() - booted_at))
    archiving = Citizen(str(tmp_path))

    def prune(_: timedelta) -> None:
        raise StorageError(tmp_path, "deleting is forbidden")

    archiving.writer.prune = prune  # type: ignore[method-assign]
    archiving.archiver.start()
    archiving.write(5)
    until(archiving.is_even)
    assert "forbidden" in until(lambda: archiving.report()["archive_problem"])
    archiving.write(5)
    assert archiving.archiver.finish() == (1, 10) == restored(str(tmp_path))
    archiving.duty = False


@pytest.mark.parametrize("amid_a_step", [False, True])
def test_a_returning_citizen_does_not_start_over(
    running: Citizen, tmp_path: Path, amid_a_step: bool
) -> None:
    """It was paused, and has the state by a snapshot now. Another one is on duty."""
    other = Citizen(str(tmp_path), duty=False)
    other.write(1005)

    def is_on_duty() -> bool:
        if not running.duty:
            return False
        other.archiver.finish()
        running.state.applied, running.duty = other.state.applied, False
        running.log.tail.restart(running.state.applied)
        return amid_a_step

    states: list[Any] = []
    running.state.snapshot = lambda: states.append(running.state.applied)
    running.archiver._is_on_duty = is_on_duty
    until(lambda: running.archiver._top is None)  # it has gone off duty
    assert not states
    (span,) = spans(str(tmp_path))
    assert span.last == other.state.applied
