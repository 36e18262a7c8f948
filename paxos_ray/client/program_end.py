"""What happens when a program exits: daemon threads go quiet, and a child's sessions end.

At exit, the clients end their sessions and close, which fails every pending call. The threads that
made those calls are about to be killed, and should neither print the error nor catch it and call
again. They do not receive results either, because a result could reveal that the session's locks
and requests are gone. The threads are terminated rather than blocked, because an exit handler may
join them.

A forked `multiprocessing` child runs no exit handlers. It runs its finalizers, shuts down its
thread pools, joins its threads and calls `os._exit`. Its sessions must outlast those threads, but a
finalizer that joined them would hang on an idle pool. The finalizer therefore leaves the work to
one more thread, which Python joins like the others. The program's own threads must not wait for
that one, so it poses as a daemon.

A child in Celery's prefork pool sends a signal and calls `os._exit`, without joining its threads.
"""

import asyncio
import os
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import override

from paxos_ray.client import blocking
from paxos_ray.client.flow_control import in_event_loop

_INTERNAL_THREAD_PREFIXES = ("paxos_ray ", "Dummy-")  # this package's threads, and Ray core's

_ending = False
_suspended: list[asyncio.Future[None]] = []  # asyncio warns if a pending task is collected

hooks: list[Callable[[], None]] = []
"""Functions that `begin` calls while daemon threads still run. They may call `end_threads`."""

_THREAD_NAME = "paxos_ray child exit"

flush_hooks: list[Callable[[], None]] = []
"""Functions that wait for pending calls. They run only if threads remain."""

end_hooks: list[Callable[[], None]] = []
"""Functions that end sessions. They run after `program_end.begin`, if no threads remain."""

_exit_threads: dict[int, threading.Thread] = {}  # by process ID, since a fork inherits them
_connected_pids: set[int] = set()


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


class _ExitThread(threading.Thread):
    """A thread that Python joins at exit, but that a program's `join` does not wait for."""

    is_started = False

    @property
    @override
    def daemon(self) -> bool:  # type: ignore[override]  # nobody assigns to it
        return self.is_started  # Python reads this while the thread starts

    @override
    def join(self, timeout: float | None = None) -> None:
        pass


def prepare_child_exit() -> None:
    """Arrange for the hooks to run if this process is such a child. Call this on connecting."""
    _connected_pids.add(os.getpid())
    if (signals := sys.modules.get("celery.signals")) is not None:
        signals.worker_process_shutdown.connect(_run_hooks)
    if "multiprocessing.util" in sys.modules:
        from multiprocessing.util import register_after_fork

        # A fork server's child imports the main module before it knows that it is a child.
        register_after_fork(prepare_child_exit, _add_finalizer)
        _add_finalizer()


def program_threads() -> set[threading.Thread]:
    """Return the threads that keep the program alive after its main thread exits."""
    threads = {thread for thread in threading.enumerate() if not thread.daemon}
    return threads - {threading.main_thread(), _exit_threads.get(os.getpid())}


def _add_finalizer(_: object = None) -> None:
    from multiprocessing import get_start_method, parent_process, util

    if parent_process() is None or get_start_method(allow_none=True) == "spawn":
        return  # the exit handlers will run
    if os.getpid() not in _connected_pids:  # only its parent has connected so far
        return
    util.Finalize(None, _finalize, exitpriority=-1)
    if util.is_exiting():  # the finalizers may have run already
        _start_exit_thread()


def _finalize() -> None:
    if program_threads():
        _start_exit_thread()
    elif os.getpid() not in _exit_threads:
        _exit_threads[os.getpid()] = threading.current_thread()
        _run_hooks()  # it is too late for a new thread to be joined


def _start_exit_thread() -> None:
    thread = _ExitThread(target=_outlast_program, name=_THREAD_NAME, daemon=False)
    if _exit_threads.setdefault(os.getpid(), thread) is thread:
        thread.start()
        thread.is_started = True


def _outlast_program() -> None:
    threading.main_thread().join()
    while threads := program_threads():
        with suppress(RuntimeError):  # it is still starting
            threads.pop().join()
    _run_hooks()


def _run_hooks(**_: object) -> None:
    if program_threads():  # they may still rely on their locks
        hooks = flush_hooks
    else:
        hooks = [begin, *end_hooks]
    for hook in hooks:
        hook()
