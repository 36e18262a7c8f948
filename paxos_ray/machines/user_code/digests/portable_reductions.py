"""Reductions for the standard types whose pickles depend on the Python version or on their origin.

Digests read an object through its reduction. These replace the ones that equal values do not share.
Each is the reduction that Python 3.11 gives the plainest value, and none may ever change.
"""

import copyreg
from datetime import timezone
from functools import partial
from pathlib import PurePath
from typing import Any, Final, Generic
from urllib import parse
from uuid import UUID
from zoneinfo import ZoneInfo

type Reduction = tuple[Any, ...]

VARYING: Final[tuple[Any, ...]] = (
    *(PurePath, ZoneInfo, timezone, UUID, partial, AttributeError, Generic),
)
"""The base classes of all values that may have a `portable_reduction`."""

URLS: Final = frozenset(
    (parse.ParseResult, parse.ParseResultBytes, parse.SplitResult, parse.SplitResultBytes)
)
"""Named tuples that have a hidden state from Python 3.15 on. See `url_reduction`."""

_NEW: Final = copyreg.__newobj__  # type: ignore[attr-defined]


def url_reduction(url: tuple[Any, ...]) -> Reduction:
    """Return the reduction that one of the `URLS` has up to Python 3.14."""
    return _NEW, (type(url), *url)


def _own_reduction(value: Any) -> Any:
    return value.__reduce_ex__(4)


def portable_reduction(value: Any) -> Reduction | None:
    """Return the reduction that equal values share, or None if the value's own is portable."""
    kind: Any = type(value)
    if kind.__reduce_ex__ is not object.__reduce_ex__ or kind in copyreg.dispatch_table:
        return None
    match value:
        case PurePath() if kind.__reduce__ is PurePath.__reduce__:
            return kind, value.parts  # since 3.13, a path keeps the pieces that it was built from
        case ZoneInfo() if kind.__reduce__ is ZoneInfo.__reduce__:
            return value.__reduce__()[0], (value.key, 1)  # as if it came from the cache
        case timezone() if len(arguments := _own_reduction(value)[1]) > 1:
            offset, name = arguments
            return (kind, (offset,)) if name == timezone(offset).tzname(None) else None
        case UUID() if kind is UUID and value.is_safe.value is not None:
            return _NEW, (kind,), {"int": value.int}
        case partial() if kind is partial:  # its `__dict__` is None until something reads it
            make, arguments, (*call, attributes) = _own_reduction(value)
            return (make, arguments, (*call, None)) if attributes == {} else None
        case AttributeError() if kind.__reduce__ is AttributeError.__reduce__:
            return kind, value.args, vars(value) or None
        case _ if "__orig_class__" in getattr(value, "__dict__", ()):  # built as `Box[int](1)`
            make, arguments, state, *rest = _own_reduction(value)
            if type(state) is dict:
                named = {name: each for name, each in state.items() if name != "__orig_class__"}
                return make, arguments, named or None, *rest
    return None
