"""Trace context that is appended to the pickled arguments of a call, message or start.

The header travels with the arguments, including into a journal's first entry. The store never reads
it, and no digest covers it. Earlier releases ignore it because `pickle` ignores trailing data.
"""

from typing import Any, Final

from paxos_ray.client.tracing import active_api, current_parent, to_header
from paxos_ray.machines.actors.runs.values import PLACEHOLDER

HEADER_END: Final = b"\0"
"""A byte that no pickle ends with."""

_HEADER_START: Final = HEADER_END + b"trace1 "


def with_header(payload: bytes, context: Any) -> bytes:
    """Append the parent's `SpanContext`, if it is valid, overriding any existing header."""
    header = to_header(context)
    if not header:
        return payload
    pickled, reference = _split(payload)
    return b"".join((pickled, _HEADER_START, header.encode(), HEADER_END, reference))


def with_current_header(payload: bytes) -> bytes:
    """Append the current span's trace header to the arguments. See `with_header`."""
    api = active_api()
    return payload if api is None else with_header(payload, current_parent(api))


def header_in(payload: bytes) -> str:
    """Return the arguments' trace header, or an empty string if there is none."""
    pickled, _ = _split(payload)
    start = pickled.rfind(_HEADER_START) if pickled.endswith(HEADER_END) else -1
    if start < 0:
        return ""
    return pickled[start + len(_HEADER_START) : -len(HEADER_END)].decode(errors="replace")


def _split(payload: bytes) -> tuple[bytes, bytes]:
    """Split off a large value's reference, which must stay the last line of its placeholder."""
    end = payload.rindex(b"\n") if payload.startswith(PLACEHOLDER) else len(payload)
    return payload[:end], payload[end:]
