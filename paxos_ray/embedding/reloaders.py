"""Recognizes the parent process of a development server, which only restarts its child.

Such a parent has often imported the application, and with it embedded the island. Nothing but its
stack tells it from a program that needs its island and also starts processes."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from types import FrameType

# The functions that wait in the parent, and never in its child.
_SUPERVISORS = {
    ("uvicorn.supervisors.basereload", "run"),
    ("django.utils.autoreload", "restart_with_reloader"),
    ("werkzeug._reloader", "restart_with_reloader"),
    ("watchfiles.run", "run_process"),
}


def is_reloader() -> bool:
    """Whether the main thread of this process supervises a child that it restarts after edits."""
    return any(
        (frame.f_globals.get("__name__"), frame.f_code.co_name) in _SUPERVISORS
        for frame in _main_frames()
    )


def imports_main_again() -> bool:
    """Whether this is a worker of `multiprocessing` that is importing its parent's script."""
    return any(frame.f_globals.get("__name__") == "__mp_main__" for frame in _main_frames())


def _main_frames() -> Iterator[FrameType]:
    frame = sys._current_frames().get(threading.main_thread().ident or 0)  # noqa: SLF001
    while frame is not None:
        yield frame
        frame = frame.f_back
