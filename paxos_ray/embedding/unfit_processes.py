"""Detects processes that must not run an island: a reloader, and one that gevent has patched.

A reloader is a development server's parent process, which only restarts its child. It has often
imported the application and thereby embedded the island. Only its stack distinguishes it from a
program that needs its island and also starts processes.
"""

import os
import queue
import re
import sys
import threading
from contextlib import suppress
from pathlib import Path
from types import FrameType

from paxos_ray.system.frames import frames_of
from paxos_ray.wire.errors import InvalidArgument

# The functions that wait in the parent, and never in its child.
_SUPERVISORS = {
    ("uvicorn.supervisors.basereload", "run"),
    ("django.utils.autoreload", "restart_with_reloader"),
    ("werkzeug._reloader", "restart_with_reloader"),
    ("watchfiles.run", "run_process"),
}

_RUN_WITH_RELOADS = re.compile(rb"^[^#\n]*\.run\([^)]*\b(?:reload|debug) *= *True", re.MULTILINE)


def is_reloader() -> bool:
    """Return whether the main thread supervises a child that it restarts after edits."""
    return any(
        (frame.f_globals.get("__name__"), frame.f_code.co_name) in _SUPERVISORS
        for frame in _main_frames()
    )


def may_become_reloader() -> bool:
    """Return whether this process seems to import the application only to start a child.

    This is a heuristic, so use it only to postpone work.
    """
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
    """Return whether this is a `multiprocessing` worker importing its parent's script."""
    return any(frame.f_globals.get("__name__") == "__mp_main__" for frame in _main_frames())


def is_importing() -> bool:
    """Return whether the main thread is importing a module."""
    return any(frame.f_code.co_name == "_find_and_load" for frame in _main_frames())


def _main_frames() -> list[FrameType]:
    return frames_of(threading.main_thread().ident or 0)


def reject_gevent(function: str) -> None:
    """Raise `InvalidArgument`, naming the public `function`, if threads or queues are gevent's.

    Workers and clients both run asyncio loops in background threads. As greenlets, those would
    share the application's OS thread, where asyncio allows only one running loop. All application
    code would also seem to run inside that loop, so Django would reject its queries.
    """
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None:
        return
    if monkey.is_module_patched("threading") or queue.SimpleQueue.__module__.startswith("gevent"):
        raise InvalidArgument(
            f"{function} needs real threads, but gevent has monkey-patched this process. Run it "
            "without gevent, for example with `gunicorn --worker-class gthread` or `celery worker "
            "--pool threads`. Or serve the actors from another process with `paxos-ray http`, and "
            "call them over HTTP"
        )
