"""Recognizes the parent process of a development server, which only restarts its child.

Such a parent has often imported the application, and with it embedded the island. Nothing but its
stack tells it from a program that needs its island and also starts processes."""

from __future__ import annotations

import os
import re
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from types import FrameType

# The functions that wait in the parent, and never in its child.
_SUPERVISORS = {
    ("uvicorn.supervisors.basereload", "run"),
    ("django.utils.autoreload", "restart_with_reloader"),
    ("werkzeug._reloader", "restart_with_reloader"),
    ("watchfiles.run", "run_process"),
}

_RUN_WITH_RELOADS = re.compile(rb"^[^#\n]*\.run\([^)]*\b(?:reload|debug) *= *True", re.MULTILINE)


def is_reloader() -> bool:
    """Whether the main thread of this process supervises a child that it restarts after edits."""
    return any(
        (frame.f_globals.get("__name__"), frame.f_code.co_name) in _SUPERVISORS
        for frame in _main_frames()
    )


def may_become_reloader() -> bool:
    """Whether this process seems to import its application only before it starts a child. This is a
    guess, so it must only postpone work."""
    if "true" in (os.environ.get("RUN_MAIN"), os.environ.get("WERKZEUG_RUN_MAIN")):
        return False  # the child of Django or Flask
    if sys.argv[1:2] == ["runserver"]:
        return "--noreload" not in sys.argv
    for frame in _main_frames():
        match frame.f_globals.get("__name__"), frame.f_code.co_name:
            case "fastapi_cli.cli", "dev":
                return "--no-reload" not in sys.argv
            case "flask.cli", "run_command":
                is_debugging = os.environ.get("FLASK_DEBUG") in ("1", "true", "True")
                return "--reload" in sys.argv or (is_debugging and "--no-reload" not in sys.argv)
            case "__main__", "<module>":
                with suppress(OSError):
                    script = Path(frame.f_code.co_filename).read_bytes()
                    return _RUN_WITH_RELOADS.search(script) is not None
    return False


def imports_main_again() -> bool:
    """Whether this is a worker of `multiprocessing` that is importing its parent's script."""
    return any(frame.f_globals.get("__name__") == "__mp_main__" for frame in _main_frames())


def _main_frames() -> Iterator[FrameType]:
    frame = sys._current_frames().get(threading.main_thread().ident or 0)  # noqa: SLF001
    while frame is not None:
        yield frame
        frame = frame.f_back
