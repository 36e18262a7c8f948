"""Ray node labels and label selectors, in Ray's syntax."""

import re
from collections.abc import Iterable, Mapping

from paxos_ray.core.errors import InvalidArgument
from paxos_ray.machines.values.checks import native

ZONE = "ray.io/availability-zone"
"""The label for a node's zone. Ray sets it from the `RAY_NODE_ZONE` environment variable."""

MARKET = "ray.io/market-type"
"""The label that is `SPOT` for spot nodes. Ray sets it from `RAY_NODE_MARKET_TYPE`."""

SPOT = "spot"
NODE_ID = "ray.io/node-id"
NODE_GROUP = "ray.io/node-group"

Selector = tuple[tuple[str, str], ...]
"""Sorted `(label name, condition)` pairs. Unlike a dict, this is hashable."""

VALUE = re.compile(r"[a-zA-Z0-9]([a-zA-Z0-9_.-]{0,61}[a-zA-Z0-9])?")
"""Matches the values that are allowed in a condition."""

_ID = re.compile("[0-9a-f]{56}")
_NAME = re.compile(rf"([a-zA-Z0-9][a-zA-Z0-9_.-]*/)?{VALUE.pattern}")
_CONDITION = re.compile(rf"!?({VALUE.pattern}|in\({VALUE.pattern}(, ?{VALUE.pattern})*\))|")


def checked_selector(selector: object) -> Selector:
    """Validate a user's `label_selector`, or raise `InvalidArgument`. None means empty."""
    if selector is None:
        return ()
    if not isinstance(selector, Mapping):
        raise InvalidArgument(
            f'label_selector must be a dict like {{"pool": "island"}}, not {selector!r}'
        )
    pairs = []
    for name, condition in ((native(key), native(value)) for key, value in selector.items()):
        if type(name) is not str or not _NAME.fullmatch(name):
            raise InvalidArgument(f"label_selector: {name!r} is not a valid label name")
        if type(condition) is not str or not _CONDITION.fullmatch(condition):
            raise InvalidArgument(
                f"label_selector: the condition for {name} must be a string like 'a', '!a', "
                f"'in(a,b)' or '!in(a,b)', not {condition!r}"
            )
        condition = condition.replace(" ", "")  # Ray would treat a space as part of a value
        # Ray aborts a process that requests a malformed node ID.
        if name == NODE_ID and not all(map(_ID.fullmatch, _values(condition.removeprefix("!")))):
            raise InvalidArgument(f"label_selector: {condition!r} contains an invalid node ID")
        pairs.append((name, condition))
    return tuple(sorted(pairs))


def selects(selector: Selector, labels: Mapping[str, str]) -> bool:
    """Return whether a node with these labels meets every condition.

    As in Ray, a missing label satisfies only negated conditions.
    """
    return all(_meets(labels.get(name), condition) for name, condition in selector)


def _meets(value: str | None, condition: str) -> bool:
    if condition.startswith("!"):
        return not _meets(value, condition[1:])
    return value in _values(condition)


def _values(condition: str) -> list[str]:
    listed = re.fullmatch(r"in\((.*)\)", condition)
    return listed[1].split(",") if listed else [condition]


def none_of(values: Iterable[str]) -> str:
    """Build a condition that excludes these label values."""
    return f"!in({','.join(sorted(values))})"
