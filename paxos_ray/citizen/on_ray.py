"""Ray's object store, for the pieces of snapshots. Ray is imported only when it is used: the
citizen of an embedded island never does that."""

from __future__ import annotations

from typing import Any


def put(value: object) -> Any:
    """Store a value, and return a reference to it."""
    import ray

    return ray.put(value)


def get(reference: Any, timeout: float | None = None) -> Any:
    """The value of a reference. Raises Ray's errors."""
    import ray

    return ray.get(reference, timeout=timeout)


def is_queue(value: object) -> bool:
    """Whether this is one of Ray's queues."""
    from ray.util.queue import Queue

    return isinstance(value, Queue)
