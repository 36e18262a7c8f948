"""Keeps a thread alive if user code started a local Ray cluster in it.

Ray starts a cluster automatically when a program submits its first task without calling `ray.init`.
On an embedded island, that happens in one of this package's threads. Linux kills the cluster's
processes when that thread exits, and Ray then terminates the program.
"""

import sys
import time
from collections.abc import Callable
from typing import Final

from paxos_ray.system import children_of_thread

_POLL_INTERVAL_S: Final = 5.0


def is_ray_connected() -> bool:
    """Return whether this process is connected to a cluster, without importing Ray."""
    # Another thread may still be importing Ray.
    is_initialized = getattr(sys.modules.get("ray"), "is_initialized", None)
    return is_initialized is not None and bool(is_initialized())


def outlasting_ray[**P](target: Callable[P, object]) -> Callable[P, None]:
    """Wrap a thread's `target` so that the thread outlives any cluster that it starts."""

    def run(*args: P.args, **kwargs: P.kwargs) -> None:
        target(*args, **kwargs)
        while is_ray_connected() and "raylet" in children_of_thread():
            time.sleep(_POLL_INTERVAL_S)

    return run
