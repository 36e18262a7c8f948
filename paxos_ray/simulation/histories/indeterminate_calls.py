"""Counts and combines calls with unknown outcomes. See `linearizability`."""

from bisect import bisect_left, bisect_right
from collections.abc import Hashable, Iterable, Sequence
from functools import lru_cache
from itertools import combinations
from typing import Any, NamedTuple

from paxos_ray.core.errors import PaxosError
from paxos_ray.simulation.histories.history import Effect, Model, Operation

MAX_SPARE = 8
"""The most spare calls whose sums the search tries as substitutes for other calls."""

Used = tuple[int, ...]
"""For each kind of unknown call, the number that have taken effect."""

Steps = list[tuple[Any, Any]]
"""State changes: pairs of the state before and after."""


class TooManyOrders(PaxosError, RuntimeError):
    """The search reached its limit without deciding whether the history is linearizable.

    This happens when many distinct calls have unknown outcomes.
    """


class StepCounter:
    """Counts the steps of a search."""

    def __init__(self, limit: int, operations: Sequence[Operation]) -> None:
        self._limit = limit
        self._done = 0
        self._operations = operations

    def count(self, steps: int = 1) -> None:
        """Add `steps` to the count. Raises `TooManyOrders` if it exceeds the limit."""
        self._done += steps
        if self._done > self._limit:
            unknown = sum(operation.returned is None for operation in self._operations)
            calls = f"{len(self._operations)} calls, {unknown} of them unknown"
            raise TooManyOrders(f"more than {self._limit} steps: {calls}")


class Reach(NamedTuple):
    """The least and most that unknown calls can add to a state, and their count."""

    low: int
    high: int
    left: int


