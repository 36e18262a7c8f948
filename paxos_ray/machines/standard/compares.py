"""The entries of a replicated map, and how a transaction compares them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.values.limits import is_plain, same

_ORDERS: dict[str, Callable[[int, int], bool]] = {
    "==": int.__eq__,
    "!=": int.__ne__,
    "<": int.__lt__,
    "<=": int.__le__,
    ">": int.__gt__,
    ">=": int.__ge__,
}


Row = tuple[Any, int, int, int | None, tuple[int, ...] | None]
"""What the map stores for a key: `(value, version, created, expires, owner)`.

`version` is the map's revision at the key's last change, `created` that at its creation. The key is
deleted at the stamp `expires` (ms of log time; None: never), and with the session `owner` (None:
with none). Python's garbage collector need not look at plain tuples.
"""


def check_compare(compare: Any) -> None:
    """Raises `InvalidArguments` unless `compare` is as `Map.transaction` describes."""
    if type(compare) not in (list, tuple) or len(compare) != 4:
        raise InvalidArguments("transaction: a compare must be (key, field, operator, operand)")
    key, field, operator, operand = compare
    if type(key) is not str or type(field) is not str or type(operator) is not str:
        raise InvalidArguments("transaction: a compare's key, field and operator must be text")
    allowed: tuple[str, ...]
    if field == "value":
        fits, allowed = is_plain(operand), ("==", "!=")
    elif field == "exists":
        fits, allowed = type(operand) is bool, ("==", "!=")
    elif field in ("version", "created"):
        fits, allowed = type(operand) is int, tuple(_ORDERS)
    else:
        raise InvalidArguments(
            "transaction: a compare's field must be value, exists, version or created"
        )
    if operator not in allowed:
        raise InvalidArguments(
            f"transaction: {field} can only be compared with {', '.join(allowed)}"
        )
    if not fits:
        raise InvalidArguments(
            f"transaction: {field} cannot be compared with {type(operand).__name__}"
        )


def holds(row: Row | None, field: str, operator: str, operand: Any) -> bool:
    """Whether the entry `row` (None: the key is absent) passes a compare that has been checked."""
    if field == "value":
        equal = row is not None and same(row[0], operand)
        return equal is (operator == "==")
    if field == "exists":
        return ((row is not None) is operand) is (operator == "==")
    number = 0 if row is None else row[1] if field == "version" else row[2]
    return _ORDERS[operator](number, operand)
