"""Disconnects this process from Ray cleanly, on `ray.shutdown()` and at program exit.

If Ray shuts down while a thread is blocked in a Ray call, it immediately terminates the process
with exit status 1. To prevent this, clients first end their sessions and this package's threads
stop using Ray: threads that wait for a response do so in `wait`, which then raises, and new calls
are rejected.

A forked process inherits the connection's memory but none of its threads. All Ray calls hang there,
including `ray.init` and `ray.shutdown`.
"""

import atexit
import contextlib
import functools
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, InvalidStateError
from typing import Any

import ray

import paxos_ray.client.event_loop  # noqa: F401 - its exit handler must run after the one here
from paxos_ray.client import blocking, program_end
from paxos_ray.client.program_end import end_daemon_thread
from paxos_ray.retry import Deadline
from paxos_ray.system.fork_safety import ForkStep, on_fork
from paxos_ray.transport import ray_client
from paxos_ray.transport.ray_internals import wrap_shutdown
from paxos_ray.wire.errors import ProcessForked, RayNotInitialised

SHUTDOWN_TIMEOUT_S = 1.0
"""How long this module may delay program exit, in seconds."""

hooks: list[Callable[[Deadline], None]] = []
"""Functions to call while Ray still works. Each must return before the deadline passed to it."""

calls_in_progress: deque[None] = deque()
"""One element for each Ray call in progress."""

_waiting: dict[int, Future[Any]] = {}
_left = _forked = False


def call_error() -> RayNotInitialised | ProcessForked | None:
    """Return the error to raise if Ray must not be called, or None."""
    if _forked:
        return ProcessForked(
            "this process was forked after its parent had connected to Ray, which does not work: "
            'start it with multiprocessing\'s "spawn" method or as a Ray task, and call attach '
            "there"
        )
    return shut_down() if _left else ray_client.unsupported()


def wait[T](future: Future[T], timeout_s: float | None) -> T:
    """Wait for a future and return its result.

    Raises `TimeoutError`, or `RayNotInitialised` if the connection to Ray ends in the meantime.
    """
    _waiting[id(future)] = future
    try:
        if _left:
            raise shut_down()
        return blocking.result(future, timeout_s)
    except RayNotInitialised:
        end_daemon_thread()
        raise
    finally:
        del _waiting[id(future)]


def leave() -> None:
    """Run the `hooks`, then stop all of this package's Ray calls."""
    global _left
    if call_error() is not None or not ray.is_initialized():
        return
    deadline = Deadline(SHUTDOWN_TIMEOUT_S)
    for hook in hooks:
        with contextlib.suppress(Exception):
            hook(deadline)
    _left = True
    for future in list(_waiting.values()):
        with contextlib.suppress(InvalidStateError):
            future.set_exception(shut_down())
    while calls_in_progress and not deadline.expired:
        time.sleep(0.001)


def shut_down() -> RayNotInitialised:
    """Return the error to raise after disconnecting from Ray. See `end_daemon_thread`."""
    end_daemon_thread()
    return RayNotInitialised("Ray was shut down in this process: call ray.init()")


def _with_cleanup(shutdown: Callable[..., None]) -> Callable[..., None]:
    """Wrap Ray's `shutdown` so that it calls `leave` first. Ray has no hook for this."""

    @functools.wraps(shutdown)
    def after_leaving(*arguments: Any, **options: Any) -> None:
        global _left
        leave()
        try:
            shutdown(*arguments, **options)
        finally:
            _left = False

    return after_leaving


def _note_fork() -> None:
    global _forked
    _forked = ray.is_initialized()


on_fork(ForkStep.RAY_CONNECTION, in_child=_note_fork)
wrap_shutdown(_with_cleanup)
atexit.register(leave)  # runs before the exit handlers of Ray and of `event_loop`
atexit.register(program_end.begin)  # runs before `leave`
