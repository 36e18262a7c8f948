"""Exits a command cleanly on Ctrl-C, SIGTERM, output errors or a closed pipe.

This module is imported before Ctrl-C is handled, so it must not import anything slow.
"""

import errno
import os
import select
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from types import FrameType
from typing import NoReturn

from paxos_ray.cli.exit_codes import CommandError, Exit

_POLL_INTERVAL_MS = 200


@contextmanager
def exit_on_interrupt() -> Iterator[None]:
    """Make Ctrl-C exit the process immediately while in the context.

    Use this around imports, where a `KeyboardInterrupt` would print a traceback or be converted to
    another error.
    """
    if signal.getsignal(signal.SIGINT) is not signal.default_int_handler:
        yield  # SIGINT is ignored, as in a background job, or has a custom handler
        return
    signal.signal(signal.SIGINT, lambda _number, _frame: os._exit(Exit.INTERRUPTED))
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, signal.default_int_handler)


@contextmanager
def clean_exit() -> Iterator[None]:
    """Make SIGTERM unwind the context like Ctrl-C, running cleanup and exiting with 143.

    If output cannot be written, the command exits with 6. If the reader closed the pipe, it exits
    silently with 141.
    """
    before = signal.getsignal(signal.SIGTERM)
    handle_sigterm()
    try:
        try:
            yield
        finally:
            _flush()  # surface errors here instead of at interpreter exit
    except SystemExit as exit:
        if exit.code == signal.SIGTERM:  # Ray's exit code for a SIGTERM while it connects
            raise SystemExit(Exit.TERMINATED) from None
        raise
    except OSError as error:
        if error.errno is None:  # an island error that is also an `OSError`
            raise
        stream = " (standard output)" if _drop_unwritten() else ""
        if error.errno != errno.EPIPE:
            raise CommandError(
                f"a file could not be written: {error}{stream}", Exit.BROKEN
            ) from None
        raise SystemExit(Exit.UNREAD) from None
    finally:
        signal.signal(signal.SIGTERM, before)


def _flush() -> None:
    if sys.stdout is not None:  # None if stdout was closed before startup
        sys.stdout.flush()


def _drop_unwritten() -> bool:
    """Discard buffered output that cannot be written and return whether there was any.

    Otherwise, Python would try to write it again at exit and change the exit code.
    """
    try:
        _flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return True
    return False


def handle_sigterm() -> None:
    """Exit cleanly on SIGTERM. Call again after starting Ray, which replaces the handler."""
    signal.signal(signal.SIGTERM, _on_sigterm)


def _on_sigterm(number: int, frame: FrameType | None) -> NoReturn:
    raise SystemExit(128 + number)


@contextmanager
def until_pipe_closes() -> Iterator[None]:
    """Raise `BrokenPipeError` in the context as soon as stdout's reader goes away.

    Without this, a command that is waiting for something to print would not notice until its next
    write.
    """
    try:
        output = sys.stdout.fileno()
    except OSError:  # the caller captures output, so there is no file descriptor
        yield
        return
    done = threading.Event()
    before = signal.signal(signal.SIGPIPE, partial(_on_sigpipe, output))
    watcher = threading.Thread(target=_watch_pipe, args=(output, done), name="reader", daemon=True)
    watcher.start()
    try:
        yield
    finally:
        done.set()
        watcher.join()
        signal.signal(signal.SIGPIPE, before)


def _watch_pipe(output: int, done: threading.Event) -> None:
    while not done.is_set():
        if _is_closed(output, _POLL_INTERVAL_MS):
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGPIPE)
            return


def _is_closed(output: int, wait_ms: int) -> bool:
    poll = select.poll()
    poll.register(output, 0)  # errors are always reported
    return bool(poll.poll(wait_ms))


def _on_sigpipe(output: int, number: int, frame: FrameType | None) -> None:
    if _is_closed(output, 0):  # a write to a closed socket causes this signal, too
        raise BrokenPipeError(errno.EPIPE, "the output pipe was closed")


def wait_interruptibly(wait: Callable[[float], bool]) -> None:
    """Call `wait` with short timeouts, in seconds, until it returns True.

    Python runs signal handlers in the main thread. A signal does not wake the main thread if it is
    delivered to another thread or arrives just before the wait, so a single long wait could miss it
    entirely.
    """
    while not wait(0.1):
        pass
