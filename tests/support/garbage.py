"""For tests that something is freed at once, or takes little memory."""

from __future__ import annotations

import gc
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def without_gc() -> Iterator[None]:
    """Within this, objects in a reference cycle stay."""
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


def peak_of(work: Callable[[], object]) -> int:
    """The most bytes that `work` has allocated at one time, with Python's default collector."""
    of_the_tests = gc.get_threshold()
    gc.set_threshold(700)
    tracemalloc.start()
    try:
        work()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
        gc.set_threshold(*of_the_tests)
