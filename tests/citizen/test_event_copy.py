"""A stored citizen's copy of the events survives its process, and its file can do no harm."""

import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from paxos_ray import IslandEvent
from paxos_ray.citizen.event_copy import EventCopy
from paxos_ray.storage.event_file import MAX_LINES, EventFile
from paxos_ray.storage.file import delete_files
from paxos_ray.wire.events import MAX_EVENTS, START, from_rows, to_rows

FIRST = IslandEvent(1.5, "died", "warning", "Line\nbreak, é and \udc80.", "a", "node", id="first")
SECOND = IslandEvent(2.5, "pause", "info", "Writes paused.", pause_s=0.25, id="second")


@pytest.fixture
def citizen(tmp_path: Path) -> Path:
    (path := tmp_path / "a-1.citizen").touch()
    return path


def after_restart(citizen: Path, *new: IslandEvent) -> tuple[IslandEvent, ...]:
    """The events that a new process has, before it gets the `new` ones."""
    return from_rows(EventCopy(citizen).exchange(to_rows(new), START)[0])


def test_events_survive_and_are_deleted_with_the_citizens_file(citizen: Path) -> None:
    assert after_restart(citizen, FIRST) == ()
    assert after_restart(citizen, SECOND, FIRST) == (FIRST,)
    assert after_restart(citizen) == (FIRST, SECOND)
    assert EventFile(citizen).path.stat().st_mode & 0o077 == 0
    delete_files(citizen)
    after_restart(citizen, FIRST)
    assert list(citizen.parent.iterdir()) == []


def test_the_file_stays_bounded(citizen: Path) -> None:
    events = [replace(FIRST, time=float(n), id=str(n)) for n in range(1_600)]
    for begin in range(0, len(events), 200):
        after_restart(citizen, *events[begin : begin + 200])
    assert EventFile(citizen).path.read_bytes().count(b"\n") <= MAX_LINES
    assert after_restart(citizen) == tuple(events[-MAX_EVENTS:])


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (b'"second",', b'"sec\n'),
        (b"2.5", b"NaN"),
        (b"2.5", b"1e300"),
        (b"2.5", b'"2.5"'),
        (b'"info"', b'"odd"'),
        (b'{"time": 2.5', b"[" * 100_000),
        (b"Writes", b"\xff\0"),
    ],
    ids=range(7),
)
def test_a_damaged_line_costs_only_its_event(citizen: Path, old: bytes, new: bytes) -> None:
    after_restart(citizen, FIRST, SECOND)
    path = EventFile(citizen).path
    path.write_bytes(path.read_bytes().replace(old, new))
    assert after_restart(citizen, SECOND) == (FIRST,)
    assert after_restart(citizen) == (FIRST, SECOND)


@pytest.mark.parametrize("make", [os.mkdir, os.mkfifo])
def test_events_are_kept_in_memory_if_the_file_cannot_be_used(
    citizen: Path, make: Callable[[Path], None], caplog: pytest.LogCaptureFixture
) -> None:
    make(EventFile(citizen).path)
    copy = EventCopy(citizen)
    for event in (FIRST, SECOND):
        copy.exchange(to_rows([event]), None)
    assert copy.known.events == [FIRST, SECOND]
    assert caplog.text.count("events cannot be stored") == 1
