"""Helpers for testing that objects are freed immediately or use little memory."""

import gc
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def without_gc() -> Iterator[None]:
    """Disable garbage collection so that objects in reference cycles stay alive."""
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


def peak_of(work: Callable[[], object]) -> int:
    """Return the peak bytes allocated by `work`, with Python's default GC threshold."""
    of_the_tests = gc.get_threshold()
    gc.set_threshold(700)
    tracemalloc.start()
    try:
        work()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
        gc.set_threshold(*of_the_tests)
