"""A citizen that consists only of a log and a real archiver."""

import threading
from collections.abc import Callable
from datetime import timedelta
from typing import Any

from paxos_ray import Position
from paxos_ray.citizen.archiver import Archiver
from paxos_ray.citizen.value_archiver import ValueArchiver
from paxos_ray.core import Entry
from paxos_ray.machines.level import LEVEL
from paxos_ray.serving.applied_log import AppliedLog
from paxos_ray.serving.event_feed import EventFeed
from paxos_ray.serving.log_tail import LogTail
from paxos_ray.storage.archives.search import find_restore_point
from tests.storage.archives import check, read_log_after, writer


class State:
    """Stands for a replica."""

    applied, level = Position(1, 0), LEVEL
    is_in_file = False

    def snapshot(self) -> Any:
        return tuple(self.applied)


class Citizen:
    """Applies entries when a test says so."""

    def __init__(self, url: str, tail: int = 1 << 24, duty: bool = True) -> None:
        self.state: Any = State()
        self.log = AppliedLog(self.state, LogTail(tail), EventFeed(1 << 20), lambda: None)
        self.log.tail.restart(self.state.applied)
        self.duty, self.lock = duty, threading.RLock()
        self.writer = writer(url)
        duties: tuple[Callable[[], Any], ...] = (lambda: self.log, lambda: self.duty)
        values = ValueArchiver(url, tuple, lambda *_: None)
        self.archiver = Archiver(self.writer, timedelta(days=7), self.lock, *duties, values)

    def write(self, count: int, body: bytes = b"x" * 100) -> None:
        with self.lock:
            for _ in range(count):
                before = self.state.applied
                position = Position(1, before.entry + 1)
                self.log.tail.append(Entry(position, before, 1, body))
                self.state.applied = position

    def report(self) -> dict[str, Any]:
        with self.lock:
            return self.archiver.report()

    def is_even(self) -> bool:
        report = self.report()
        return bool(report["archived"] == self.state.applied and report["archive_lag_s"] == 0)


def restored(url: str) -> Position:
    """How far the archive really reaches."""
    moment = find_restore_point(url, None)
    entries, _ = read_log_after(moment, check)
    return entries[-1].position if entries else moment.state.position
