"""Checks linearizability by trying every order. It is simple, and so a reference for histories of a
few calls.
"""

from collections.abc import Callable, Hashable, Sequence
from functools import cache
from itertools import combinations, permutations
from typing import Any

from paxos_ray.simulation.histories.history import Model, Operation


def linearizable(history: Sequence[Operation], model: Model) -> bool:
    """Whether some order of all calls that returned, and of some of the others, explains all
    results."""
    returned = [operation for operation in history if operation.returned is not None]
    unknown = [operation for operation in history if operation.returned is None]
    return any(
        explains(order, model)
        for count in range(len(unknown) + 1)
        for chosen in combinations(unknown, count)
        for order in permutations([*returned, *chosen])
    )


def explains(order: Sequence[Operation], model: Model) -> bool:
    state = model.initial
    for index, operation in enumerate(order):
        for later in order[index + 1 :]:
            if later.returned is not None and later.returned < operation.invoked:
                return False
        state, result = model.step(state, operation.method, operation.arguments)
        recorded = operation.result
        if operation.returned is not None and (
            result != recorded or type(result) is not type(recorded)
        ):
            return False
    return True


def orderable(
    calls: Sequence[Operation],
    model: Model,
    state: Any,
    needed: Callable[[Operation, int], bool] = lambda call, returned: True,
    begin: int = 0,
) -> bool:
    """Whether the remaining calls can be ordered, from that state on. All that returned and are
    `needed` must be included; each takes effect at `begin` or later. `needed` takes a call and the
    time of its return."""
    must = [call.returned is not None and needed(call, call.returned) for call in calls]
    everything = sum(1 << index for index, needed in enumerate(must) if needed)

    @cache
    def explained(done: int, state: Hashable) -> bool:
        if done & everything == everything:
            return True
        left = [index for index in range(len(calls)) if not done >> index & 1]
        until = min(calls[index].returned or 0 for index in left if must[index])
        for index in left:
            call = calls[index]
            if max(call.invoked, begin) <= until:
                after, result = model.step(state, call.method, call.arguments)
                fits = type(result) is type(call.result) and result == call.result
                if (call.returned is None or fits) and explained(done | 1 << index, after):
                    return True
        return False

    return explained(0, state)
