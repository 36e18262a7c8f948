"""Clocks that a test controls."""

import time
from collections.abc import Callable
from types import SimpleNamespace


def time_with(**functions: Callable[[], float]) -> SimpleNamespace:
    """Return a stand-in for the `time` module with some functions replaced.

    The rest are kept because threads started by earlier tests may use the same module.
    """
    return SimpleNamespace(**{**vars(time), **functions})
