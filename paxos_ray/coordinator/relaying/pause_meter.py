"""Measures how long writes wait for a failover."""

import asyncio
from collections.abc import Callable
from math import inf

from paxos_ray.coordinator.relaying.leader_queue import LeaderQueue


class PauseMeter:
    """Measures the longest wait of any write in `queue` between `begin` and `end`.

    `report` receives the wait in seconds, or None if no write waited. A write and its retries count
    as one.
    """

    def __init__(self, queue: LeaderQueue, report: Callable[[float | None], None]) -> None:
        self._queue = queue
        self._report = report
        self._clock = asyncio.get_running_loop().time
        self._ended_at = inf
        self._waiting_since = inf  # when the oldest write to fail since the last response arrived
        self._longest_s: float | None = None

    def begin(self) -> None:
        """Note that writes cannot be answered now."""
        self._queue.on_write_ended = self._on_write_ended
        self._ended_at = inf

    def end(self) -> None:
        """Note that writes can be answered again.

        The result is reported after the next response, or by `sweep`.
        """
        self._ended_at = min(self._ended_at, self._clock())

    def sweep(self) -> None:
        """Report a pause that has ended, if no write is left to wait for."""
        is_measuring = self._queue.on_write_ended is not None
        if is_measuring and self._ended_at < inf and not self._queue.has_writes:
            self._note_wait(self._ended_at)
            self._finish()

    def _on_write_ended(self, asked_at: float, is_answered: bool) -> None:
        self._waiting_since = min(self._waiting_since, asked_at)
        if is_answered:
            self._note_wait(self._clock())
            if self._ended_at < inf:
                self._finish()

    def _note_wait(self, until: float) -> None:
        if self._waiting_since <= self._ended_at:
            self._longest_s = max(self._longest_s or 0.0, until - self._waiting_since)
        self._waiting_since = inf

    def _finish(self) -> None:
        self._queue.on_write_ended = None
        # Defer the report so that client responses go out first.
        asyncio.get_running_loop().call_soon(self._report, self._longest_s)
        self._longest_s = None
