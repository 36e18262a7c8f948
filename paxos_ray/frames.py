"""Profiles code and reads other threads' stacks in ways that do not crash Python 3.11."""

import gc
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

from paxos_ray.fork_safety import module_lock, temporary_change

_stack_lock = module_lock(globals(), "_stack_lock", threading.Lock)


@contextmanager
def profiling(on_event: Callable[[FrameType, str, Any], None]) -> Iterator[None]:
    """Install a `sys.setprofile` hook in this thread until the block exits or replaces it.

    Before Python 3.11.3, profiling can make the garbage collector read freed objects on a
    coroutine's stack and crash (CPython issue 101975). Any trace function prevents the crash.
    """
    outer = sys.getprofile()
    is_tracing = sys.version_info[:3] < (3, 11, 3) and sys.gettrace() is None
    if is_tracing:
        sys.settrace(_trace_nothing)
    sys.setprofile(on_event)
    try:
        yield
    finally:
        if sys.getprofile() is on_event:
            sys.setprofile(outer if callable(outer) else None)
        if is_tracing and sys.gettrace() is _trace_nothing:  # unless a debugger has taken over
            sys.settrace(None)


def _trace_nothing(*_: object) -> None:
    pass


def frames_of(thread: int, coroutine: object = None) -> list[FrameType]:
    """Return a thread's frames followed by a coroutine's, innermost first.

    Python 3.11 may collect garbage while creating a frame object. That can let the other thread
    leave the frame and crash the process, so the collector is paused.
    """
    with _stack_lock, temporary_change(gc.enable if gc.isenabled() else gc.disable):
        gc.disable()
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
