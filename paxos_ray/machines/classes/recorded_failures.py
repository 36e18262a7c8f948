"""Keeps a replay of the log from changing the outcome of a call.

Users' code can depend on more than the log, above all on installed modules, which may differ at the
next start. So citizens and archives record, for each entry, which calls of that code failed. In a
replay those calls fail again without being run, and all others must succeed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from paxos_ray.core.position import Position
from paxos_ray.machines.replies import ERROR, RAISED, Reply, Status

Key = tuple[int, str, str]
"""A call within an entry: its index, which is negative for timers and hooks, the object and the
method."""

FailedCalls = dict[Key, tuple[int, Any]]
"""The failed calls of an entry, each with the status and the value of its reply."""

FailuresByEntry = dict[tuple[Position, int], FailedCalls]
"""The failed calls of all entries for which they are known, by position and stamp."""

_MISSING_MODULE = ("ImportError", "ModuleNotFoundError")

R = TypeVar("R", bound=Reply | None)


class Failures:
    """The failed calls of the entry that is being applied.

    `now` has them. In a replay, `before` has those of the first time."""

    __slots__ = ("before", "now")

    def __init__(self) -> None:
        self.now: FailedCalls = {}
        self.before: FailedCalls = {}

    def run(self, key: Key, call: Callable[[], R], undone: bool = True) -> R | Reply:
        """The reply of `call`, or that of its earlier failure. If an exception is not `undone`, the
        call is made again, since it may have changed its object."""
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
    """How the replay of the entry at `position` differs from the first time; None if it does not.

    If the earlier failures are not known (None), only a missing module counts."""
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
