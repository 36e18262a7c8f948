"""Digests of enum values that a layout cannot contain, such as lists and objects.

Layouts must be hashable and must load without the user's code. A digest meets both requirements and
is enough to find the member that a pickled value belonged to. A value without a digest falls back
to pickle's usual lookup.
"""

from collections.abc import Callable
from hashlib import blake2b
from typing import Any, Final

from paxos_ray.machines.values.scalar_types import ATOMS

VALUE_TYPES: Final = frozenset(
    (("datetime", "date"), ("datetime", "timedelta"), ("decimal", "Decimal"))
)
"""Classes whose instances are stored directly in a layout."""

_DIGEST_MARK: Final = "paxos_ray member 1"


def is_plain(value: Any) -> bool:
    """Return whether a layout stores this value directly."""
    kind = type(value)
    if kind is tuple:
        return all(map(is_plain, value))
    return kind in ATOMS or (kind.__module__, kind.__name__) in VALUE_TYPES


def is_digest(value: Any) -> bool:
    """Return whether a value in a layout came from `member_digest`."""
    return type(value) is tuple and value[:1] == (_DIGEST_MARK,)


def pickled_parts(value: Any) -> tuple[Any, Any]:
    """Return the arguments and state that pickle stores, or raise if it stores anything else."""
    reduced = value.__reduce_ex__(5)
    padded: tuple[Any, ...] = (*reduced, None, None, None)
    make, arguments, state, items, pairs = padded[:5]
    if isinstance(reduced, str) or items is not None or pairs is not None:
        raise TypeError("the object is not defined by its arguments and state")
    return arguments[1:] if make.__name__ == "__newobj__" else arguments, state


def member_digest(
    value: Any, parts_of: Callable[[Any], tuple[Any, Any]] = pickled_parts
) -> tuple[str, str] | None:
    """Return a value's digest, or None if it contains code or a cycle.

    The digest ignores the order of sets and dicts, and the classes of objects, which may move.
    """

    def describe(part: Any) -> str:
        kind = type(part)
        if kind in (list, tuple):
            return f"[{','.join(map(describe, part))}]"
        if kind in (set, frozenset, dict):
            items = part.items() if kind is dict else part
            return f"{{{','.join(sorted(map(describe, items)))}}}"
        return ascii(part) if is_plain(part) else f"object{describe(parts_of(part))}"

    try:
        return _DIGEST_MARK, blake2b(describe(value).encode(), digest_size=16).hexdigest()
    except Exception:  # noqa: BLE001 - reducing an object runs the user's code
        return None
