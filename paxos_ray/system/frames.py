"""Profiles code and reads other threads' stacks."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any


@contextmanager
def profiling(on_event: Callable[[FrameType, str, Any], None]) -> Iterator[None]:
    """Install a `sys.setprofile` hook in this thread until the block exits or replaces it."""
    outer = sys.getprofile()
    sys.setprofile(on_event)
    try:
        yield
    finally:
        if sys.getprofile() is on_event:
            sys.setprofile(outer if callable(outer) else None)


def frames_of(thread: int, coroutine: object = None) -> list[FrameType]:
    """Return a thread's frames followed by a coroutine's, innermost first."""
    return [*_frames_of_thread(thread), *reversed([*_frames_of_coroutine(coroutine)])]


def _frames_of_thread(thread: int) -> Iterator[FrameType]:
    frame = sys._current_frames().get(thread)  # noqa: SLF001 - it is documented
    while frame is not None:
        yield frame
        frame = frame.f_back


def _frames_of_coroutine(coroutine: object) -> Iterator[FrameType]:
    while frame := getattr(coroutine, "cr_frame", None):
        yield frame
        coroutine = getattr(coroutine, "cr_await", None)
