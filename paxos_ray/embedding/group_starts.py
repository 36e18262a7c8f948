"""Decides when the groups of an embedded island get their hosts.

The stored code of a group may be from before an edit. So a group waits until the program passes its
class, or uses it without one. A use by a method or a step is not the program's decision: open runs
go on as soon as their own class is passed, perhaps a few lines before that of the group that they
call. Such a use counts only when the program seems to have passed all its classes.
"""

from __future__ import annotations

import logging
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from traceback import walk_stack
from typing import Final

from paxos_ray.embedding.reloaders import is_reloader
from paxos_ray.machines.errors import InvalidClass, format_error
from paxos_ray.machines.values.reprs import escaped

log = logging.getLogger("paxos_ray")

QUIET_S: Final = 5.0
"""A program has passed all its classes if it has passed none for this time."""

MAX_IMPORT_S: Final = 60.0
"""A program gets up to this time while it imports a module, which may be waiting for a run."""


class GroupStarts:
    """The groups that may have hosts. For any thread."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self.started: set[str] = set()
        self._clock = clock
        self._lock = threading.Lock()
        self._used: set[str] = set()
        self._used_by_actors: set[str] = set()
        self._deploying = Counter[str]()
        self._written: dict[str, int] = {}  # the version that each deployment waits for
        self._postponed: dict[str, Callable[[], bool]] = {}
        self._failures: dict[str, str] = {}  # why the class of a group was refused
        self._passed_at = clock()
        self._wants_all = False

    def note_use(self, group: str, is_by_actor: bool) -> bool:
        """Returns whether this is news."""
        uses = self._used_by_actors if is_by_actor else self._used
        is_new = group not in uses
        uses.add(group)
        return is_new

    def want_all(self) -> None:
        """All groups count as used, also later ones."""
        self._wants_all = True

    @contextmanager
    def deploying(self, group: str) -> Iterator[None]:
        """See `ProgramHosts.deploying`."""
        with self._lock:
            self._deploying[group] += 1
        failure: BaseException | None = None
        try:
            yield
        except BaseException as error:
            failure = error
            raise
        finally:
            with self._lock:
                self._deploying -= Counter([group])
                self._passed_at = self._clock()
                is_written = self._written.pop(group, None) is not None
                if is_written and not isinstance(failure, InvalidClass):
                    self.started.add(group)
                if failure is None or group in self.started:
                    self._failures.pop(group, None)
                else:
                    self._failures[group] = format_error(failure)
            del failure

    def note_written(self, group: str, version: int) -> None:
        """See `ProgramHosts.start_version`."""
        self._written[group] = version

    def postpone(self, group: str, is_ready: Callable[[], bool]) -> None:
        """A group was passed, but its code needs more of the program. It starts when that
        `is_ready`, or else as after a use by an actor."""
        self._postponed[group] = is_ready
        self._used_by_actors.add(group)

    def allows(self, group: str, version: int) -> bool:
        """Whether a group may have a host with this version."""
        with self._lock:
            return group in self.started or self._written.get(group) == version

    def is_dormant(self, group: str) -> bool:
        """Whether a group has no hosts because the program has neither passed nor used it."""
        with self._lock:
            return group not in self.started and group not in self._written

    def start_if_used(self, group: str) -> None:
        """Let a group start with its stored code, if the time for that has come."""
        with self._lock:
            if group in self.started or group in self._deploying or not self._is_due(group):
                return
            self.started.add(group)
            self._postponed.pop(group, None)
            failure = self._failures.pop(group, None)
        if failure is not None:
            log.warning(
                "the actors %r start with their earlier code, because they are needed, and the "
                "class that this program has passed was not deployed: %s",
                group,
                escaped(failure.partition("\n")[0]),
            )

    def _is_due(self, group: str) -> bool:
        if self._wants_all or group in self._used:
            return True
        if group in self._postponed and self._postponed[group]():
            return True
        if group not in self._used_by_actors:
            return False
        quiet_s = self._clock() - self._passed_at
        if quiet_s < QUIET_S or is_reloader():
            return False
        return quiet_s >= MAX_IMPORT_S or not (self._deploying or _is_importing())


def _is_importing() -> bool:
    """Whether the main thread is importing a module."""
    innermost = sys._current_frames().get(threading.main_thread().ident or 0)  # noqa: SLF001
    frames = walk_stack(innermost) if innermost else ()
    return any(frame.f_code.co_name == "_find_and_load" for frame, _ in frames)
