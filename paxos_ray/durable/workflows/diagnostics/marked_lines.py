"""Marks each line of a host's output with the run that wrote it.

The mark goes at the end so that log agents still recognize the application's format. If the line is
a JSON object, the mark is added as a field so that the line remains valid JSON.
"""

import json
import re
from collections.abc import Iterator
from typing import Final, NamedTuple

MAX_LINE_BYTES: Final = 1 << 19
"""Longer lines are split so that a reader always receives a line together with its mark."""

_ENDING: Final = re.compile(rb'(?: \[paxos_mark=([\w-]+)\]|,"paxos_mark":"([\w-]+)"(\}))$')
_MAX_ENDING_BYTES: Final = 48


class MarkedLine(NamedTuple):
    """A line's original text, including the newline, and its run's mark."""

    text: bytes
    mark: bytes


def with_mark(text: bytes, mark: str) -> bytes:
    """Add the mark to each line of `text`, which excludes its final newline."""
    return b"\n".join(_marked(line, mark.encode()) for line in _lines(text))


def parse_marked(line: bytes) -> MarkedLine | None:
    """Parse a line produced by `with_mark`. Returns None for any other line."""
    found = _ENDING.search(line, max(len(line) - _MAX_ENDING_BYTES, 0))
    if found is None:
        return None
    in_brackets, in_json, brace = found.groups(b"")
    return MarkedLine(line[: found.start()] + brace + b"\n", in_brackets or in_json)


def _lines(text: bytes) -> Iterator[bytes]:
    for line in text.split(b"\n"):
        for start in range(0, max(len(line), 1), MAX_LINE_BYTES):
            yield line[start : start + MAX_LINE_BYTES].rstrip(b"\r")


def _marked(line: bytes, mark: bytes) -> bytes:
    if _is_json_object(line):
        return b'%s,"paxos_mark":"%s"}' % (line[:-1], mark)
    return b"%s [paxos_mark=%s]" % (line, mark)


def _is_json_object(line: bytes) -> bool:
    try:
        return line.startswith(b'{"') and line.endswith(b"}") and bool(json.loads(line))
    except ValueError, RecursionError:
        return False
