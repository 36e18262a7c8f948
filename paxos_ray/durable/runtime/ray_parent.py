"""Keeps a thread alive in which the user's code has started a local Ray cluster.

Ray starts one by itself at the first task of a program that has not called `ray.init`. On an
embedded island, that happens in a thread of this package. Linux kills the cluster's processes when
that thread ends, and Ray then ends the program."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from typing import Final, ParamSpec

from paxos_ray.system import children_of_thread

P = ParamSpec("P")

_POLL_INTERVAL_S: Final = 5.0


def is_ray_connected() -> bool:
    """Whether this process is connected to a cluster. This does not import Ray."""
    # Another thread may be importing it.
    is_initialized = getattr(sys.modules.get("ray"), "is_initialized", None)
    return is_initialized is not None and bool(is_initialized())


def outlasting_ray(target: Callable[P, object]) -> Callable[P, None]:
    """The `target` of a thread, followed by a wait for the end of a cluster that it has started."""

    def run(*args: P.args, **kwargs: P.kwargs) -> None:
        target(*args, **kwargs)
        while is_ray_connected() and "raylet" in children_of_thread():
            time.sleep(_POLL_INTERVAL_S)

    return run
