"""Digests for the values of enum members that a layout cannot contain, such as lists and objects.

Layouts must be hashable and load without the user's code. A digest is both, and is enough to find
the member that a pickled value belonged to. A value without a digest is looked up as pickle does.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b
from typing import Any, Final

from paxos_ray.machines.values.scalar_types import ATOMS

VALUE_TYPES: Final = frozenset(
    (("datetime", "date"), ("datetime", "timedelta"), ("decimal", "Decimal"))
)
"""Classes whose instances a layout contains as they are."""

_DIGEST_MARK: Final = "paxos_ray member 1"


def is_plain(value: Any) -> bool:
    """Whether a layout contains this value itself."""
    kind = type(value)
    if kind is tuple:
        return all(map(is_plain, value))
    return kind in ATOMS or (kind.__module__, kind.__name__) in VALUE_TYPES


def is_digest(value: Any) -> bool:
    """Whether a value in a layout is a result of `member_digest`."""
    return type(value) is tuple and value[:1] == (_DIGEST_MARK,)


def pickled_parts(value: Any) -> tuple[Any, Any]:
    """The arguments and state that pickle stores for an object. Raises if there is more to it."""
    reduced = value.__reduce_ex__(5)
    make, arguments, state, items, pairs = (*reduced, None, None, None)[:5]
    if isinstance(reduced, str) or items is not None or pairs is not None:
        raise TypeError("the object is not defined by its arguments and state")
    return arguments[1:] if make.__name__ == "__newobj__" else arguments, state


def member_digest(
    value: Any, parts_of: Callable[[Any], tuple[Any, Any]] = pickled_parts
) -> tuple[str, str] | None:
    """The digest of a value, or None if it contains code or a cycle. It ignores the classes of
    objects, which may move, and the order of sets and dicts."""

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
