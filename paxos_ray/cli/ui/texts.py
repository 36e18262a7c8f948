"""Formats user-defined names and values as text for the page.

Values are never sent to scripts as JSON, which would round large integers and cannot represent
bytes or NaN.
"""

import re
from ast import literal_eval
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from typing import Any
from uuid import UUID

import paxos_ray
from paxos_ray.cli.exact import LARGE_BITS

CELL_LENGTH = 2_000
"""The maximum number of characters in a table cell."""

_RETENTION_SUBJECTS = {
    "keep_runs_s": "completed and cancelled runs",
    "keep_failed_runs_s": "failed runs",
    "keep_idle_actors_s": "idle actors",
}

_MAX_DEPTH = 20
_BRACKETS: dict[type, Sequence[str]] = {
    list: "[]",
    tuple: "()",
    set: "{}",
    frozenset: ("frozenset({", "})"),
    dict: "{}",
}

_HIDDEN = re.compile("[\0-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff]")
"""Matches control characters, bidirectional controls and lone surrogates."""

_UNCLEAR = re.compile(r"""^$|^[ '"]| $|  |\\""")

_LIKE_ANOTHER_KEY = re.compile(r"-?[0-9]+|[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|['\"].*")


def key_text(key: str | int | UUID) -> str:
    """Format an actor or item key.

    A string is quoted if it could be mistaken for an integer, a UUID or a quoted string.
    """
    return repr(key) if isinstance(key, str) and _LIKE_ANOTHER_KEY.fullmatch(key) else str(key)


def key_in(text: str) -> str | int | UUID:
    """Parse the output of `key_text`. Any other string is returned unchanged."""
    if _LIKE_ANOTHER_KEY.fullmatch(text):
        with suppress(ValueError, SyntaxError):
            if text[0] in "'\"":
                return str(literal_eval(text))
            return UUID(text) if "-" in text[1:] else int(text)
    return text


def plain(text: str, length: int = CELL_LENGTH) -> str:
    """Format a name or key, escaping invisible characters."""
    return _HIDDEN.sub(lambda match: ascii(match[0])[1:-1], _joined([text], length))


def name_text(name: str, length: int = CELL_LENGTH) -> str:
    """Format a name or key, in quotes if it would look like another one or like nothing."""
    visible = _HIDDEN.sub("?", name[:length])
    is_clear = visible.isprintable() and not _UNCLEAR.search(visible)
    return plain(name, length) if is_clear else literal(name, length)


def key_label(key: str | int | UUID, length: int = CELL_LENGTH) -> str:
    """Format an actor key for the page. See `key_text` and `name_text`."""
    text = key_text(key)
    return name_text(text, length) if text == key else plain(text, length)


def lines(text: str, length: int) -> str:
    """Format a traceback, escaping invisible characters.

    Unlike `plain`, this preserves line breaks and keeps the end of long text.
    """
    kept = text if len(text) <= length else f"…{text[-length:]}"
    return "\n".join(plain(line, len(line)) for line in kept.strip().split("\n"))


def literal(value: Any, length: int = CELL_LENGTH) -> str:
    """Approximate `repr(value)`, truncated to `length` characters.

    Supports integers of any size. An array is shown as its shape and dtype.
    """
    return plain(_joined(_pieces(value, length, _MAX_DEPTH), length), length + 1)


def call(method: str, args: Iterable[Any] | None, kwargs: Mapping[str, Any]) -> str:
    """Format a call, such as `add('rope', count=2)`. `args` is None if unknown."""
    inner = ["…"] if args is None else _arguments(args, kwargs, CELL_LENGTH, _MAX_DEPTH)
    return plain(f"{method}({_joined(inner, CELL_LENGTH)})")


