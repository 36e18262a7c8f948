"""Finds out what this process does for Ray: a worker runs tasks one after another, or one actor."""

from __future__ import annotations

import os
import warnings
from collections.abc import Callable

import ray

from paxos_ray.transport.ray_internals import current_actor, process_title

_WORKER = "ray::"
_IDLE = "ray::IDLE"
_SHUTDOWN = "__ray_shutdown__"
_MARK = "_paxos_ray"


def in_worker() -> bool:
    """Whether this process was started by Ray to run tasks or an actor."""
    return process_title().startswith(_WORKER)


def is_idle() -> bool:
    """Whether this process is a worker between two tasks."""
    return process_title().startswith(_IDLE)


def current_task() -> object:
    """The id of the task that this thread runs; None outside a worker."""
    return ray.get_runtime_context().get_task_id() if in_worker() else None


def when_actor_ends(callback: Callable[[], object]) -> bool:
    """Call `callback` when this process's actor ends, unless it is killed. Repeated calls have no
    effect. Returns whether this process runs an actor.

    Ray then calls the actor's method `__ray_shutdown__`, while calls of Ray still work.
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
                callback()

        setattr(shutdown, _MARK, True)
        setattr(cls, _SHUTDOWN, shutdown)
    return True


def hide_crash_dump() -> None:
    """Discard all further error output of a worker whose actor's constructor is about to raise. If
    the actor has concurrency groups, Ray reports the error, and then aborts with a long dump."""
    if in_worker():
        os.dup2(os.open(os.devnull, os.O_WRONLY), 2)


def was_restarted() -> bool:
    """Whether Ray has started this actor again."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # Ray's own use of what it has deprecated
        return bool(ray.get_runtime_context().was_current_actor_reconstructed)
