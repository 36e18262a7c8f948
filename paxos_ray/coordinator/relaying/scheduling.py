"""Schedules each citizen's next turn and lets tasks wait for changes."""

import asyncio
import contextlib
from collections.abc import Callable, Iterable

from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.retry import within


class TurnScheduler:
    """Calls `turn` for each member at its scheduled time.

    A member has at most one scheduled turn.
    """

    def __init__(self, turn: Callable[[Member], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._turn = turn
        self.closed = False
        """Whether the scheduler has stopped scheduling turns."""

    def schedule(self, member: Member, delay_s: float, sooner: bool = False) -> None:
        """Schedule the member's next turn in `delay_s` seconds, replacing any scheduled one.

        If `sooner` is true, an earlier turn is kept.
        """
        due = self._loop.time() + delay_s
        member.turn_started = False
        if sooner and member.due is not None and member.due <= due:
            return
        if self.closed or not member.able:
            self.cancel(member)
        elif member.due is not None and member.due <= due:
            member.due = due  # every write postpones a turn, and a new timer is expensive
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
        """Cancel these members' scheduled turns and stop scheduling new ones."""
        self.closed = True
        for member in members:
            self.cancel(member)

    def since(self, time: float) -> float:
        """Return the seconds elapsed since `time` on the event loop's clock."""
        return self._loop.time() - time

    def _due(self, member: Member, set_for: float) -> None:
        if member.due is not None and member.due > set_for:
            member.timer = self._loop.call_at(member.due, self._due, member, member.due)
            return
        member.due = member.timer = None
        if member.able:
            self._turn(member)


class ChangeCounter:
    """Counts changes and lets tasks wait for the next one."""

    def __init__(self) -> None:
        self.count = 0
        """The number of changes so far."""
        self._next: asyncio.Event | None = None  # set by the next change, if a task is waiting

    def notify(self) -> None:
        """Count a change and wake all waiting tasks."""
        self.count += 1
        if self._next is not None:
            self._next.set()
            self._next = None

    async def wait(self, seen: int, limit_s: float) -> int:
        """Wait up to `limit_s` seconds for the change count to exceed `seen`, and return it."""
        if self.count == seen:
            if self._next is None:
                self._next = asyncio.Event()
            with contextlib.suppress(TimeoutError):
                await within(self._next.wait(), limit_s)
        return self.count
