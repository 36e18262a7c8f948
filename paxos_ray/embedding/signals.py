"""Observes the signals that stop a program with an embedded island.

Exit handlers are not enough. Python runs none after SIGTERM or SIGHUP, and a server closes the
clients that steps use long before it exits. Each signal's handler is therefore wrapped.

The wrapper has to be permanent and invisible: uvicorn may install its handlers after `embed`, and
`asyncio.run` and Trio handle Ctrl-C only if they find `signal.default_int_handler`. Python has no
hook for that (event loops own the only wakeup descriptor). So the functions behind `signal.signal`
and `signal.getsignal` are replaced by ones that add and hide the wrapper."""

import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from traceback import walk_stack
from types import FrameType
from typing import Any, NamedTuple

from paxos_ray.retry import Deadline
from paxos_ray.system.fork_safety import ForkStep, on_fork

_SIGNALS = signal.SIGINT, signal.SIGTERM, signal.SIGHUP
_LOGGING_TIMEOUT_S = 1.0
_LOGGING_POLL_S = 0.001
_STREAM_TIMEOUT_S = 0.05

_native: Any = sys.modules["_signal"]
_set_handler = _native.signal
_get_handler = _native.getsignal

_fork = threading.local()


class Observer(NamedTuple):
    """Callbacks for signals.

    `note` receives each signal. Before a signal kills the program, `drain` is called in another
    thread if `is_graceful` returns True. Then `stop` is called, with the main thread suspended.
    """

    note: Callable[[int], None]
    drain: Callable[[], None]
    stop: Callable[[], None]
    is_graceful: Callable[[], bool]


_observer: Observer | None = None
_delay: threading.Thread | None = None  # the thread that will send a fatal signal again


class _Handler:
    """Wraps the `original` handler, which may be the default action."""

    def __init__(self, original: Any, observer: Observer) -> None:
        self.original = original
        self.is_fatal = False
        self._observer = observer
        self._is_busy = False
        self._logging_deadline: Deadline | None = None

    def __call__(self, number: int, frame: FrameType | None) -> None:
        self._observer.note(number)
        if callable(self.original):
            self.original(number, frame)
        elif not self._is_busy:
            self._is_busy = True
            # The main thread may hold a lock that steps need, so it runs during the grace period.
            needs_drain = not self.is_fatal and self._observer.is_graceful()
            self.is_fatal = True
            with suppress(RuntimeError):  # no thread can start
                if needs_drain:
                    self._resend_after(self._observer.drain, number)
                    return
                if self._must_finish_logging(frame):
                    self._resend_after(lambda: time.sleep(_LOGGING_POLL_S), number)
                    return
            self._die(number)

    def _must_finish_logging(self, frame: FrameType | None) -> bool:
        """Return whether to wait for the main thread to leave a log handler or a `print`.

        Shutdown also logs, so it avoids suspending the main thread while that holds their locks.
        """
        self._logging_deadline = self._logging_deadline or Deadline(_LOGGING_TIMEOUT_S)
        if self._logging_deadline.expired:
            return False
        modules = (caller.f_globals.get("__name__") for caller, _ in walk_stack(frame))
        return "logging" in modules or _is_output_locked()

    def _resend_after(self, wait: Callable[[], None], number: int) -> None:
        global _delay

        def resend() -> None:
            try:
                wait()
            finally:
                self._is_busy = False
                os.kill(os.getpid(), number)

        _delay = threading.Thread(target=resend, name="paxos_ray signal", daemon=True)
        _delay.start()

    def _die(self, number: int) -> None:
        try:
            if not self._observer.is_graceful():  # a repeated signal kills immediately
                _set_handler(number, _native.SIG_DFL)
            self._observer.stop()
        finally:
            _set_handler(number, _native.SIG_DFL)
            signal.raise_signal(number)
            os._exit(128 + number)  # PID 1 in a container ignores the signal


def _is_output_locked() -> bool:
    """Return whether a standard stream is locked. Python runs signal handlers during its writes."""

    def flush() -> None:
        for stream in sys.stdout, sys.stderr:
            with suppress(Exception):  # the stream may be closed, or replaced by anything
                stream.flush()

    probe = threading.Thread(target=flush, name="paxos_ray flush", daemon=True)
    probe.start()
    probe.join(_STREAM_TIMEOUT_S)
    return probe.is_alive()


def is_dying() -> bool:
    """Return whether the program has received a signal that will kill it."""
    handlers = map(_get_handler, _SIGNALS)
    return any(isinstance(handler, _Handler) and handler.is_fatal for handler in handlers)


def await_delayed_signal() -> None:
    """Wait at main thread exit so that a delayed fatal signal still kills the program."""
    while _delay is not None and _delay.is_alive():
        _delay.join()


def handle(observer: Observer) -> None:
    """Report signals to `observer` until `restore`. Does nothing outside the main thread."""
    global _observer
    if not _in_main_thread():
        return
    _observer = observer
    _native.signal = _set_wrapped
    _native.getsignal = _get_unwrapped
    for number in _SIGNALS:
        handler = _get_handler(number)
        if _needs_wrapper(number, handler):
            _set_wrapped(number, handler)


def restore() -> None:
    """Undo `handle`, if this is the main thread. The program's latest handlers stay."""
    global _observer
    if _observer is None or not _in_main_thread():
        return
    _observer = None
    for number in _wrapped_signals():
        _set_handler(number, _get_unwrapped(number))
    if _native.signal is _set_wrapped:
        _native.signal = _set_handler
    if _native.getsignal is _get_unwrapped:
        _native.getsignal = _get_handler


def _set_wrapped(number: int, handler: Any, /) -> Any:
    if _observer is not None and _needs_wrapper(number, handler):
        handler = _Handler(handler, _observer)
    return _unwrapped(_set_handler(number, handler))


def _get_unwrapped(number: int, /) -> Any:
    return _unwrapped(_get_handler(number))


def _unwrapped(handler: Any) -> Any:
    return handler.original if isinstance(handler, _Handler) else handler


def _needs_wrapper(number: int, handler: Any) -> bool:
    if number not in _SIGNALS or isinstance(handler, _Handler):
        return False
    # A program resets SIGINT so that Ctrl-C kills it even while it is running C code.
    return callable(handler) or (handler == _native.SIG_DFL and number != signal.SIGINT)


def _wrapped_signals() -> set[int]:
    return {number for number in _SIGNALS if isinstance(_get_handler(number), _Handler)}


def _in_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def _block_for_fork() -> None:
    """Block signals across a fork.

    Python drops a signal that reaches a new child while it still has the parent's handler.
    """
    handled = _wrapped_signals() - {signal.SIGINT}
    _fork.blocked = handled and handled - signal.pthread_sigmask(signal.SIG_BLOCK, handled)


def _unblock() -> None:
    if blocked := vars(_fork).pop("blocked", None):
        signal.pthread_sigmask(signal.SIG_UNBLOCK, blocked)


on_fork(ForkStep.SIGNAL_HANDLERS, in_child=restore)
on_fork(ForkStep.SIGNAL_MASK, before=_block_for_fork, in_parent=_unblock, in_child=_unblock)
