"""Lets a Ray task be cancelled, and lend its CPUs, while it waits for an island.

Ray cancels a task by scheduling an exception for its main thread, which only takes effect when that
thread runs Python code. A task therefore waits in short slices.

A task lends its CPUs only while its main thread is inside `ray.get` or `ray.wait`. Ray starts
another worker for the lent CPUs, and that worker's task may wait and lend in turn, until the node
runs out of memory. So the tasks on a node together lend at most as many CPUs as the node has, which
at most doubles its workers. Each locks its share of a file, which its death unlocks.

A coroutine cannot lend, because `ray.wait` would block its event loop. While one waits, a timer
wakes the loop in the same short slices, and checks whether other tasks are starved of CPUs.

No wait depends on Ray's head node.
"""

import asyncio
import contextlib
import math
import operator
import os
import threading
import time
from collections.abc import Awaitable, Iterator
from itertools import islice
from pathlib import Path

import ray

from paxos_ray.client import blocking
from paxos_ray.retry import Deadline
from paxos_ray.system import real_time
from paxos_ray.system.files import lock_from
from paxos_ray.system.logs import log
from paxos_ray.transport import ray_shutdown
from paxos_ray.transport.ray_calls import call_ray
from paxos_ray.transport.ray_internals import (
    block_in_ray,
    log_directory,
    node_cpus,
    waiting_demands,
)
from paxos_ray.transport.worker_process import in_worker, is_fork_of_worker

QUICK_S = 0.02
"""How long every wait blocks without involving Ray."""

SLICE_S = 0.2
"""The longest delay before a waiting task notices that it was cancelled."""

LEND_AFTER_S = 1.0
"""How long a task waits in vain before it lends its CPUs.

Waits that time out add up, so that polling counts, unless they are this far apart.
"""

LENDING_SLICE_S = 0.05
"""The longest delay before a task that lends its CPUs notices that its wait is over."""

WARN_AFTER_S = 5.0
"""How long a task waits before it checks for starved tasks, and the interval between checks."""

_BYTES_PER_CPU = 10_000  # Ray's resolution for resources
_MIN_PIECE_BYTES = 500  # each piece costs a system call

_NODE_HAS_LENT_ALL = (
    "It cannot lend its CPU, because waiting tasks have already lent as many as the node has"
)
_IN_COROUTINE = "A coroutine cannot lend its task's CPU, as a blocking call would"

_unwatched = blocking.watched


def enable() -> None:
    """Use `TaskWaits` for all waits if this process is a Ray worker."""
    if blocking.wait is operator.call and in_worker() and not is_fork_of_worker():
        waits = TaskWaits()
        blocking.wait, blocking.watched = waits.wait, waits.watched


def _disable() -> None:
    blocking.wait, blocking.watched = operator.call, _unwatched


class TaskWaits:
    """The waits of a worker's tasks."""

    def __init__(self) -> None:
        self._stalled_s = 0.0  # the total duration of the recent waits that timed out
        self._stalled_at = -math.inf  # when the last of them ended
        self._loop: asyncio.AbstractEventLoop | None = None  # the loop that has the timer
        self._awaits: dict[object, float] = {}  # when each of that loop's waits began

    def wait(self, attempt: blocking.Attempt, timeout_s: float | None) -> bool:
        """See `blocking.wait`."""
        if threading.current_thread() is not threading.main_thread():
            return attempt(timeout_s)
        began = real_time.monotonic()
        if attempt(QUICK_S if timeout_s is None else min(timeout_s, QUICK_S)):
            return True
        deadline = Deadline(timeout_s)
        deadline.postpone(began - real_time.monotonic())
        if not _runs_tasks():
            _disable()
            return attempt(deadline.timeout_s())
        began = self._backdated(began)
        if _wait_in_slices(attempt, deadline, began):
            return True
        self._note_stall(began)
        return False

    def watched[T](self, work: Awaitable[T]) -> Awaitable[T]:
        """See `blocking.watched`."""
        return self._watch(work) if threading.current_thread() is threading.main_thread() else work

    async def _watch[T](self, work: Awaitable[T]) -> T:
        loop = asyncio.get_running_loop()
        if loop is not self._loop:
            self._loop, self._awaits = loop, {}
            loop.call_later(SLICE_S, self._check_awaits, loop)
        awaits, key = self._awaits, object()
        began = awaits[key] = self._backdated(real_time.monotonic())
        try:
            return await work
        except asyncio.CancelledError:  # this is how a timeout arrives
            self._note_stall(began)
            _check_coroutine(began)  # the loop may not live until its timer is due
            raise
        finally:
            del awaits[key]

    def _check_awaits(self, loop: asyncio.AbstractEventLoop) -> None:
        if loop is not self._loop:
            return
        if not _runs_tasks():
            _disable()
        elif self._awaits:
            loop.call_later(SLICE_S, self._check_awaits, loop)
            _check_coroutine(next(iter(self._awaits.values())))
        else:
            self._loop = None

    def _backdated(self, began: float) -> float:
        """Return when a wait began, counting the waits that timed out just before it."""
        return began - self._stalled_s if began - self._stalled_at < LEND_AFTER_S else began

    def _note_stall(self, began: float) -> None:
        self._stalled_at = real_time.monotonic()
        self._stalled_s = self._stalled_at - began


