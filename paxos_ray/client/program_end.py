"""Keeps daemon threads quiet while the program exits.

At exit, the clients end their sessions and close, which fails every pending call. The threads that
made those calls are about to be killed, and should neither print the error nor catch it and call
again. They do not receive results either, because a result could reveal that the session's locks
and requests are gone. The threads are terminated rather than blocked, because an exit handler may
join them.
"""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future

from paxos_ray.client import blocking
from paxos_ray.client.flow_control import in_event_loop

_INTERNAL_THREAD_PREFIXES = ("paxos_ray ", "Dummy-")  # this package's threads, and Ray core's

_ending = False
_suspended: list[asyncio.Future[None]] = []  # asyncio warns if a pending task is collected

hooks: list[Callable[[], None]] = []
"""Functions that `begin` calls while daemon threads still run. They may call `end_threads`."""


def begin() -> None:
    """Handle program exit. Must run before the clients close and before Ray disconnects."""
    try:
        for hook in () if _ending else hooks:
            hook()
    finally:
        end_threads()


def end_threads() -> None:
    """From now on, terminate daemon threads as soon as they finish waiting."""
    global _ending
    _ending = True


def is_ending() -> bool:
    """Return whether the program is exiting."""
    return _ending


def end_daemon_thread() -> None:
    """During program exit, terminate this thread if it is a user's daemon thread.

    Call this after a wait. It raises `SystemExit`, which stops a thread silently.
    """
    if _ending and _in_daemon_thread() and not in_event_loop():
        raise SystemExit


async def suspend_daemon_task() -> None:
    """Suspend this coroutine until it is cancelled, if it runs in a daemon thread during exit.

    See `end_daemon_thread`.
    """
    if _ending and _in_daemon_thread():
        never: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        _suspended.append(never)
        await never


def result_of[T](future: Future[T], limit_s: float | None = None) -> T:
    """Call `future.result`, then `end_daemon_thread`."""
    try:
        return blocking.result(future, limit_s)
    finally:
        end_daemon_thread()


async def result_of_async[T](future: Future[T]) -> T:
    """Async version of `result_of`. Cancelling it cancels the future."""
    try:
        result = await blocking.watched(asyncio.wrap_future(future))
    except Exception:
        await suspend_daemon_task()
        raise
    await suspend_daemon_task()
    return result


def _in_daemon_thread() -> bool:
    thread = threading.current_thread()
    if thread is threading.main_thread():  # in a fork of a daemon thread, it has that flag too
        return False
    return thread.daemon and not thread.name.startswith(_INTERNAL_THREAD_PREFIXES)
