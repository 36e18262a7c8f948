"""Schedules the next turn of each citizen, runs background tasks, and notifies of changes."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, TypeVar

from paxos_ray.coordinator.relaying.members import Member

T = TypeVar("T")

log = logging.getLogger("paxos_ray")


class Schedule:
    """Calls `turn` for each member at its scheduled time. A member has at most one scheduled
    turn."""

    def __init__(self, turn: Callable[[Member], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._turn = turn
        self._tasks: set[asyncio.Task[Any]] = set()
        self.closed = False
        """Whether no further turns are scheduled."""

    def schedule(self, member: Member, delay_s: float, sooner: bool = False) -> None:
        """Schedule the member's next turn in `delay_s` seconds, in place of the present one. With
        `sooner`, an earlier turn stays."""
        due = self._loop.time() + delay_s
        member.served = False
        if sooner and member.due is not None and member.due <= due:
            return
        if self.closed or not member.able:
            self.cancel(member)
        elif member.due is not None and member.due <= due:
            member.due = due  # each write postpones a turn, and a new timer would take long
        else:
            self.cancel(member)
            member.due = due
            member.timer = self._loop.call_at(due, self._due, member, due)

    def cancel(self, member: Member) -> None:
        """Cancel the member's scheduled turn."""
        if member.timer is not None:
            member.timer.cancel()
        member.due = member.timer = None

    def close(self, members: Iterable[Member]) -> None:
        """Cancel the scheduled turns of these members, and schedule no more."""
        self.closed = True
        for member in members:
            self.cancel(member)

    def spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run `work` in the background. Its errors are logged."""
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._done)
        return task

    def since(self, time: float) -> float:
        """How many seconds ago `time` was, by the event loop's clock."""
        return self._loop.time() - time

    def _due(self, member: Member, set_for: float) -> None:
        if member.due is not None and member.due > set_for:
            member.timer = self._loop.call_at(member.due, self._due, member, member.due)
            return
        member.due = member.timer = None
        if member.able:
            self._turn(member)

    def _done(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and task.exception() is not None:
            log.error("a background task of the relay failed", exc_info=task.exception())


class ChangeCounter:
    """Counts changes, and lets tasks wait for the next one. `rung` is the number of changes so
    far."""

    def __init__(self) -> None:
        self.rung = 0
        self._next: asyncio.Event | None = None  # set by the next change, if anybody waits for it

    def ring(self) -> None:
        """Count a change, and wake all tasks that wait."""
        self.rung += 1
        if self._next is not None:
            self._next.set()
            self._next = None

    async def heard(self, rung: int, limit_s: float) -> int:
        """Wait until there have been more than `rung` changes, at most `limit_s` seconds.

        Returns the number of changes by then."""
        if self.rung == rung:
            if self._next is None:
                self._next = asyncio.Event()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._next.wait(), limit_s)
        return self.rung
