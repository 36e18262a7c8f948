"""Detects this process's role in Ray. A worker runs either a series of tasks or one actor."""

import os
import threading
import warnings
from collections.abc import Callable
from functools import cache

import ray

from paxos_ray.system import command_line
from paxos_ray.transport.process_exits import ProcessTree, own_tree
from paxos_ray.transport.ray_internals import current_actor, process_title

_WORKER = "ray::"
_IDLE = "ray::IDLE"
_SHUTDOWN = "__ray_shutdown__"
_MARK = "_paxos_ray"


def in_worker() -> bool:
    """Return whether Ray started this process to run tasks or an actor."""
    return process_title().startswith(_WORKER)


def is_fork_of_worker() -> bool:
    """Return whether a worker forked this process, which then has its title but cannot use Ray.

    A fork handler would miss a child that is the first to import this package.
    """
    try:
        return command_line(os.getppid()).startswith(_WORKER)
    except OSError:
        return False


def is_idle() -> bool:
    """Return whether this process is a worker that is between tasks."""
    return process_title().startswith(_IDLE)


def current_task() -> object:
    """Return the ID of the task running in this thread, or None outside a worker."""
    return ray.get_runtime_context().get_task_id() if in_worker() else None


@cache
def process_tree() -> ProcessTree | None:
    """Describe this worker so that others can confirm its exit, or return None in a driver."""
    return own_tree(ray.get_runtime_context().get_node_id()) if in_worker() else None


def when_actor_ends(callback: Callable[[], object]) -> bool:
    """Register `callback` to run when this process's actor exits, unless it is killed.

    Repeated calls have no effect. Returns whether this process runs an actor.

    This uses the actor's `__ray_shutdown__` method, which Ray invokes while Ray calls still work.
    The callback gets a new thread. Outside a task, the main threads of all workers give their calls
    the same task IDs, and Ray aborts an actor that runs two such tasks concurrently.
    """
    actor = current_actor()
    if actor is None:
        return False
    cls = type(actor)
    own = getattr(cls, _SHUTDOWN, None)
    if not hasattr(own, _MARK):

        def shutdown(self: object) -> None:
            try:
                if own is not None:
                    own(self)
            finally:
                thread = threading.Thread(target=callback, name="paxos_ray actor exit")
                thread.start()
                thread.join()

        setattr(shutdown, _MARK, True)
        setattr(cls, _SHUTDOWN, shutdown)
    return True


def hide_crash_dump() -> None:
    """Discard further stderr output from a worker whose actor constructor is about to raise.

    If the actor has concurrency groups, Ray reports the error and then aborts with a long dump.
    """
    if in_worker():
        os.dup2(os.open(os.devnull, os.O_WRONLY), 2)


def was_restarted() -> bool:
    """Return whether Ray has restarted this actor."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # Ray uses its own deprecated API here
        return bool(ray.get_runtime_context().was_current_actor_reconstructed)
