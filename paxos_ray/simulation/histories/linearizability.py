"""Checks whether a history is linearizable.

A history is linearizable if each call could have taken effect at a single instant between its
invocation and its return.

This is the search of Wing & Gong ("Testing and verifying concurrent objects", 1993) with Lowe's
memoization and just-in-time linearization ("Testing for linearizability", 2017). It processes
events in time order and keeps all *configurations* that explain the history so far. A configuration
is an object state plus the open calls that have taken effect. A call takes effect only when a
return requires it. The history is not linearizable if no configuration explains a return. The
search adds these optimizations:

1. Each object is checked separately.
2. A call that does not change the state takes effect as soon as its result matches.
3. Calls with unknown outcomes stay open forever, and each could double the number of
   configurations. Equivalent calls are therefore not distinguished: a configuration only counts how
   many of each kind it has used. Calls without an effect are never used. If two configurations
   differ only in these counts, one is dropped if the other's unused calls can do everything that
   its own can.
4. Unknown *additive* calls, which only add to the state, commute. Instead of trying them one by
   one, the search computes the combinations that lead to a state in which another call is possible.
5. Configurations that use few unknown calls are tried first. A pass keeps only configurations that
   use at most `SLACKS` more than the minimum. If they explain the whole history, it is
   linearizable. Otherwise, the next pass keeps more. Only a complete pass, which drops none, can
   refute the history.
6. A complete pass uses an unknown call only if every open call can still reach a state that gives
   its result. This looks ahead to later returns, so finding the first unexplained return takes
   additional passes that ignore them.

If the search still takes too long, it raises `TooManyOrders` after `LIMIT` steps.
"""

from collections.abc import Iterable, Iterator, Sequence
from heapq import heappop, heappush
from itertools import count
from typing import Any, NamedTuple

from paxos_ray.simulation.histories.counterexample import Beginning, Window
from paxos_ray.simulation.histories.history import CounterModel, Effect, Model, Operation, by_object
from paxos_ray.simulation.histories.indeterminate_calls import (
    IndeterminateCalls,
    StepCounter,
    Steps,
    TooManyOrders,
    Used,
    plus,
    steps_of,
)

__all__ = ["LIMIT", "TooManyOrders", "check"]

LIMIT = 2_000_000
"""The maximum number of search steps per object.

A step examines a configuration or makes a comparison of similar cost.
"""

SLACKS = (0, 1, None)
"""For each pass, how many unknown calls a configuration may use beyond the minimum.

None means no limit.
"""

COUNTER: Model = CounterModel()


class Configuration(NamedTuple):
    """One explanation of the history so far.

    `done` has a bit set for each open call that has taken effect. `used` counts the unknown calls
    of each kind that have taken effect.
    """

    state: Any
    done: int
    used: Used


class ReturnedCall(NamedTuple):
    """A call that has returned.

    Attributes:
        steps: The state changes that the call can make.
        listed: Whether `steps` is complete.
        invoked: The event number of the invocation.
        until: The event number of the return.
    """

    operation: Operation
    effect: Effect
    steps: Steps
    listed: bool
    invoked: int
    until: int


class InvocationState(NamedTuple):
    """The configurations when a call was invoked, and the open calls by bit."""

    configurations: Sequence[Configuration]
    open: dict[int, ReturnedCall]


def check(
    operations: Iterable[Operation], model: Model = COUNTER, limit: int = LIMIT
) -> Window | None:
    """Check whether a history is linearizable.

    Args:
        operations: The history to check.
        model: The objects' sequential specification. Defaults to a counter.
        limit: The maximum number of search steps per object. Defaults to 2,000,000.

    Returns:
        None if the history is linearizable, or else a `Window` of calls that have no valid order.
        If several objects fail, this is the window with the fewest calls.

    Raises:
        TooManyOrders: The search exceeded `limit`.
        InvalidHistory: The operations do not form a valid history.
    """
    windows = [
        window
        for history in by_object(operations).values()
        if (window := _OrderSearch(history, model, limit).run()) is not None
    ]
    return min(windows, key=lambda window: len(window.operations), default=None)