def count(number: int, noun: str) -> str:
    """Format a number with a pluralized noun, such as `1 key` or `1,200 keys`."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def state_text(state: str, is_stopped: bool) -> str:
    """Return the state of a run or an attempt. Nothing runs on an island without its program."""
    return "interrupted" if is_stopped and state == "running" else state


def to_parameter(text: str) -> str:
    """Escape lone surrogates so that any string can go in a URL."""
    return re.sub("[%\ud800-\udfff]", lambda match: f"%{ord(match[0]):04x}", text)


def from_parameter(parameter: str) -> str:
    """Decode a string encoded by `to_parameter`."""
    return re.sub("%([0-9a-f]{4})", lambda match: chr(int(match[1], 16)), parameter)


def _joined(pieces: Iterable[str], length: int) -> str:
    text = ""
    for piece in pieces:
        text += piece[: length + 1]
        if len(text) > length:
            return f"{text[:length]}…"
    return text


def _pieces(value: Any, length: int, depth: int) -> Iterator[str]:
    kind = type(value)
    if not depth:
        yield "…"
    elif kind in (str, bytes):
        yield repr(value[:length])
    elif kind is int and value.bit_length() > LARGE_BITS:
        yield hex(value)
    elif kind in _BRACKETS and value:
        yield _BRACKETS[kind][0]
        for index, item in enumerate(value):
            yield ", " if index else ""
            yield from _pieces(item, length, depth - 1)
            if kind is dict:
                yield ": "
                yield from _pieces(value[item], length, depth - 1)
        yield ",)" if kind is tuple and len(value) == 1 else _BRACKETS[kind][1]
    elif isinstance(value, paxos_ray.StoredObject):
        yield f"{value.class_name}("
        yield from _arguments(value.values, value.fields, length, depth - 1)
        yield ")"
    elif (kind.__module__, kind.__name__) == ("numpy", "ndarray"):
        yield f"ndarray(shape={value.shape}, dtype={value.dtype})"
    else:
        try:
            yield repr(value)
        except ValueError, RecursionError:  # e.g. a deque containing a huge integer
            yield f"{kind.__name__}(…)"


def _arguments(
    args: Iterable[Any], kwargs: Mapping[str, Any], length: int, depth: int
) -> Iterator[str]:
    labelled = [*(("", value) for value in args), *((f"{k}=", v) for k, v in kwargs.items())]
    for index, (label, value) in enumerate(labelled):
        yield f", {label}" if index else label
        yield from _pieces(value, length, depth)


def retention_texts(group: paxos_ray.ActorsStatus) -> Iterator[tuple[str, str]]:
    """Yield a subject and text for each retention period that is custom or has deleted data."""
    for name, each in group.retention.items():
        if each.deleted or not each.is_default:
            time = "forever" if each.keep_s is None else f"for {timedelta(seconds=each.keep_s)}"
            kept = time.removesuffix(", 0:00:00")
            yield _RETENTION_SUBJECTS[name], f"kept {kept}, {each.deleted:,} deleted"


def limit_texts(limit: paxos_ray.LimitStatus) -> tuple[str, str]:
    """Format a limit's concurrency, such as `3 of 20`, and its rate usage, if it has a rate."""
    running = f"{limit.running:,}" + (f" of {limit.at_once:,}" if limit.at_once else "")
    if limit.rate:
        return running, f"{limit.in_period:,} of {limit.rate:,} in {limit.period_s:,.10g} s"
    return running, f"{limit.last_minute:,} of {limit.per_minute:,}" if limit.per_minute else ""


def limit_remarks(limit: paxos_ray.LimitStatus) -> list[str]:
    """Describe the per-tenant bounds and whether admission is stopped."""
    remarks = []
    if (share := limit.each_tenant) is not None:
        bounds = [f"{share.at_once:,} at once"] if share.at_once else []
        if rate := share.rate or share.per_minute:
            bounds.append(f"{rate:,} in {share.period_s or 60:,.10g} s")
        remarks.append(f"each tenant {' and '.join(bounds)}")
    if limit.is_stopped:
        remarks.append("admission is stopped")
    return remarks
