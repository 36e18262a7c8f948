"""Checks a history's session guarantees, regardless of which replicas responded.

See Terry et al., "Session Guarantees for Weakly Consistent Replicated Data", 1994. If the *version*
of the state behind each response is known, the four guarantees reduce to one: no response reflects
an older state than a response that the session had already received when it made the call.
"""

from collections.abc import Callable, Collection, Iterable
from heapq import heappop, heappush
from typing import Any, NamedTuple

from paxos_ray.simulation.histories.history import Operation


class Broken(NamedTuple):
    """A violated session guarantee.

    `after` reflects an older state than `before`, which had already returned when `after` was
    invoked.
    """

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
    """Find the first call, in invocation order, whose response reflects a stale state.

    An operation's `client` is its session. A session's calls may overlap if several threads make
    them. Overlapping calls are not compared with each other, but calls on different objects are. If
    the objects' versions are not comparable, check each object separately.

    Args:
        history: The operations to check.
        version: Returns the version of the state that a response reflects, as a value of any
            ordered type, or None if it is unknown.
        writes: The methods that modify objects. All others are queries.
        weak: The methods that may return stale states. Their results still constrain later calls.

    Returns:
        The violation, or None if there is none.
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
    in_flight: list[tuple[int, int, Operation]] = []  # ordered by return time
    newest: Operation | None = None  # the returned call with the highest version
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