class _OrderSearch:
    """The search for one object."""

    def __init__(self, operations: list[Operation], model: Model, limit: int) -> None:
        self._model = model
        self._operations = operations
        self._events = _events(operations)
        self._steps_taken = StepCounter(limit, operations)
        self._unknown = IndeterminateCalls(operations, model, self._steps_taken)
        returns = {id(event[2]): n for n, event in enumerate(self._events) if event[1]}
        self._known = [
            self._describe(operation, number, returns[id(operation)])
            for number, (_, is_return, operation) in enumerate(self._events)
            if not is_return and operation.returned is not None
        ]

    def _describe(self, operation: Operation, invoked: int, until: int) -> ReturnedCall:
        method, arguments, outcome = operation.method, operation.arguments, operation.outcome
        effect = self._model.effect(method, arguments, outcome)
        listed = not effect.changes or effect.before is not None
        steps = steps_of(operation, effect, self._model)
        return ReturnedCall(operation, effect, steps, listed, invoked, until)

    def run(self) -> Window | None:
        """Return the window that cannot be explained, or None."""
        for slack in SLACKS:
            unexplained = self._attempt(slack, len(self._events))
            if unexplained is None:
                return None
            if not self._pruned:
                return self._window(unexplained if slack is not None else self._first_unexplained())
        raise AssertionError("the pass without a limit has dropped a configuration")

    def _attempt(self, slack: int | None, horizon: int) -> int | None:
        """Make one pass through the history.

        Returns the bit of the first call whose return no configuration within `slack` explains, or
        None. Ignores the results of calls that return after event number `horizon`.
        """
        self._slack = slack
        self._horizon = horizon
        self._pruned = False
        self._invoked = 0  # the number of returned calls that were invoked so far
        self._open: dict[int, ReturnedCall] = {}  # keyed by bit
        self._at_start: dict[int, InvocationState] = {}  # keyed by bit
        self._unknown.available = [0] * len(self._unknown.calls)
        nothing = (0,) * len(self._unknown.calls)
        configurations: Sequence[Configuration]
        configurations = (Configuration(self._model.initial, 0, nothing),)
        bits: dict[int, int] = {}
        for _, returns, operation in self._events[: horizon + 1]:
            key = id(operation)
            if returns:
                bit = bits.pop(key)
                explained = self._return(configurations, bit)
                if not explained:
                    return bit
                configurations = explained
                del self._open[bit], self._at_start[bit]
            elif operation.returned is None:
                if key in self._unknown.of:
                    self._unknown.available[self._unknown.of[key]] += 1
            else:
                bits[key] = bit = _free_bit(self._open)
                self._at_start[bit] = InvocationState(configurations, dict(self._open))
                self._open[bit] = self._known[self._invoked]
                self._invoked += 1
                configurations = tuple(dict.fromkeys(map(self._after_reads, configurations)))
        return None

    def _first_unexplained(self) -> int:
        """Return the bit of the first call whose return cannot be explained.

        Called after a complete pass, which may have stopped early because it looked ahead to the
        returns of open calls. If no earlier return is unexplained, the last of those returns is the
        answer.
        """
        open, at_start = self._open, self._at_start
        last = max(open, key=lambda bit: open[bit].until)
        ended = min(known.until for known in open.values())
        returns = sorted(known.until for known in self._known)
        try:
            for horizon in returns:
                if ended <= horizon < open[last].until:
                    if self._attempt(None, horizon) is not None:
                        return next(b for b, known in self._open.items() if known.until == horizon)
        except TooManyOrders:
            pass  # the history is not linearizable anyway
        self._open, self._at_start = open, at_start
        return last

    def _window(self, bit: int) -> Window:
        start = self._at_start[bit]
        unknown = self._unknown
        beginnings = {}
        for state, done, used in start.configurations:
            taken = [
                operation
                for kind, times in enumerate(used)
                for operation in unknown.members[kind][:times]
            ]
            taken += [
                known.operation
                for open_bit, known in start.open.items()
                if done & open_bit and known.effect.changes
            ]
            beginnings[state, tuple(map(id, taken))] = Beginning(state, tuple(taken))
        possible = [o for o in self._operations if o.returned is not None or id(o) in unknown.of]
        return Window.of(self._open[bit].operation, possible, list(beginnings.values()))

    # -- a return ------------------------------------------------------------------------

    def _return(self, start: Sequence[Configuration], bit: int) -> Sequence[Configuration]:
        """Return the configurations after the call with `bit` returns.

        `start` holds the configurations before the return. Those that use the fewest unknown calls
        are examined first, so a configuration comes before any that it makes redundant.
        """
        number = count(0, -1)  # break ties in favor of the latest
        seen = set(start)
        # The last item is the number of unknown calls in the next steps.
        heap = [(sum(candidate.used), next(number), candidate, 0) for candidate in start]
        heap.sort()
        alike: dict[tuple[Any, int], list[Used]] = {}
        explained: list[Configuration] = []
        most: int | None = None
        while heap:
            used, _, current, more = heappop(heap)
            if most is not None and used > most:
                self._pruned = True
                break
            self._steps_taken.count()
            if more == 0:
                others = alike.setdefault((current.state, current.done), [])
                if self._unknown.is_dominated(current.used, others):
                    continue
                others.append(current.used)
            if current.done & bit:
                explained.append(current._replace(done=current.done & ~bit))
                if most is None and self._slack is not None:
                    most = used + self._slack
                continue
            moves, further = self._moves(current, more)
            for after in moves:
                if after in seen:
                    continue
                seen.add(after)
                if more == 0 or self._slack is not None or self._is_feasible(after):
                    heappush(heap, (sum(after.used), next(number), after, 0))
            if further:
                heappush(heap, (used + 1, next(number), current, more + 1))
        return explained

    def _moves(self, current: Configuration, more: int) -> tuple[list[Configuration], bool]:
        """Return the configurations after a step that uses exactly `more` unknown calls.

        Also returns whether there are steps that use more. In a step, either all unknown calls are
        additive and an open call then takes effect, or the last one is non-additive.
        """
        unknown = self._unknown
        reach = unknown.reach(current.used)
        moves: list[Configuration] = []
        unlisted = unknown.unlisted  # whether a call may be possible in states that are not listed
        farthest = 0
        for bit, known in self._open.items():
            if current.done & bit:
                continue
            operation, before = known.operation, known.effect.before
            if before is None:
                unlisted = True
                if more == 0 and _same(self._step(current.state, operation)[1], operation.result):
                    moves.append(self._applied(current, operation, bit))
                continue
            for to in before:
                if reach.left and reach.low <= to - current.state <= reach.high:
                    farthest = max(farthest, abs(to - current.state))
                ready = self._ready(current, to, more)
                moves += [self._applied(candidate, operation, bit) for candidate in ready]
        if more and unknown.others:
            for kind, to in unknown.near(current.state, current.used, more - 1):
                operation = unknown.calls[kind][0]
                for candidate in self._ready(current, to, more - 1):
                    after = self._applied(candidate, operation, 0)
                    moves.append(after._replace(used=plus(after.used, kind, 1)))
        if unlisted and more == 1:
            moves += self._after_unlisted(current)
        return moves, more < unknown.longest(current.state, farthest, reach, unlisted)

    def _ready(self, current: Configuration, to: Any, more: int) -> list[Configuration]:
        """Return the configurations that reach `to` in exactly `more` unknown additive calls."""
        state, done, used = current
        if to == state:
            return [current] if more == 0 else []
        return [
            self._after_reads(Configuration(to, done, after))
            for after in self._unknown.ways(to, state, used, more)
        ]

    def _after_unlisted(self, current: Configuration) -> Iterator[Configuration]:
        """Yield the configurations after an unknown call whose states are not enumerated."""
        state, done, used = current
        unknown = self._unknown
        for kind, (operation, effect) in enumerate(unknown.calls):
            if effect.before is None and used[kind] < unknown.available[kind]:
                after = self._step(state, operation)[0]
                if after != state:
                    yield self._after_reads(Configuration(after, done, plus(used, kind, 1)))

    def _step(self, state: Any, operation: Operation) -> tuple[Any, Any]:
        return self._model.step(state, operation.method, operation.arguments)

    def _applied(self, ready: Configuration, operation: Operation, bit: int) -> Configuration:
        state = self._step(ready.state, operation)[0]
        return self._after_reads(Configuration(state, ready.done | bit, ready.used))

    def _after_reads(self, configuration: Configuration) -> Configuration:
        """Mark every open call that changes nothing and whose result matches as done."""
        state, done, used = configuration
        for bit, known in self._open.items():
            effect = known.effect
            if done & bit or effect.changes:
                continue
            if effect.before is None:
                operation = known.operation
                fits = _same(self._step(state, operation)[1], operation.result)
            else:
                fits = state in effect.before
            if fits:
                done |= bit
        return Configuration(state, done, used)

    # -- pruning -------------------------------------------------------------------------

    def _is_feasible(self, configuration: Configuration) -> bool:
        """Return whether every open call might still reach a state that gives its result.

        The candidates are the current state and the states produced by other calls that are open or
        invoked in time, in both cases plus whatever unknown calls add. This condition is necessary
        but not sufficient, since one call may be counted toward several others.
        """
        state, done, used = configuration
        goals = [
            known
            for bit, known in self._open.items()
            if known.until <= self._horizon and not done & bit and known.effect.before
        ]
        if not goals or self._unknown.unlisted:
            return True
        low, high = self._unknown.bounds(used, self._unknown.total)
        steps = self._others(used)
        until = max(goal.until for goal in goals)
        for index in range(self._invoked, len(self._known)):
            known = self._known[index]
            if known.invoked > until:
                break
            if not known.listed:
                return True
            steps += known.steps
        for bit, known in self._open.items():
            if not done & bit:
                if not known.listed:
                    return True
                steps += known.steps
        reached, number = [state], len(steps)
        for source in reached:  # the list grows
            left = []
            for step in steps:
                if low <= step[0] - source <= high if low != high else step[0] == source:
                    if step[1] not in reached:
                        reached.append(step[1])
                else:
                    left.append(step)
            steps = left
        self._steps_taken.count(1 + len(reached) * number // 100)
        return all(
            any(_within(goal.effect.before or (), source, low, high) for source in reached)
            for goal in goals
        )

    def _others(self, used: Used) -> Steps:
        """Return the state changes that unknown non-additive calls can make."""
        unknown = self._unknown
        return [
            step
            for kind in unknown.others
            if used[kind] < unknown.total[kind]
            for step in unknown.steps[kind]
        ]


def _within(before: tuple[Any, ...], source: Any, low: int, high: int) -> bool:
    if low == high:
        return source in before
    return any(low <= state - source <= high for state in before)


def _events(operations: list[Operation]) -> list[tuple[int, bool, Operation]]:
    """Return invocations and returns in time order, with invocations first on ties."""
    events = [(o.invoked, False, o) for o in operations]
    events += [(o.returned, True, o) for o in operations if o.returned is not None]
    return sorted(events, key=lambda event: event[:2])


def _free_bit(open: dict[int, ReturnedCall]) -> int:
    bit = 1
    while bit in open:
        bit <<= 1
    return bit


def _same(result: Any, expected: Any) -> bool:
    """Compare for equality, treating True and 1 as different."""
    return type(result) is type(expected) and bool(result == expected)