class IndeterminateCalls:
    """The calls with unknown outcomes, grouped by kind.

    `available` counts the calls invoked so far. `members` lists all calls in invocation order.
    """

    def __init__(
        self, operations: Iterable[Operation], model: Model, steps_taken: StepCounter
    ) -> None:
        self._steps_taken = steps_taken
        self.kinds: dict[Hashable, int] = {}
        self.calls: list[tuple[Operation, Effect]] = []  # one of each kind
        self.of: dict[int, int] = {}  # id(operation) -> kind
        self.total: list[int] = []
        self.members: list[list[Operation]] = []
        for operation in sorted(operations, key=lambda operation: operation.invoked):
            effect = model.effect(operation.method, operation.arguments, operation.outcome)
            if operation.returned is not None or not effect.changes:
                continue
            shift = effect.shift
            key = (operation.method, operation.arguments) if shift is None else shift
            kind = self.kinds.setdefault(key, len(self.kinds))
            if kind == len(self.calls):
                self.calls.append((operation, effect))
                self.total.append(0)
                self.members.append([])
            self.total[kind] += 1
            self.members[kind].append(operation)
            self.of[id(operation)] = kind
        self.available = [0] * len(self.calls)
        self.steps = [steps_of(operation, effect, model) for operation, effect in self.calls]
        self.unlisted = any(e.shift is None and e.before is None for _, e in self.calls)
        self._gains = [_gain(operation, effect, model) for operation, effect in self.calls]
        self._ways: dict[tuple[int, int, Used], list[Used]] = {}
        self.shifts = [(k, e.shift) for k, (_, e) in enumerate(self.calls) if e.shift is not None]
        self.others = [k for k, (_, e) in enumerate(self.calls) if e.shift is None]
        # The states in which the other kinds have an effect, if these are listed.
        self._at: dict[Hashable, list[int]] = {}
        for kind in self.others:
            for state in self.calls[kind][1].before or ():
                self._at.setdefault(state, []).append(kind)
        self._states: list[Any] = sorted(self._at) if self.shifts else []
        self._low = min((shift for _, shift in self.shifts if shift < 0), default=0)
        self._high = max((shift for _, shift in self.shifts if shift > 0), default=0)

    def bounds(self, used: Used, counts: list[int]) -> tuple[int, int]:
        """Return the least and most that the unused calls in `counts` can add to a state."""
        left = [(counts[kind] - used[kind]) * shift for kind, shift in self.shifts]
        return sum(d for d in left if d < 0), sum(d for d in left if d > 0)

    def reach(self, used: Used) -> Reach:
        """Return the `Reach` of the available, unused additive calls."""
        left = sum(self.available[kind] - used[kind] for kind, _ in self.shifts)
        return Reach(*self.bounds(used, self.available), left)

    def longest(self, state: Any, farthest: int, reach: Reach, unlisted: bool) -> int:
        """Return the largest useful number of unknown calls in one step from `state`.

        `farthest` is the largest distance to a state in which an open call is possible. `unlisted`
        indicates that there may be other such states.

        To close a difference, the search picks a call that adds if the difference is positive, and
        one that subtracts if it is negative. No difference occurs twice, since the calls in between
        would cancel out.
        """
        if self._states and reach.left:
            first = bisect_left(self._states, state + reach.low)
            last = bisect_right(self._states, state + reach.high) - 1
            if first <= last:
                farthest = max(farthest, state - self._states[first], self._states[last] - state)
        most = min(reach.left, farthest + self._high - self._low) if farthest else 0
        return max(most + bool(self.others), int(unlisted))

    def near(self, state: Any, used: Used, number: int) -> list[tuple[int, Any]]:
        """Return the available non-additive kinds, each with a state where it has an effect.

        Includes only states within reach of exactly `number` additive calls.
        """
        if number == 0:
            states = [state]
        else:
            first = bisect_left(self._states, state + number * self._low)
            states = self._states[first : bisect_right(self._states, state + number * self._high)]
        return [
            (kind, to)
            for to in states
            for kind in self._at.get(to, ())
            if used[kind] < self.available[kind]
        ]

    def ways(self, to: Any, state: Any, used: Used, number: int) -> list[Used]:
        """Return the ways to get from `state` to `to` with exactly `number` additive calls.

        Each way is an updated copy of `used`. The result includes every way in which no calls
        cancel out, and some in which they do.
        """
        if number < 1 or not self.shifts:
            return []
        difference = to - state
        if not self._low * number <= difference <= self._high * number:
            return []
        left = tuple(min(number, self.available[kind] - used[kind]) for kind, _ in self.shifts)
        key = (difference, number, left)
        if key not in self._ways:
            self._ways[key] = self._sums(difference, number, left)
        return [tuple(map(int.__add__, used, more)) for more in self._ways[key]]

    def is_dominated(self, used: Used, others: list[Used]) -> bool:
        """Return whether the unused calls of one of `others` make `used` redundant."""
        self._steps_taken.count(len(others))
        return any(self._dominates(other, used) for other in others)

    def _dominates(self, one: Used, other: Used) -> bool:
        """Return whether the unused calls in `one` can do everything those in `other` can.

        Each call that only `other` has must be a sum of calls that only `one` has.
        """
        lacks: list[int] = []
        spare: list[int] = []
        for kind in [kind for kind, more in enumerate(one) if more != other[kind]]:
            gain, more = self._gains[kind], one[kind] - other[kind]
            if more > 0:
                if gain is None:
                    return False
                lacks += [gain] * more
            elif self.calls[kind][1].shift is not None and gain is not None:
                spare += [gain] * -more
        if not lacks:
            return True
        if len(lacks) > len(spare) or len(spare) > MAX_SPARE:
            return False
        return _are_sums_of(tuple(sorted(lacks)), tuple(sorted(spare)))

    def _sums(self, difference: int, number: int, left: Used) -> list[Used]:
        """Return the sets of exactly `number` unused additive calls that sum to `difference`.

        See `longest` for the order in which calls are picked.
        """
        found = []
        first = (difference, (0,) * len(self.calls))
        stack, seen = [(*first, number)], {first}
        while stack:
            self._steps_taken.count()
            missing, taken, rest = stack.pop()
            if missing == 0 or rest == 0:
                if missing == rest == 0:
                    found.append(taken)
                continue
            if not self._low * rest <= missing <= self._high * rest:
                continue
            for (kind, shift), most in zip(self.shifts, left, strict=True):
                if (shift > 0) == (missing > 0) and taken[kind] < most:
                    after = (missing - shift, plus(taken, kind, 1))
                    if after not in seen:
                        seen.add(after)
                        stack.append((*after, rest - 1))
        return sorted(found)


def steps_of(operation: Operation, effect: Effect, model: Model) -> Steps:
    """Return the state changes that a call can make, where they can be enumerated."""
    if not effect.changes:
        return []
    call = operation.method, operation.arguments
    return [(before, model.step(before, *call)[0]) for before in effect.before or ()]


def plus(used: Used, kind: int, more: int) -> Used:
    """Return `used` with the count for `kind` increased by `more`."""
    return used if more == 0 else (*used[:kind], used[kind] + more, *used[kind + 1 :])


def _gain(operation: Operation, effect: Effect, model: Model) -> int | None:
    """Return the fixed integer that a call adds whenever it has an effect, or None."""
    if effect.shift is not None or effect.before is None or len(effect.before) != 1:
        return effect.shift
    (before,) = effect.before
    after, _ = model.step(before, operation.method, operation.arguments)
    return after - before if type(before) is int and type(after) is int else None


@lru_cache(maxsize=1 << 16)
def _are_sums_of(lacks: tuple[int, ...], spare: tuple[int, ...]) -> bool:
    """Return whether each number in `lacks` is a sum of numbers in `spare`.

    Each spare number is used at most once. The recursion depth is at most the length of `lacks`.
    """
    if not lacks:
        return True
    for number in range(1, len(spare) - len(lacks) + 2):
        for selection in combinations(spare, number):
            if sum(selection) == lacks[0]:
                rest = list(spare)
                for summand in selection:
                    rest.remove(summand)
                if _are_sums_of(lacks[1:], tuple(rest)):
                    return True
    return False
