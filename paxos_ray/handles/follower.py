"""What copies of an object in this process have in common: each follows the object by itself, in a
thread of its own."""

from __future__ import annotations

import threading
import time
import weakref
from collections.abc import Callable
from typing import Any, Self

from paxos_ray.wire.errors import EntryGone, IslandShutDown, Overloaded, TimedOut

_AGAIN_S = 0.5  # after an error that may pass


class BeginAgain(Exception):
    """What was followed is another one now, so the copy begins again."""


class Follower:
    """Follows an object until it is closed, or the island ends. `changed` is notified of each
    change of the copy."""

    def __init__(self) -> None:
        self.changed = threading.Condition()
        self.problem: Exception | None = None  # it may pass
        self.ended: Exception | None = None
        self._news: Any = None
        self._closed = False

    def _open(self) -> Any:
        """The news to follow: a context manager that `close` can end at any moment."""
        raise NotImplementedError

    def _follow(self, news: Any) -> None:
        """Make the copy, and keep it up to date until `news` ends. Raises `BeginAgain`."""
        raise NotImplementedError

    def close(self) -> None:
        """Stop following."""
        self._closed = True  # before the look: `run` does so in reverse order
        if self._news is not None:
            self._news.close()

    def run(self) -> None:
        """Follow the object until the end."""
        while not self._closed and self.ended is None:
            try:
                with self._open() as self._news:
                    if not self._closed:
                        self._follow(self._news)
                self._end(IslandShutDown("the island was shut down"))
            except (EntryGone, BeginAgain):
                continue  # in the first case, it was too slow
            except (TimedOut, Overloaded) as error:
                self.problem = error
                time.sleep(_AGAIN_S)
            except Exception as error:  # noqa: BLE001 - its readers get it
                self._end(error)

    def _end(self, error: Exception) -> None:
        with self.changed:
            if not self._closed:
                self.ended = error
            self.changed.notify_all()


class Following:
    """The part of a copy that its readers hold."""

    def _begin(self, follower: Follower, what: str) -> None:
        """Start to follow the object called `what`."""
        self._end = weakref.finalize(self, follower.close)  # also if it is garbage collected
        self._end.atexit = False  # see `program_end`
        threading.Thread(target=follower.run, name=f"copy of {what}", daemon=True).start()

    @staticmethod
    def _await(
        follower: Follower, look: Callable[[], object], limit_s: float | None, late: str
    ) -> None:
        """Wait until `look` returns something true. Raises `TimedOut` with the message `late` after
        `limit_s` seconds, and the error that has ended the copy."""
        with follower.changed:
            there = follower.changed.wait_for(lambda: follower.ended or look(), limit_s)
        if not there:
            why = "" if follower.problem is None else f" ({follower.problem})"
            raise TimedOut(f"{late}{why}")
        if follower.ended is not None:
            raise follower.ended

    def __reduce__(self) -> Any:
        raise TypeError("a local copy cannot be pickled: pass the object instead")

    def close(self) -> None:
        """Stop following. The copy stays as it is. Further calls do nothing."""
        self._end()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
