"""Base classes for local copies. Each copy follows its object in its own thread."""

import threading
import time
import weakref
from collections.abc import Callable
from typing import Any, Self

from paxos_ray.client import blocking
from paxos_ray.client.outages import timed_out
from paxos_ray.wire.errors import EntryGone, IslandShutDown, Overloaded, TimedOut

_RETRY_DELAY_S = 0.5  # after a transient error


class ObjectReplaced(Exception):
    """The object was retired, and its name may belong to a new one, so the copy starts over."""


class CopyFollower:
    """Follows an object until the follower is closed or the island shuts down.

    The `changed` condition is notified whenever the copy changes.
    """

    def __init__(self) -> None:
        self.changed = threading.Condition()
        self.last_error: Exception | None = None  # the latest transient error
        self.ended: Exception | None = None
        self._source: Any = None
        self._closed = False

    def _open(self) -> Any:
        """Open the source of changes, a context manager that `close` can end at any time."""
        raise NotImplementedError

    def _follow(self, source: Any) -> None:
        """Build the copy and keep it up to date until `source` ends. Raises `ObjectReplaced`."""
        raise NotImplementedError

    def close(self) -> None:
        """Stop following."""
        self._closed = True  # before reading `_source`: `run` does the two in reverse order
        if self._source is not None:
            self._source.close()

    def run(self) -> None:
        """Follow the object until the follower is closed or fails permanently."""
        while not self._closed and self.ended is None:
            try:
                with self._open() as self._source:
                    if not self._closed:
                        self._follow(self._source)
                self._end(IslandShutDown("the island was shut down"))
            except EntryGone, ObjectReplaced:
                continue  # `EntryGone` means that this follower was too slow
            except (TimedOut, Overloaded) as error:
                self.last_error = error
                time.sleep(_RETRY_DELAY_S)
            except Exception as error:  # noqa: BLE001 - re-raised to the copy's readers
                self._end(error)

    def _end(self, error: Exception) -> None:
        with self.changed:
            if not self._closed:
                self.ended = error
            self.changed.notify_all()


class LocalView:
    """The reader-facing part of a local copy."""

    def _start(self, follower: CopyFollower, name: str) -> None:
        """Start following the named object."""
        self._end = weakref.finalize(self, follower.close)  # also runs on garbage collection
        self._end.atexit = False  # see `program_end`
        threading.Thread(target=follower.run, name=f"copy of {name}", daemon=True).start()

    @staticmethod
    def _wait_until(
        follower: CopyFollower,
        predicate: Callable[[], object],
        limit_s: float | None,
        timeout_message: str,
    ) -> None:
        """Wait until `predicate` returns a true value.

        Raises `TimedOut` with `timeout_message` after `limit_s` seconds. If an error ended the
        copy, raises that error.
        """

        def attempt(wait_s: float | None) -> bool:
            with follower.changed:
                outcome = follower.changed.wait_for(lambda: follower.ended or predicate(), wait_s)
            return bool(outcome)

        if not blocking.wait(attempt, limit_s):
            cause = "" if follower.last_error is None else f" ({follower.last_error})"
            raise timed_out(f"{timeout_message}{cause}")
        if follower.ended is not None:
            raise follower.ended.with_traceback(None)

    def __reduce__(self) -> Any:
        raise TypeError("a local copy cannot be pickled: pass the object instead")

    def close(self) -> None:
        """Stop updating the copy, which keeps its contents. Safe to call more than once."""
        self._end()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
