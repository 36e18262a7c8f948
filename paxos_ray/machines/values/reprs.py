"""Formats values for error messages and reports.

The `describe_…` functions return short strings that are the same in every process. These appear in
replicated errors, so they can change only with a feature level.
"""

import re
from typing import Any

from paxos_ray.machines.values.scalar_types import ATOMS

_MAX_KEY_CHARACTERS = 40
_LARGE_NUMBER = 10**18  # the length limit for decimal strings can vary by process

_FRAMES = re.compile(r"\A.*^  File [^\n]*\n( [^\n]*\n)*", re.DOTALL | re.MULTILINE)
"""Matches everything in a traceback before its last exception."""
_GROUP_MARGINS = re.compile(r"^ +(\| ?|\+-.*\n?)", re.MULTILINE)

CONTROLS_ABOVE_SPACE = r"\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff"
_CONTROL = re.compile(rf"[\x00-\x1f{CONTROLS_ABOVE_SPACE}]")
"""Characters that break a line, control a terminal, reorder text, or cannot be encoded."""


def escaped(text: str, keep: str = "") -> str:
    """Replace control characters with Python escapes, except for those in `keep`."""
    return _CONTROL.sub(lambda found: found[0] if found[0] in keep else repr(found[0])[1:-1], text)


def escaped_lines(text: str) -> str:
    """Prepare a traceback for logging by passing it through `escaped`.

    Line breaks are kept, but continuation lines are indented so that they cannot be mistaken for
    separate log records.
    """
    return escaped(text, keep="\n").replace("\n", "\n    ")


def byte_size(size: int) -> str:
    """Format a byte count in human-readable form, such as `1.5 GB`."""
    for unit, scale in (("TB", 10**12), ("GB", 10**9), ("MB", 10**6), ("kB", 10**3)):
        if size >= scale:
            return f"{size / scale:,.1f} {unit}"
    return "1 byte" if size == 1 else f"{size} bytes"


def safe_repr(value: Any, max_length: int | None = None) -> str:
    """Return the `repr` of a user value, or `<Type>` if it raises.

    A result longer than `max_length` is truncated to that length and ends with an ellipsis.
    """
    try:
        text = repr(value)
    except BaseException:  # noqa: BLE001 - a user's class may raise anything
        text = f"<{type(value).__qualname__}>"
    return text if max_length is None or len(text) <= max_length else f"{text[: max_length - 1]}…"


def describe_number(number: int | None) -> str:
    """Return the number in decimal, or its size in bits if it is large."""
    if number is None or abs(number) < _LARGE_NUMBER:
        return str(number)
    return f"an integer of {number.bit_length()} bits"


def describe_argument(argument: Any) -> str:
    """Describe an invalid argument by type, or by value if None, a bool or a small integer."""
    kind = type(argument)
    if argument is None or kind is bool or (kind is int and abs(argument) < _LARGE_NUMBER):
        return str(argument)
    return kind.__name__


def describe_key(key: Any) -> str:
    """Describe a key or index by the start of its `repr`, or by type if it is compound."""
    if type(key) not in ATOMS:
        return type(key).__name__
    text = describe_number(key) if type(key) is int else repr(key)
    return text if len(text) <= _MAX_KEY_CHARACTERS else f"{text[:_MAX_KEY_CHARACTERS]}…"


def last_exception(traceback: str) -> str:
    """Return the type and message of the last exception in a traceback."""
    if "+ Exception Group Traceback" in traceback:
        traceback = _GROUP_MARGINS.sub("", traceback)
    return _FRAMES.sub("", traceback).strip()
