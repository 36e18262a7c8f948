"""Finds where two values differ, by comparing them part by part.

The values are in different processes and may be large, so only digests of the parts are compared,
one level at a time. A *route* identifies a part: the index of a part at each level.
"""

import copyreg
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from paxos_ray.machines.user_code.digests.structural_digest import structural_digest
from paxos_ray.machines.values.reprs import safe_repr

type Route = tuple[int, ...]

MAX_DEPTH = 64
"""The depth limit, needed because a value may contain itself."""

_MAX_TEXT = 300


class Part(NamedTuple):
    """A part of a value: its label, the digest of its key, and its own digest."""

    label: str
    key: bytes
    value: bytes


class ValueView(NamedTuple):
    """The value at a route, as text and as an ordered list of parts."""

    text: str
    parts: list[Part]


def view(value: Any, route: Route) -> ValueView:
    """Return a view of the part of `value` at `route`."""
    for index in route:
        value = _parts(value)[index][2]
    return ValueView(
        safe_repr(value, _MAX_TEXT),
        [Part(label, digest(key), digest(part)) for label, key, part in _parts(value)],
    )


def difference(
    first: Callable[[Route], ValueView], second: Callable[[Route], ValueView]
) -> tuple[str, str, str]:
    """Return the path to the smallest differing part, and both versions as text."""
    path = ""
    route: Route = ()
    while True:
        one, other = first(route), second(route)
        index = _differing(one.parts, other.parts) if len(route) < MAX_DEPTH else None
        if index is None:
            return path, one.text, other.text
        path += one.parts[index].label
        route = (*route, index)


def _differing(one: Sequence[Part], other: Sequence[Part]) -> int | None:
    """Return the index of the first differing part, if the parts' keys match."""
    if [part.key for part in one] != [part.key for part in other]:
        return None
    differing = (n for n, pair in enumerate(zip(one, other, strict=True)) if pair[0] != pair[1])
    return next(differing, None)


def _parts(value: Any) -> list[tuple[str, Any, Any]]:
    """Return each part's label, key and value, or an empty list for an atomic value."""
    kind = type(value)
    if kind in (list, tuple):
        return [(f"[{n}]", n, part) for n, part in enumerate(value)]
    if kind is dict:
        return [(f"[{safe_repr(key, _MAX_TEXT)}]", key, part) for key, part in value.items()]
    if kind in _ATOMS or isinstance(value, type):
        return []
    try:
        reduce = copyreg.dispatch_table.get(kind)
        reduced = value.__reduce_ex__(4) if reduce is None else reduce(value)
        if isinstance(reduced, str):
            return []
        padded: tuple[Any, ...] = (*reduced, None, None, None)
        _, arguments, state, items, pairs = padded[:5]
        parts = [(f"({n})", n, item) for n, item in enumerate(arguments)]
        parts += _attributes(state)
        parts += [(f"[{n}]", n, item) for n, item in enumerate(items or ())]
        parts += [(f"[{safe_repr(key, _MAX_TEXT)}]", key, part) for key, part in pairs or ()]
    except Exception:  # noqa: BLE001 - user code failed, so compare the value as a whole
        return []
    return parts


def _attributes(state: Any) -> list[tuple[str, Any, Any]]:
    if type(state) is tuple and len(state) == 2 and type(state[1]) is dict:
        return _attributes(state[0]) + _attributes(state[1])
    if type(state) is dict and all(type(name) is str for name in state):
        return [(f".{name}", name, state[name]) for name in sorted(state)]
    return [] if state is None else [("(state)", "", state)]


_ATOMS = frozenset((type(None), bool, int, float, complex, str, bytes, bytearray, set, frozenset))


def digest(value: Any) -> bytes:
    """Return a value's digest, or empty bytes if it cannot be computed."""
    try:
        return structural_digest(value)
    except Exception:  # noqa: BLE001 - a user's class
        return b""
