"""The counterexample for a history that is not linearizable: the calls that have no valid order."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from paxos_ray.simulation.histories.history import Operation

WIDTH = 40
"""Characters in the timeline."""

MAX_ROWS = 30
"""The maximum number of rows, and of states, that are shown. The others are counted."""

MAX_TAKEN = 5
"""The maximum number of calls that are shown for a state."""


class Beginning(NamedTuple):
    """A possible state at the beginning of a window, and the calls open at that time that had
    already taken effect and led to it."""

    state: Hashable
    taken: tuple[Operation, ...] = ()

    def __str__(self) -> str:
        if not self.taken:
            return repr(self.state)
        shown = ", ".join(
            f"{operation.client}: {operation.call}" for operation in self.taken[:MAX_TAKEN]
        )
        more = len(self.taken) - MAX_TAKEN
        return f"{self.state!r} after {shown}{f' and {more} more' if more > 0 else ''}"


@dataclass(frozen=True, slots=True)
class Window:
    """Why a history is not linearizable. `str()` returns a table.

    `culprit` is the call whose return is the first event that cannot be explained: the history up
    to just before it has a valid order. (If finding that takes too many steps, it is one of the
    calls that were open then and returned later.) The window lasts from the culprit's invocation to
    its return.

    `operations` are all calls that were open at some time in the window. Calls with unknown
    outcomes are included, unless they must have taken effect earlier or could have no effect.
    `beginnings` are the possible states at the start of the window, according to all results up to
    its end, with the calls that led there. Of equivalent unknown calls, the first ones are named.

    From none of these states is there a valid order of the window's other calls. No shorter window
    has this property. Nothing is said about later calls. The culprit need not be the faulty call:
    an earlier answer may be wrong, which only this return contradicts.
    """

    culprit: Operation
    operations: tuple[Operation, ...]
    beginnings: tuple[Beginning, ...]

    @property
    def states(self) -> tuple[Hashable, ...]:
        """The states of the beginnings, without duplicates."""
        return tuple(dict.fromkeys(beginning.state for beginning in self.beginnings))

    @classmethod
    def of(
        cls, culprit: Operation, history: Iterable[Operation], beginnings: Sequence[Beginning]
    ) -> Window:
        """The window of a culprit in the history of its object. Unknown calls that have taken
        effect in all beginnings are left out."""
        end = culprit.returned
        assert end is not None
        spent = set.intersection(
            *({id(o) for o in beginning.taken if o.returned is None} for beginning in beginnings)
        )
        operations = [
            operation
            for operation in history
            if operation.invoked <= end
            and (operation.returned is None or operation.returned >= culprit.invoked)
            and id(operation) not in spent
        ]
        operations.sort(key=lambda operation: operation.invoked)
        without_spent = [
            Beginning(state, tuple(o for o in taken if id(o) not in spent))
            for state, taken in beginnings
        ]
        return cls(culprit, tuple(operations), tuple(sorted(without_spent, key=repr)))

    def __str__(self) -> str:
        begin, end = self.culprit.invoked, self.culprit.returned
        assert end is not None
        states = "; ".join(map(str, self.beginnings[:MAX_ROWS]))
        left = len(self.beginnings) - MAX_ROWS
        more = f" and {left} more" if left > 0 else ""
        shown = _nearest(self.operations, self.culprit)
        left_out = len(self.operations) - len(shown)
        rows = [
            (
                ("> " if operation is self.culprit else "  ") + operation.client,
                operation.call,
                "unknown" if operation.returned is None else repr(operation.result),
                _bar(operation, begin, end),
            )
            for operation in shown
        ]
        widths = [max(len(row[column]) for row in rows) for column in range(3)]
        lines = [
            f"{self.culprit.object!r} is not linearizable: from {begin} to {end} there is no order",
            f"possible states at {begin}: {states}{more}",
        ]
        lines += ["  ".join([*map(str.ljust, row[:3], widths), row[3]]).rstrip() for row in rows]
        if left_out:
            lines.append(f"  and {left_out} more calls of unknown outcome or that were open")
        return "\n".join(lines)


def _nearest(operations: Sequence[Operation], culprit: Operation) -> list[Operation]:
    """At most `MAX_ROWS` operations. Those with known outcomes are preferred, then the latest
    ones."""
    ranked = sorted(
        operations,
        key=lambda o: (o is not culprit, o.returned is None, -o.invoked),
    )
    return sorted(ranked[:MAX_ROWS], key=lambda o: o.invoked)


def _bar(operation: Operation, begin: int, end: int) -> str:
    """The time in which the operation was open, `├──┤`, with `…` where it exceeds the window."""
    span = max(1, end - begin)
    last = WIDTH - 1
    first = max(0, (operation.invoked - begin) * last // span)
    until = last if operation.returned is None else (operation.returned - begin) * last // span
    until = min(last, max(until, first))
    bar = ["─"] * (until - first + 1)
    bar[0] = "…" if operation.invoked < begin else "├"
    if operation.returned is None or operation.returned > end:
        bar[-1] = "…"
    elif until > first:
        bar[-1] = "┤"
    return " " * first + "".join(bar)