def _check_coroutine(began: float) -> None:
    if real_time.monotonic() - began >= WARN_AFTER_S and _runs_tasks() and _assigned_cpus():
        _check_for_starved_tasks(_IN_COROUTINE)


def _runs_tasks() -> bool:
    """Return False for an actor, a forked child, or a worker that is exiting."""
    if ray_shutdown.call_error() is not None or not ray.is_initialized():
        return False
    return call_ray(ray.get_runtime_context).get_actor_id() is None


def _wait_in_slices(attempt: blocking.Attempt, deadline: Deadline, began: float) -> bool:
    while not deadline.expired:
        waited_s = real_time.monotonic() - began
        if waited_s >= LEND_AFTER_S and (cpus := _assigned_cpus()):
            with _share_of_node(cpus) as may_lend:
                if may_lend:
                    return _wait_lending(attempt, deadline)
            if waited_s >= WARN_AFTER_S:
                _check_for_starved_tasks(_NODE_HAS_LENT_ALL)
        if attempt(deadline.left_s(at_most=SLICE_S)):
            return True
    return False


def _wait_lending(attempt: blocking.Attempt, deadline: Deadline) -> bool:
    while not deadline.expired:
        call_ray(block_in_ray, deadline.left_s(at_most=LENDING_SLICE_S))
        if attempt(0):
            return True
    return False


def _assigned_cpus() -> float:
    context = call_ray(ray.get_runtime_context)
    if context.get_task_id() is None:  # for example, a setup hook
        return 0.0
    return float(context.get_assigned_resources().get("CPU", 0.0))


@contextlib.contextmanager
def _share_of_node(cpus: float) -> Iterator[bool]:
    """Try to reserve the right to lend this many CPUs, and yield whether that succeeded."""
    size = round(cpus * _BYTES_PER_CPU)
    total = max(size, round(node_cpus() * _BYTES_PER_CPU))
    # Smaller tasks may leave no contiguous range for a large one, so it locks several pieces.
    piece = math.gcd(size, _BYTES_PER_CPU)
    if piece < _MIN_PIECE_BYTES:
        piece = size
    with contextlib.ExitStack() as stack:
        is_reserved = False
        with contextlib.suppress(OSError):  # for example, a full disk
            file = stack.enter_context(_node_file("lent-cpus").open("ab")).fileno()
            starts = range(0, total - piece + 1, piece)
            locked = (start for start in starts if _try_lock(file, start, piece))
            is_reserved = len(list(islice(locked, size // piece))) * piece == size
        yield is_reserved


def _try_lock(file: int, start: int, size: int) -> bool:
    try:
        lock_from(file, start, size)
    except BlockingIOError, PermissionError:
        return False
    return True


def _node_file(name: str) -> Path:
    """Return the path of a file that this node's workers share, and that Ray's session contains."""
    node = call_ray(ray.get_runtime_context).get_node_id()
    return log_directory().parent / f"paxos_ray-{name}-{node}"


def _check_for_starved_tasks(reason: str) -> None:
    """Start a check, unless another of the job's tasks on this node has checked recently or warned.

    The file's modification time is the time of the last check, and any content records the warning.
    """
    record = _node_file(f"starved-{call_ray(ray.get_runtime_context).get_job_id()}")
    with contextlib.suppress(OSError):
        if record.exists():
            status = record.stat()
            if status.st_size or time.time() - status.st_mtime < WARN_AFTER_S:
                return
        record.touch()
        name = "paxos_ray starved tasks"
        threading.Thread(None, _warn_if_starved, name, [record, reason], daemon=True).start()


def _warn_if_starved(record: Path, reason: str) -> None:
    with contextlib.suppress(Exception):  # Ray's head node may be down
        demands = [demand for demand in call_ray(waiting_demands) if demand.is_feasible]
        # A placement group's CPUs have a suffix.
        if any(name.startswith("CPU") for demand in demands for name in demand.resources):
            with record.open("a") as file:
                file.write(f"{os.getpid()}\n")
                file.flush()
            if record.read_text().split()[0] == str(os.getpid()):
                log.warning(
                    "this task holds a CPU while it waits for an island, and other Ray tasks are "
                    "waiting for CPUs. %s. If it depends on one of the pending tasks, neither will "
                    "finish. Submit fewer waiting tasks at a time, give them num_cpus=0, or use "
                    "actors for them",
                    reason,
                )
