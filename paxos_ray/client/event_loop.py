"""The event loops of this package, each in a thread of its own.

All clients of a process share one loop. It owns their state: other threads only queue work, and
wake it. So no lock is needed, and neither Ctrl-C nor a finalizer can interrupt half a change.
"""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import logging
import os
import threading
from collections.abc import Callable
from typing import Any, TypeVar

from paxos_ray import real_time
from paxos_ray.retry import Deadline

T = TypeVar("T")

log = logging.getLogger("paxos_ray")

_shared_lock = threading.RLock()  # a finalizer may need the loop at any moment
_shared: list[asyncio.AbstractEventLoop] = []
_running: list[tuple[asyncio.AbstractEventLoop, threading.Thread]] = []
_ending = False  # whether the program ends

EXIT_TIMEOUT_S = 0.5
"""How long the end of a program waits for a loop that is busy, in seconds."""


def start_loop(name: str) -> asyncio.AbstractEventLoop:
    """A new event loop, which runs in a thread of this name until the program ends."""
    loop: asyncio.AbstractEventLoop
    try:  # as Ray does for its actors
        import uvloop
    except ImportError:
        loop = real_time.unfreeze(asyncio.new_event_loop())
    else:
        loop = uvloop.new_event_loop()
    thread = threading.Thread(target=_run, args=(loop,), name=name, daemon=True)
    _running.append((loop, thread))
    thread.start()
    return loop


def _run(loop: asyncio.AbstractEventLoop) -> None:
    while not (loop.is_closed() or _ending):
        try:
            loop.run_forever()
        except BaseException:  # for example a SystemExit, raised by an answer that is unpickled
            log.exception("an event loop continues after an error")


def shared_loop() -> asyncio.AbstractEventLoop:
    """The event loop of this process's clients."""
    with _shared_lock:
        if not _shared:
            _shared.append(start_loop("paxos_ray clients"))
        return _shared[0]


def set_outcome(future: asyncio.Future[T], result: Any, error: BaseException | None) -> None:
    """Give a future its result, or else its error, unless it was cancelled."""
    if future.done():
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)


async def in_thread(work: Callable[..., T], *arguments: Any) -> T:
    """Call `work`, which may take long, in a thread, and return its result. Unlike those of
    `asyncio.to_thread`, the thread does not keep the program from ending."""
    loop = asyncio.get_running_loop()
    future: asyncio.Future[T] = loop.create_future()

    def run(future: asyncio.Future[T]) -> None:
        try:
            outcome = work(*arguments), None
        except BaseException as error:  # noqa: BLE001 - it is raised where the result is awaited
            outcome = None, error  # type: ignore[assignment]
        with contextlib.suppress(RuntimeError):  # the loop may be closed by now
            loop.call_soon_threadsafe(set_outcome, future, *outcome)
        del outcome, future  # the traceback of an error leads to this frame, which would be a cycle

    try:
        threading.Thread(target=run, args=[future], name="paxos_ray request", daemon=True).start()
    except RuntimeError:
        # Python 3.12 starts no thread at the program's end, which the clients then just wait for.
        if threading.main_thread().is_alive() or loop not in _shared:
            raise
    try:
        return await future
    finally:
        del future  # likewise


class Waker:
    """Schedules `work` in the event loop, unless it is scheduled already. Can be called from any
    thread, at any moment."""

    def __init__(self, loop: asyncio.AbstractEventLoop, work: Callable[[], None]) -> None:
        self._loop = loop
        self._work = work
        self._scheduled = False

    def __call__(self) -> None:
        """Schedule the work."""
        if not self._scheduled:
            try:
                self._scheduled = True
                self._loop.call_soon_threadsafe(self._run)
            except BaseException:  # Ctrl-C: the next call must try again
                self._scheduled = False
                raise

    def from_loop(self) -> None:
        """Schedule the work from a callback of the loop itself, which saves two system calls."""
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._run)

    def _run(self) -> None:
        self._scheduled = False  # before the work, so that nothing is missed that comes meanwhile
        self._work()


def _forget_loops() -> None:
    """A forked child has no threads that run the loops."""
    global _shared_lock
    _shared_lock = threading.RLock()
    _shared.clear()
    _running.clear()


def _end_loops() -> None:
    """End the threads before the interpreter: a timer of uvloop would crash the process then."""
    global _ending
    _ending = True
    deadline = Deadline(EXIT_TIMEOUT_S)
    for loop, _ in _running:
        with contextlib.suppress(RuntimeError):  # it is closed
            loop.call_soon_threadsafe(loop.stop)
    for _, thread in _running:
        thread.join(deadline.left_s())


os.register_at_fork(after_in_child=_forget_loops)
atexit.register(_end_loops)
