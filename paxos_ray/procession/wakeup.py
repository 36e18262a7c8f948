"""Lets one thread wait until another wakes it."""

from __future__ import annotations

from threading import Lock


class Wakeup:
    """An event for one wait.

    Unlike `threading.Event`, it can be set by a finalizer, which may run in the middle of any call.
    `SimpleQueue` allows that, too, but in Python 3.11 its `get` never returns if the thread is held
    up for longer than the timeout."""

    __slots__ = ("_unset",)

    def __init__(self) -> None:
        self._unset = Lock()
        self._unset.acquire()

    def set(self) -> None:
        """End the wait, now or when it begins. Any thread may call this, also twice."""
        try:
            self._unset.release()
        except RuntimeError:  # it is set already
            pass

    def wait(self, timeout_s: float | None) -> bool:
        """Wait at most `timeout_s` seconds (None: no limit). Returns whether it was set."""
        return self._unset.acquire(timeout=-1 if timeout_s is None else max(0.0, timeout_s))
