"""Access to Ray's object store for snapshot pieces.

Ray is imported lazily because an embedded island's citizen never uses it.
"""

from typing import Any


def put(value: object) -> Any:
    """Store a value and return a reference to it."""
    import ray

    return ray.put(value)


def get(reference: Any, timeout: float | None = None) -> Any:
    """Return the value of a reference. Ray's exceptions propagate."""
    import ray

    return ray.get(reference, timeout=timeout)


def is_queue(value: object) -> bool:
    """Return whether `value` is a Ray queue."""
    from ray.util.queue import Queue

    return isinstance(value, Queue)
