"""`paxos-ray http --reload`: serves from a child that uvicorn restarts after each edit."""

import multiprocessing
import os
import signal
import socket
import threading
import traceback
from collections.abc import Callable
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from types import FrameType
from typing import override

import uvicorn
from starlette.types import ASGIApp, Receive, Scope, Send
from uvicorn.supervisors import ChangeReload

import paxos_ray
from paxos_ray.cli.exit_codes import CommandError
from paxos_ray.cli.output.render import say

type Serve = Callable[[socket.socket], None]
"""Serves on a socket until a signal arrives. Must be picklable."""

type ServeApp = Callable[[ASGIApp, socket.socket], None]


class _Reloader(ChangeReload):  # type: ignore[misc, valid-type, unused-ignore]
    ending_signal = signal.SIGINT.value

    @override
    def signal_handler(self, sig: int, frame: FrameType | None) -> None:
        self.ending_signal = sig
        super().signal_handler(sig, frame)


def serve_with_reloads(
    serve: Serve, serve_app: ServeApp, listener: socket.socket, ignored: Path
) -> int:
    """Run `serve` in a new process whenever a Python file under the working directory changes.

    After an error, `serve_app` responds with 503 until the next change. Returns the signal that
    stopped the reloader.
    """
    # Only watchfiles notices other files, and only watchfiles supports this option.
    excluded = [str(ignored.resolve())] if find_spec("watchfiles") and ignored.is_dir() else None
    config = uvicorn.Config("", reload=True, reload_excludes=excluded, log_level="warning")
    reloader = _Reloader(config, partial(_run_child, serve, serve_app), [listener])
    reloader.run()
    return reloader.ending_signal


def _run_child(serve: Serve, serve_app: ServeApp, sockets: list[socket.socket] | None) -> None:
    assert sockets is not None
    (listener,) = sockets
    signal.signal(signal.SIGINT, _do_nothing)  # the parent also receives it and sends SIGTERM
    signal.signal(signal.SIGTERM, _exit_once)
    threading.Thread(target=_end_with_parent, name="paxos-ray parent", daemon=True).start()
    try:
        serve(listener)
    except Exception as error:  # noqa: BLE001 - the next edit may fix it
        _report(error)
        serve_app(_unavailable, listener)


def _report(error: Exception) -> None:
    is_explained = isinstance(error, CommandError | paxos_ray.PaxosError)
    cause = error.__cause__ if isinstance(error, CommandError) else None
    if cause is not None or not is_explained:
        traceback.print_exception(cause or error)
    for line in f"paxos-ray: {error}".splitlines():
        say(line, style="red")
    say("Requests get 503 until a file changes.", style="yellow")


async def _unavailable(scope: Scope, receive: Receive, send: Send) -> None:
    from paxos_ray.http import problem

    await problem(503, "The application did not start: see its log.")(scope, receive, send)


def _do_nothing(number: int, frame: FrameType | None) -> None:
    pass


def _exit_once(number: int, frame: FrameType | None) -> None:
    signal.signal(number, _do_nothing)
    raise SystemExit(0)


def _end_with_parent() -> None:
    """Exit when the parent dies, so that the port and the island are released."""
    if (parent := multiprocessing.parent_process()) is not None:
        parent.join()
        os.kill(os.getpid(), signal.SIGTERM)
