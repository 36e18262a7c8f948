"""Finds the shapes of data frames and arrays whose classes are not loaded.

Reads the stand-in objects that `inspection` builds from their pickles.
"""

from collections import deque
from collections.abc import Iterable
from typing import Any

_MAX_PARTS = 100  # how many objects to search for the length of an index


def is_frame(state: Any) -> bool:
    """Return whether this is the pickled state of a pandas DataFrame, Series or subclass."""
    return type(state) is dict and "_mgr" in state and "_typ" in state


def frame_shape(state: dict[str, Any]) -> tuple[int, ...] | None:
    """Return a pickled frame's shape, or None if pandas used an unknown pickle format."""
    try:
        first, second, *_ = state["_mgr"].values
        axes = first if state["_typ"] == "series" else second
        return tuple(map(_length, reversed(axes)))
    except AttributeError, LookupError, TypeError, ValueError:
        return None


def _length(index: Any) -> int:
    """Return an index's length, taken from the nearest array in it. Raises `LookupError`."""
    _, arguments = index.values
    if "stop" in arguments:
        return len(range(arguments["start"], arguments["stop"], arguments["step"]))
    left = deque(arguments[name] for name in ("codes", "left", "data") if name in arguments)
    for _ in range(_MAX_PARTS):
        part = left.popleft()
        if type(part).__name__ == "ndarray":
            return len(part)
        if getattr(part, "class_name", "") in ("Array", "ChunkedArray", "ndarray"):  # not loaded
            length, *_ = part.fields["shape"]
            return int(length)
        left.extend(_parts(part))
    raise LookupError


def _parts(value: Any) -> Iterable[Any]:
    if isinstance(value, dict):
        return value.values()
    if isinstance(value, list | tuple):
        return value
    return *getattr(value, "values", ()), *(getattr(value, "fields", None) or {}).values()
