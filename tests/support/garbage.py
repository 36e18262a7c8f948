"""For tests that something is freed at once."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def without_gc() -> Iterator[None]:
    """Within this, objects in a reference cycle stay."""
    gc.disable()
    try:
        yield
    finally:
        gc.enable()
