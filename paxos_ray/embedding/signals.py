"""Observes the signals that stop a program with an embedded island.

Exit handlers are not enough. Python runs none after SIGTERM or SIGHUP, and a server closes the
clients that steps use long before it exits. So each signal's handler is wrapped.

The wrapper has to be permanent and invisible: uvicorn may install its handlers after `embed`, and
`asyncio.run` and Trio handle Ctrl-C only if they find `signal.default_int_handler`. Python has no
hook for that (event loops own the only wakeup descriptor). So the functions behind `signal.signal`
and `signal.getsignal` are replaced by ones that add and hide the wrapper."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any, NamedTuple

_SIGNALS = signal.SIGINT, signal.SIGTERM, signal.SIGHUP

_native: Any = sys.modules["_signal"]
_set_handler = _native.signal
_get_handler = _native.getsignal

_fork = threading.local()


class Observer(NamedTuple):
    """`note` receives each signal. `stop` is called before a signal kills the program. A repeated
    signal does not wait for that, unless `is_graceful` returns True."""

    note: Callable[[int], None]
    stop: Callable[[], None]
    is_graceful: Callable[[], bool]


_observer: Observer | None = None


class _Handler:
    """Wraps the `original` handler, which may be the default action."""

    def __init__(self, original: Any, observer: Observer) -> None:
        self.original = original
        self._observer = observer
        self._is_stopping = False

    def __call__(self, number: int, frame: FrameType | None) -> None:
        self._observer.note(number)
        if callable(self.original):
            self.original(number, frame)
        elif not self._is_stopping:
            self._is_stopping = True
            try:
                if not self._observer.is_graceful():
                    _set_handler(number, _native.SIG_DFL)
                self._observer.stop()
            finally:
                _set_handler(number, _native.SIG_DFL)
                signal.raise_signal(number)
                os._exit(128 + number)  # the first process of a container is immune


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
    """Python drops a signal that reaches a new child while it still has the parent's handler."""
    handled = _wrapped_signals() - {signal.SIGINT}
    _fork.blocked = handled and handled - signal.pthread_sigmask(signal.SIG_BLOCK, handled)


def _unblock() -> None:
    if blocked := vars(_fork).pop("blocked", None):
        signal.pthread_sigmask(signal.SIG_UNBLOCK, blocked)


def _restore_in_child() -> None:
    restore()
    _unblock()


os.register_at_fork(
    before=_block_for_fork, after_in_parent=_unblock, after_in_child=_restore_in_child
)
