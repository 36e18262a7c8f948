"""Clocks that a test moves."""

from __future__ import annotations

import time
from collections.abc import Callable
from types import SimpleNamespace


def time_with(**functions: Callable[[], float]) -> SimpleNamespace:
    """The module `time` with some functions replaced. The others stay, since threads that earlier
    tests have started may use the same module."""
    return SimpleNamespace(**{**vars(time), **functions})
