"""The default event loops for `async` methods.

Each turn has its own loop, so a blocking turn does not delay others. See `process_loop` for the
alternative.
"""

import asyncio
import threading
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

from paxos_ray.durable.runtime.django_connections import LoopThreads
from paxos_ray.durable.runtime.event_loops.turn_loop import new_loop

SPARE_LOOPS: Final = 16
"""The maximum number of idle loops kept for later turns."""

CANCEL_TIMEOUT_S: Final = 1.0
"""How long to wait for a leftover task to finish after cancelling it."""


class Loops:
    """A thread-safe pool of event loops."""

    def __init__(self) -> None:
        self._spare: list[asyncio.AbstractEventLoop] = []
        self.closed = False

    def take(self) -> asyncio.AbstractEventLoop:
        """Return a loop that has no tasks."""
        try:
            return self._spare.pop()
        except IndexError:
            loop = new_loop()
            loop.set_default_executor(LoopThreads(thread_name_prefix="asyncio"))
            return loop

    def release(self, loop: asyncio.AbstractEventLoop) -> None:
        """Cancel a turn's leftover tasks and return its loop to the pool."""
        have_all_ended = _cancel_tasks(loop)
        if have_all_ended and len(self._spare) < SPARE_LOOPS:
            self._spare.append(loop)
        else:
            loop.close()
        if self.closed:  # checked last, since another thread may have called `close` meanwhile
            self.close()

    def close(self) -> None:
        """Close the idle loops, and any that are released later."""
        self.closed = True
        with suppress(IndexError):
            while True:
                self._spare.pop().close()


def has_tasks(loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether a loop has tasks that are neither done nor cancelled."""
    return any(not task.cancelling() for task in asyncio.all_tasks(loop))


def tasks_with(tasks: Iterable[asyncio.Task[Any]], actor: object) -> list[asyncio.Task[Any]]:
    """Return the uncancelled tasks whose coroutines hold `actor` in a local variable."""

    def has_actor(task: asyncio.Task[Any]) -> bool:
        frames = task.get_stack(limit=1)
        return any(value is actor for frame in frames for value in frame.f_locals.values())

    return [task for task in tasks if not task.cancelling() and has_actor(task)]


def discard(loop: asyncio.AbstractEventLoop) -> None:
    """Cancel a loop's tasks and close it. Safe in any thread: never waits for user code."""
    tasks = asyncio.all_tasks(loop)

    def end() -> None:
        _cancel_tasks(loop)
        tasks.clear()  # until now, this set kept them from being garbage collected
        loop.close()

    if tasks:
        with suppress(RuntimeError):  # threads cannot start during interpreter shutdown
            threading.Thread(target=end, name="paxos_ray loop", daemon=True).start()
            return
    loop.close()


def _cancel_tasks(loop: asyncio.AbstractEventLoop) -> bool:
    """Cancel a loop's tasks and return whether they all finished."""
    tasks = asyncio.all_tasks(loop)
    if not tasks:
        return True
    for task in tasks:
        task.cancel()
    try:
        loop.run_until_complete(asyncio.wait(tasks, timeout=CANCEL_TIMEOUT_S))
    except BaseException:  # noqa: BLE001 - a task's SystemExit would kill the thread
        for task in tasks:
            if task.done() and not task.cancelled():
                task.exception()  # keep asyncio from logging an exit that the turn reported
        return False
    return not asyncio.all_tasks(loop)
