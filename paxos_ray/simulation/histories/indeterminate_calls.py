"""The calls with unknown outcomes in a search: counts and combinations. See `linearizability`."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Hashable, Iterable, Sequence
from functools import lru_cache
from itertools import combinations
from typing import Any, NamedTuple

from paxos_ray.core.errors import PaxosError
from paxos_ray.simulation.histories.history import Effect, Model, Operation

MAX_SPARE = 8
"""The maximum number of spare calls for which the search tries to replace other calls by their
sums."""

Used = tuple[int, ...]
"""For each kind of unknown call, the number that have taken effect."""

Steps = list[tuple[Any, Any]]
"""State changes: pairs of the state before and after."""


class TooManyOrders(PaxosError, RuntimeError):
    """The search has ended at its limit, so it is not known whether the history is linearizable.
    That happens if many calls with unknown outcomes differ from each other."""


class StepCounter:
    """Counts the steps of a search."""

    def __init__(self, limit: int, operations: Sequence[Operation]) -> None:
        self._limit = limit
        self._done = 0
        self._operations = operations

    def count(self, steps: int = 1) -> None:
        """Count `steps` more. Raises `TooManyOrders` at the limit."""
        self._done += steps
        if self._done > self._limit:
            unknown = sum(operation.returned is None for operation in self._operations)
            calls = f"{len(self._operations)} calls, {unknown} of them unknown"
            raise TooManyOrders(f"more than {self._limit} steps: {calls}")


class Reach(NamedTuple):
    """The minimum and maximum that unknown calls can add to a state, and the number of these
    calls."""

    low: int
    high: int
    left: int


class IndeterminateCalls:
    """The calls with unknown outcomes, by kind. `available` counts those invoked so far; `members`
    are all, in the order of their invocation."""

    def __init__(
        self, operations: Iterable[Operation], model: Model, steps_taken: StepCounter
    ) -> None:
        self._steps_taken = steps_taken
        self.kinds: dict[Hashable, int] = {}
        self.calls: list[tuple[Operation, Effect]] = []  # one of each kind
        self.of: dict[int, int] = {}  # by id of an operation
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
        """The minimum and maximum that the unused calls of `counts` can add to a state."""
        left = [(counts[kind] - used[kind]) * shift for kind, shift in self.shifts]
        return sum(d for d in left if d < 0), sum(d for d in left if d > 0)

    def reach(self, used: Used) -> Reach:
        """The `Reach` of the available and unused calls that only add."""
        left = sum(self.available[kind] - used[kind] for kind, _ in self.shifts)
        return Reach(*self.bounds(used, self.available), left)

    def longest(self, state: Any, farthest: int, reach: Reach, unlisted: bool) -> int:
        """The largest useful number of unknown calls in one step from this state. `farthest` is the
        largest difference to a state in which an open call is possible; `unlisted` says that there
        may be others.

        To make up a difference, a call is taken that adds if the difference is positive, and one
        that subtracts if it is negative. So no difference occurs twice: the calls between would
        cancel each other out.
        """
        if self._states and reach.left:
            first = bisect_left(self._states, state + reach.low)
            last = bisect_right(self._states, state + reach.high) - 1
            if first <= last:
                farthest = max(farthest, state - self._states[first], self._states[last] - state)
        most = min(reach.left, farthest + self._high - self._low) if farthest else 0
        return max(most + bool(self.others), int(unlisted))

    def near(self, state: Any, used: Used, number: int) -> list[tuple[int, Any]]:
        """The available kinds that do not only add, each with a state in which it has an effect and
        that exactly `number` calls that only add can reach."""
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
        """`used` after exactly `number` more calls that only add and lead from `state` to `to`. All
        ways are returned that contain no calls that cancel each other out, and some that do."""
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
        """Whether one of `others` makes this configuration redundant: its unused calls can do the
        same."""
        self._steps_taken.count(len(others))
        return any(self._dominates(other, used) for other in others)

    def _dominates(self, one: Used, other: Used) -> bool:
        """Whether the unused calls of `one` can do everything that the unused calls of `other` can.
        Each call that only `other` has must be a sum of calls that only `one` has."""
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
        """The selections of exactly `number` unused calls that only add, whose sum is `difference`.
        See `longest` for the order in which they are taken."""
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
    """The state changes that a call can make, as far as they can be listed."""
    if not effect.changes:
        return []
    call = operation.method, operation.arguments
    return [(before, model.step(before, *call)[0]) for before in effect.before or ()]


def plus(used: Used, kind: int, more: int) -> Used:
    """`used` with `more` calls of that kind."""
    return used if more == 0 else (*used[:kind], used[kind] + more, *used[kind + 1 :])


def _gain(operation: Operation, effect: Effect, model: Model) -> int | None:
    """What a call adds whenever it has an effect, or None if that is not always the same
    integer."""
    if effect.shift is not None or effect.before is None or len(effect.before) != 1:
        return effect.shift
    (before,) = effect.before
    after, _ = model.step(before, operation.method, operation.arguments)
    return after - before if type(before) is int and type(after) is int else None


@lru_cache(maxsize=1 << 16)
def _are_sums_of(lacks: tuple[int, ...], spare: tuple[int, ...]) -> bool:
    """Whether each of `lacks` is a sum of some numbers in `spare`, each used at most once. The
    recursion is at most as deep as `lacks` is long."""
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
