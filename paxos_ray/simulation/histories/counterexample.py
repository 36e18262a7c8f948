"""Counterexamples to linearizability: sets of calls that have no valid order."""

from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from paxos_ray.simulation.histories.history import Operation

WIDTH = 40
"""The timeline width, in characters."""

MAX_ROWS = 30
"""The maximum number of rows or states to show. The rest are only counted."""

MAX_TAKEN = 5
"""The maximum number of calls that are shown for a state."""


class Beginning(NamedTuple):
    """A possible state at the start of a window.

    `taken` lists the calls that were still open but had already taken effect to produce the state.
    """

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
    """Explains why a history is not linearizable. `str()` returns a table.

    The window spans from the culprit's invocation to its return. The window's other calls have no
    valid order from any of the starting states, and no shorter window has this property. It says
    nothing about later calls. The culprit is not necessarily the faulty call: its return may just
    be the first to contradict an earlier wrong result.

    Attributes:
        culprit: The call whose return is the first event that cannot be explained. The history up
            to just before it has a valid order. If finding that call takes too many steps, this is
            one of the calls that were open at that point and returned later.
        operations: All calls that were open at any time in the window. Calls with unknown outcomes
            are included unless they must have taken effect earlier or could have no effect.
        beginnings: The possible states at the start of the window, given all results up to its end,
            with the calls that produced them. Among equivalent unknown calls, the earliest are
            listed.
    """

    culprit: Operation
    operations: tuple[Operation, ...]
    beginnings: tuple[Beginning, ...]

    @property
    def states(self) -> tuple[Hashable, ...]:
        """The distinct states in `beginnings`."""
        return tuple(dict.fromkeys(beginning.state for beginning in self.beginnings))

    @classmethod
    def of(
        cls, culprit: Operation, history: Iterable[Operation], beginnings: Sequence[Beginning]
    ) -> Window:
        """Build a culprit's window from its object's history.

        Omits unknown calls that have taken effect in every starting state.
        """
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
    """Return up to `MAX_ROWS` operations, preferring known outcomes, then recent ones."""
    ranked = sorted(
        operations,
        key=lambda o: (o is not culprit, o.returned is None, -o.invoked),
    )
    return sorted(ranked[:MAX_ROWS], key=lambda o: o.invoked)


def _bar(operation: Operation, begin: int, end: int) -> str:
    """Draw an operation's duration as `├──┤`, with `…` where it exceeds the window."""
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
