"""Checks session guarantees on a history of calls, whichever replicas have answered.

(Terry et al., "Session Guarantees for Weakly Consistent Replicated Data", 1994.) If the *version*
of the state behind each answer is known, the four guarantees are one: no answer reflects an older
state than an answer that the session had when it made the call.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from heapq import heappop, heappush
from typing import Any, NamedTuple

from paxos_ray.simulation.histories.history import Operation


class Broken(NamedTuple):
    """`after` reflects an older state than `before`, which had returned when `after` was
    invoked."""

    guarantee: str
    before: Operation
    after: Operation

    def __str__(self) -> str:
        return f"{self.guarantee}: {self.before}; then {self.after}"


def check_sessions(
    history: Iterable[Operation],
    version: Callable[[Operation], Any],
    *,
    writes: Collection[str],
    weak: Collection[str] = (),
) -> Broken | None:
    """Returns the first call, in the order of their invocation, whose answer reflects too old a
    state.

    An operation's `client` is its session. Calls of a session may overlap, if several threads make
    them; these are not compared with each other. `version` returns the version of the state that an
    answer reflects, a value of any ordered type, or None if it is unknown. `writes` are the methods
    that change objects; all others are queries. The methods in `weak` may return old states, but
    their results count for later calls.

    Calls of different objects are compared, too. If their versions cannot be compared, check each
    object separately.
    """
    sessions: dict[str, list[Operation]] = {}
    for operation in history:
        if operation.returned is not None and version(operation) is not None:
            sessions.setdefault(operation.client, []).append(operation)
    found = [_check(operations, version, writes, weak) for operations in sessions.values()]
    broken = [violation for violation in found if violation is not None]
    return min(broken, key=lambda violation: violation.after.invoked, default=None)


def _check(
    operations: list[Operation],
    version: Callable[[Operation], Any],
    writes: Collection[str],
    weak: Collection[str],
) -> Broken | None:
    in_flight: list[tuple[int, int, Operation]] = []  # by the time of their return
    newest: Operation | None = None  # the highest version that had returned
    operations = sorted(operations, key=lambda operation: operation.invoked)
    for number, operation in enumerate(operations):
        while in_flight and in_flight[0][0] < operation.invoked:
            returned = heappop(in_flight)[2]
            if newest is None or version(returned) > version(newest):
                newest = returned
        stale = newest is not None and version(operation) < version(newest)
        if stale and operation.method not in weak:
            assert newest is not None
            return Broken(_guarantee(newest, operation, writes), newest, operation)
        assert operation.returned is not None
        heappush(in_flight, (operation.returned, number, operation))
    return None


def _guarantee(before: Operation, after: Operation, writes: Collection[str]) -> str:
    wrote = before.method in writes
    if after.method in writes:
        return "monotonic writes" if wrote else "writes follow reads"
    return "read your writes" if wrote else "monotonic reads"
