"""Prevents log replay from changing the outcome of a call.

User code can depend on more than the log, especially on installed modules, which may differ after a
restart. Citizens and archives therefore record which calls to user code failed in each entry.
During replay, those calls fail again without running, and all others must succeed.
"""

from collections.abc import Callable
from typing import Any

from paxos_ray.core.position import Position
from paxos_ray.machines.replies import ERROR, RAISED, Reply, Status

Key = tuple[int, str, str]
"""Identifies a call in an entry by index (negative for timers and hooks), object and method."""

FailedCalls = dict[Key, tuple[int, Any]]
"""The failed calls of an entry, each with the status and the value of its reply."""

FailuresByEntry = dict[tuple[Position, int], FailedCalls]
"""The failed calls of all entries for which they are known, by position and stamp."""

_MISSING_MODULE = ("ImportError", "ModuleNotFoundError")


class Failures:
    """Tracks the failed calls of the entry being applied.

    `now` holds the current failures. During replay, `before` holds the original ones.
    """

    __slots__ = ("before", "now")

    def __init__(self) -> None:
        self.now: FailedCalls = {}
        self.before: FailedCalls = {}

    def run[R: Reply | None](
        self, key: Key, call: Callable[[], R], undone: bool = True
    ) -> R | Reply:
        """Return the reply from `call`, or the recorded reply if it originally failed.

        If `undone` is false, a call that raised is run again, because it may have modified its
        object.
        """
        before = self.before.get(key)
        reply: R | Reply
        if before is not None and (undone or before[0] == ERROR):
            reply = Reply(Status(before[0]), before[1])
        else:
            reply = call()
        if reply is not None and reply.status in (ERROR, RAISED):
            self.now[key] = int(reply.status), reply.value
        return reply


def replay_difference(
    position: Position, before: FailedCalls | None, now: FailedCalls
) -> str | None:
    """Describe how replaying the entry at `position` diverged, or return None.

    If the original failures are unknown (None), only a missing module counts as divergence.
    """
    for key, (status, value) in now.items():
        error = ": ".join(value if status == ERROR else value[1:3])
        if before is None and any(name in error for name in _MISSING_MODULE):
            return f"{_describe_call(key)} at position {position} cannot be repeated: {error}"
        if before is not None and key not in before:
            return f"{_describe_call(key)} succeeded at position {position}, and fails now: {error}"
    for key in before or ():
        if key not in now:
            return f"{_describe_call(key)} failed at position {position}, and does not fail now"
    return None


def _describe_call(key: Key) -> str:
    index, name, method = key
    return f"the {'timer or hook' if index < 0 else 'call'} {method} of {name!r}"
