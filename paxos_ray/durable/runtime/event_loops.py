"""The default event loops for `async` methods.

Each turn has its own loop, so a blocking turn does not delay others. See `actor_loops` for the
alternative.

Such a loop uses no file descriptors until it performs I/O.

The standard asyncio loop uses three, so a few hundred methods that only sleep or await calls would
exhaust the usual open-file limit. The methods overridden here are private to asyncio.
"""

import asyncio
import selectors
import threading
import warnings
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final

from paxos_ray.durable.runtime.hooks import LoopThreads
from paxos_ray.durable.unstored.numeric_settings import call_in_own_mode
from paxos_ray.system import real_time

SPARE_LOOPS: Final = 16
"""The maximum number of idle loops kept for later turns."""

CANCEL_TIMEOUT_S: Final = 1.0
"""How long to wait for a leftover task to finish after cancelling it."""

_Loop: Any = asyncio.SelectorEventLoop


def new_loop(is_shared: bool = False) -> asyncio.AbstractEventLoop:
    """Create an event loop for one turn at a time or, if `is_shared`, for many turns and steps."""
    return real_time.unfreeze(_SharedLoop() if is_shared else _TurnLoop())


def use_default_loop_policy() -> None:
    """Restore asyncio's default loop policy in a host or step process.

    Ray workers use uvloop if it is installed, but two uvloop loops cannot start subprocesses
    concurrently.
    """
    # Python 3.14 deprecates policies, but Ray still installs one.
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        asyncio.set_event_loop_policy(None)


class _Selector(selectors.PollSelector):
    """Waits on `woken` until there is a file to watch, then calls `connect` once."""

    def __init__(self, woken: threading.Event, connect: Callable[[], None]) -> None:
        super().__init__()
        self._woken = woken
        self._connect: Callable[[], None] | None = connect

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if self._connect is None:
            return super().select(timeout)
        if self.get_map():
            self._connect()
            self._connect = None
        elif timeout != 0:
            self._woken.wait(timeout)
            self._woken.clear()
        return []


class _TurnLoop(_Loop):  # type: ignore[misc]
    _ssock: Any = None  # the sockets that other threads use to wake the loop
    _csock: Any = None

    def __init__(self) -> None:
        self._woken = threading.Event()
        super().__init__(_Selector(self._woken, super()._make_self_pipe))

    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> Any:
        """Schedule a callback and, unlike asyncio, wake the loop if another thread is calling.

        This happens when another actor's thread releases an `asyncio.Lock` that this actor awaits.
        """
        handle = super().call_soon(callback, *args, context=context)
        if self._thread_id not in (None, threading.get_ident()):
            self._write_to_self()
        return handle

    def _make_self_pipe(self) -> None:
        """Do nothing: the selector creates the pipe when it is needed."""

    def _close_self_pipe(self) -> None:
        if self._ssock is not None:
            super()._close_self_pipe()

    def _write_to_self(self) -> None:
        self._woken.set()
        super()._write_to_self()


class _SharedLoop(_TurnLoop):
    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> Any:
        """Schedule a callback, such as a task's next step, in its owner's gradient mode.

        It is wrapped even if torch is not imported yet, because the callback may import it.
        """
        return super().call_soon(call_in_own_mode, callback, *args, context=context)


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
