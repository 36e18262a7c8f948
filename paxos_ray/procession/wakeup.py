"""Lets one thread wait until another wakes it."""

from threading import Lock


class Wakeup:
    """A one-shot event.

    Unlike `threading.Event`, it can be set by a finalizer, which may run in the middle of any call.
    """

    __slots__ = ("_unset",)

    def __init__(self) -> None:
        self._unset = Lock()
        self._unset.acquire()

    def set(self) -> None:
        """Wake the current or future waiter. Safe to call from any thread, even twice."""
        try:
            self._unset.release()
        except RuntimeError:  # already set
            pass

    def wait(self, timeout_s: float | None) -> bool:
        """Wait up to `timeout_s` seconds (None: forever). Returns whether the event was set."""
        return self._unset.acquire(timeout=-1 if timeout_s is None else max(0.0, timeout_s))
