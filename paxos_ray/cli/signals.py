"""Ends a command cleanly on SIGTERM, on output errors, and when its output pipe is closed."""

from __future__ import annotations

import errno
import os
import select
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import NoReturn

from paxos_ray.cli.exit_codes import CommandError, Exit

_LOOK_MS = 200


@contextmanager
def orderly() -> Iterator[None]:
    """A context that SIGTERM ends as Ctrl-C would, with all cleanup, and with the exit code 143.

    If output cannot be written, the command exits with 6. If the reader has closed the pipe, it
    exits with 141 and without a message.
    """
    before = signal.getsignal(signal.SIGTERM)
    heed_sigterm()
    try:
        try:
            yield
        finally:
            _flush()  # so that errors are noticed here, and not at the exit
    except SystemExit as ended:
        if ended.code == signal.SIGTERM:  # Ray exits so if SIGTERM comes while it connects
            raise SystemExit(Exit.TERMINATED) from None
        raise
    except OSError as error:
        if error.errno is None:  # an error of an island that is an `OSError`, too
            raise
        place = " (standard output)" if _drop_unwritten() else ""
        if error.errno != errno.EPIPE:
            raise CommandError(
                f"a file could not be written: {error}{place}", Exit.BROKEN
            ) from None
        raise SystemExit(Exit.UNREAD) from None
    finally:
        signal.signal(signal.SIGTERM, before)


def _flush() -> None:
    if sys.stdout is not None:  # it was closed before the program began
        sys.stdout.flush()


def _drop_unwritten() -> bool:
    """Forget what standard output does not take. Otherwise Python would try to write it again at
    its exit, and change the exit code. Returns whether there was anything."""
    try:
        _flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return True
    return False


def export(path: Path, text: str) -> None:
    """Write a file with results, and create its directory if necessary. Raises `CommandError`."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, "utf-8")
    except OSError as error:
        raise CommandError(f"{path} could not be written: {error.strerror}", Exit.BROKEN) from None


def heed_sigterm() -> None:
    """Exit cleanly on SIGTERM. Call it again after Ray has started, which sets its own handler."""
    signal.signal(signal.SIGTERM, _terminated)


def _terminated(number: int, frame: FrameType | None) -> NoReturn:
    raise SystemExit(128 + number)


@contextmanager
def while_read() -> Iterator[None]:
    """A context that raises `BrokenPipeError` as soon as the reader of standard output is gone.

    For commands that wait for something to print: otherwise they would notice only when they print
    again.
    """
    try:
        output = sys.stdout.fileno()
    except OSError:  # the calling program captures the output: there is no file
        yield
        return
    done = threading.Event()
    before = signal.signal(signal.SIGPIPE, _unread)
    watch = threading.Thread(target=_watch, args=(output, done), name="reader", daemon=True)
    watch.start()
    try:
        yield
    finally:
        done.set()
        watch.join()
        signal.signal(signal.SIGPIPE, before)


def _watch(output: int, done: threading.Event) -> None:
    poll = select.poll()
    poll.register(output, 0)  # errors are always reported
    while not done.is_set():
        if poll.poll(_LOOK_MS):
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGPIPE)
            return


def _unread(number: int, frame: FrameType | None) -> NoReturn:
    raise BrokenPipeError(errno.EPIPE, "the reader of the output is gone")
