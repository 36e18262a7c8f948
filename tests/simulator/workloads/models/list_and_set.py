"""The models of lists and sets."""

from typing import Any, override

from paxos_ray.simulation.histories.history import InvalidHistory
from tests.simulator.workloads.models.model import ObjectModel, Refusal, with_defaults

OUT_OF_RANGE = Refusal("OutOfRange")


class ListModel(ObjectModel):
    """See `machines.List`. The state is a tuple of the values."""

    kind = "list"
    initial = ()

    @override
    def step(
        self, state: tuple[Any, ...], method: str, arguments: tuple[Any, ...]
    ) -> tuple[tuple[Any, ...], Any]:
        match method, arguments[1:]:
            case "append", (value,):
                return (*state, value), len(state) + 1
            case "extend", (values,):
                return (*state, *values), len(state) + len(values)
            case "appendleft", (value,):
                return (value, *state), len(state) + 1
            case (("pop" | "popleft"), ()):
                if not state:
                    return state, OUT_OF_RANGE
                last = method == "pop"
                return state[:-1] if last else state[1:], state[-1 if last else 0]
            case "set", (index, value):
                if index not in range(-len(state), len(state)):
                    return state, OUT_OF_RANGE
                changed = list(state)
                changed[index] = value
                return tuple(changed), state[index]
            case "trim", supplied:
                remaining = state[slice(*with_defaults(list(supplied), 0, None))]
                return remaining, len(state) - len(remaining)
            case "clear", ():
                return (), len(state)
            case "get", (index,):
                in_range = index in range(-len(state), len(state))
                return state, state[index] if in_range else OUT_OF_RANGE
            case "items", supplied:
                return state, list(state[slice(*with_defaults(list(supplied), 0, None))])
            case "size", ():
                return state, len(state)
            case ("session_ended", ()) | ("over", ((),)):
                return state, None
        raise InvalidHistory(f"a list has no {method}{arguments[1:]!r}")


type Members = tuple[int, tuple[tuple[int, Any], ...]]
"""The highest number so far, and pairs of a number and a value."""


class SetModel(ObjectModel):
    """See `machines.Set`."""

    kind = "set"
    initial = (0, ())

    @override
    def step(self, state: Members, method: str, arguments: tuple[Any, ...]) -> tuple[Members, Any]:
        last, members = state
        match method, arguments[1:]:
            case (("add" | "remove"), (value,)):
                found = _find(members, value)
                if method == "add":
                    if found:
                        return state, False
                    return (last + 1, (*members, (last + 1, value))), True
                return (last, tuple(member for member in members if member not in found)), bool(
                    found
                )
            case (("add_many" | "remove_many"), (values,)):
                count = 0
                for value in values:
                    one = method.removesuffix("_many")
                    state, changed = self.step(state, one, (arguments[0], value))
                    count += changed
                return state, count
            case "clear", ():
                return (last, ()), len(members)
            case "contains", (value,):
                return state, bool(_find(members, value))
            case "size", ():
                return state, len(members)
            case "members", ():
                return state, [value for _, value in members]
            case "page", supplied:
                limit, cursor = with_defaults(list(supplied), 1_000, 0)
                rest = [member for member in members if member[0] > cursor]
                more = rest[limit - 1][0] if len(rest) > limit else None
                return state, ([value for _, value in rest[:limit]], more)
            case ("session_ended", ()) | ("over", ((),)):
                return state, None
        raise InvalidHistory(f"a set has no {method}{arguments[1:]!r}")


def _find(members: tuple[tuple[int, Any], ...], value: Any) -> list[tuple[int, Any]]:
    return [member for member in members if type(member[1]) is type(value) and member[1] == value]
