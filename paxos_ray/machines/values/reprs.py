"""Values as text, for error messages and reports.

The `describe_…` functions return short texts that are the same in every process. These are part of
replicated errors, so they change only with a feature level.
"""

from __future__ import annotations

import re
from typing import Any

from paxos_ray.machines.values.scalar_types import ATOMS

_MAX_KEY_CHARACTERS = 40
_LARGE_NUMBER = 10**18  # each process can set its own limit for the length of decimal text

_FRAMES = re.compile(r"\A.*^  File [^\n]*\n( [^\n]*\n)*", re.DOTALL | re.MULTILINE)
"""All of a traceback before its last exception."""
_GROUP_MARGINS = re.compile(r"^ +(\| ?|\+-.*\n?)", re.MULTILINE)

CONTROLS_ABOVE_SPACE = r"\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff"
_CONTROL = re.compile(rf"[\x00-\x1f{CONTROLS_ABOVE_SPACE}]")
"""Characters that break a line, command a terminal, reorder text, or cannot be encoded."""


def escaped(text: str, keep: str = "") -> str:
    """The text with its control characters written as in Python, except those in `keep`."""
    return _CONTROL.sub(lambda found: found[0] if found[0] in keep else repr(found[0])[1:-1], text)


def escaped_lines(text: str) -> str:
    """A traceback for a log, with its control characters `escaped`. Its line breaks stay, but the
    lines after the first are indented, so that none can pass for another record."""
    return escaped(text, keep="\n").replace("\n", "\n    ")


def byte_size(size: int) -> str:
    """A number of bytes for people, such as `1.5 GB`."""
    for unit, scale in (("TB", 10**12), ("GB", 10**9), ("MB", 10**6), ("kB", 10**3)):
        if size >= scale:
            return f"{size / scale:,.1f} {unit}"
    return "1 byte" if size == 1 else f"{size} bytes"


def safe_repr(value: Any, max_length: int | None = None) -> str:
    """The `repr` of a user's value, or `<Type>` if that raises. A text longer than `max_length` is
    cut to that length, and ends in an ellipsis."""
    try:
        text = repr(value)
    except BaseException:  # noqa: BLE001 - a user's class may raise anything
        text = f"<{type(value).__qualname__}>"
    return text if max_length is None or len(text) <= max_length else f"{text[: max_length - 1]}…"


def describe_number(number: int | None) -> str:
    """The number in decimal, or its size in bits if it is large."""
    if number is None or abs(number) < _LARGE_NUMBER:
        return str(number)
    return f"an integer of {number.bit_length()} bits"


def describe_argument(argument: Any) -> str:
    """A wrong argument: its value if it is None, a flag or a small integer, else its type."""
    kind = type(argument)
    if argument is None or kind is bool or (kind is int and abs(argument) < _LARGE_NUMBER):
        return str(argument)
    return kind.__name__


def describe_key(key: Any) -> str:
    """A key or an index: the beginning of its `repr`, or its type if it has parts."""
    if type(key) not in ATOMS:
        return type(key).__name__
    text = describe_number(key) if type(key) is int else repr(key)
    return text if len(text) <= _MAX_KEY_CHARACTERS else f"{text[:_MAX_KEY_CHARACTERS]}…"


def last_exception(traceback: str) -> str:
    """The type and the message of the last exception in a traceback."""
    if "+ Exception Group Traceback" in traceback:
        traceback = _GROUP_MARGINS.sub("", traceback)
    return _FRAMES.sub("", traceback).strip()
