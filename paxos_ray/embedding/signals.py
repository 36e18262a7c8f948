"""Makes SIGTERM and SIGHUP orderly ends of a program that has embedded an island.

Exit handlers do not suffice. Python calls none at these signals, and a server such as uvicorn
handles them, and then raises them again without any handler."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any

_SIGNALS = signal.SIGTERM, signal.SIGHUP

_fork = threading.local()


class _Handler:
    """Takes the place of the `original` handler, which may be the default."""

    def __init__(self, original: Any, note: Callable[[], None], stop: Callable[[], None]) -> None:
        self.original = original
        self._note = note
        self._stop = stop

    def __call__(self, number: int, frame: FrameType | None) -> None:
        self._note()
        if callable(self.original):
            self.original(number, frame)
        elif _own_handler(number):  # else a later handler only passes the signal on
            signal.signal(number, signal.SIG_DFL)  # a second one does not wait
            try:
                self._stop()
            finally:
                signal.raise_signal(number)
                os._exit(128 + number)  # the first process of a container is immune


def handle(note: Callable[[], None], stop: Callable[[], None]) -> None:
    """Call `note` at each of the signals, and then `stop` if it ends the program at once. Only the
    main thread can arrange that."""
    for number in _SIGNALS if _in_main_thread() else ():
        present = signal.getsignal(number)
        if present is signal.SIG_DFL or (callable(present) and not _own_handler(number)):
            signal.signal(number, _Handler(present, note, stop))


def restore() -> None:
    """Undo `handle`, if this is the main thread. A later handler of other code stays."""
    for number in _SIGNALS if _in_main_thread() else ():
        if handler := _own_handler(number):
            signal.signal(number, handler.original)


def _own_handler(number: int) -> _Handler | None:
    present = signal.getsignal(number)
    return present if isinstance(present, _Handler) else None


def _in_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def _block_for_fork() -> None:
    """Python drops a signal that reaches a new child while it still has the parent's handler."""
    handled = {number for number in _SIGNALS if _own_handler(number)}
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
