"""What an island must contain after the writes that it has acknowledged."""

from collections.abc import Sequence
from typing import Any, NamedTuple

State = dict[str, Any]
"""The content of all objects, by kind. A state is never changed."""

CLASSES = ("diary", "till", "meter")
"""The objects of users' classes: one with timers, one that uses an installed module, and one whose
class is installed. Until they are deployed, their content is None."""

KINDS = ("counter", "map", "set", "list", "queue", "sequence", "lock", "large", *CLASSES)

EMPTY: State = {
    "counter": 0,
    "map": {},
    "set": set(),
    "list": [],
    "queue": [],
    "sequence": 1,
    "large": {},
    **dict.fromkeys(CLASSES),
    "lock": 0,
    "upgrades": 0,
}

LOST = "ValueLost"
"""Stands for a value of the large map that cannot be read."""


class Write(NamedTuple):
    """One atomic call. `number` is the value to write, which no other write has."""

    kind: str
    number: int = 0
    key: str = ""
    delete: bool = False


class Violation(AssertionError):
    """The island has lost or changed data, or an error does not name its cause."""


def applied(state: State, write: Write) -> State:
    """The state after this write."""
    kind, number, key, delete = write
    if kind == "deploy":
        return {**state, key: []}
    old = state[kind]
    if kind in ("counter", "sequence"):
        new = old + number
    elif kind in ("lock", "upgrades"):
        new = old + 1
    elif kind in ("map", "large"):
        new = {k: v for k, v in old.items() if k != key} if delete else {**old, key: number}
    elif kind == "set":
        new = old - {key} if delete else old | {key}
    else:
        new = [*old, number]
    return {**state, kind: new}


def match(found: State, allowed: Sequence[State], may_lose: int = 0) -> State:
    """The latest of the allowed states that equals what was read. Up to `may_lose` large values may
    be reported as lost. Raises `Violation`."""
    lost = [key for key, value in found["large"].items() if value == LOST]
    matching = []
    for state in allowed:
        large = {**state["large"], **{key: LOST for key in lost if key in state["large"]}}
        expected = {**state, "large": large if len(lost) <= may_lose else state["large"]}
        if all(expected[kind] == found[kind] for kind in found):
            matching.append(state)
    if matching:  # the lock's state cannot be read, so only its lowest one is certain
        return {**matching[-1], "lock": min(state["lock"] for state in matching)}
    differences = [
        f"{kind} is {found[kind]}, not {allowed[-1][kind]}"
        for kind in found
        if found[kind] != allowed[-1][kind]
    ]
    earlier = f" (and none of {len(allowed) - 1} earlier states)" if len(allowed) > 1 else ""
    raise Violation(f"the data differs from the ledger{earlier}: {'; '.join(differences)}")
