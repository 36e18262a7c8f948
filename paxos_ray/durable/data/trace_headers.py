"""The context of a trace, after the pickled arguments of a call, a message or a start.

It goes wherever the arguments go, also into the first entry of a journal. The store never looks at
it, no digest has it, and earlier releases ignore it, since `pickle` stops at the end of a pickle.
"""

from __future__ import annotations

from typing import Any, Final

from paxos_ray.client.tracing import active_api, current_parent, to_header
from paxos_ray.machines.actors.runs.values import PLACEHOLDER

HEADER_END: Final = b"\0"
"""No pickle ends with this."""

_HEADER_START: Final = HEADER_END + b"trace1 "


def with_header(payload: bytes, context: Any) -> bytes:
    """The arguments with the `SpanContext` of their parent, if that is valid. It overrides any
    header that they have."""
    header = to_header(context)
    if not header:
        return payload
    pickled, reference = _split(payload)
    return b"".join((pickled, _HEADER_START, header.encode(), HEADER_END, reference))


def with_current_header(payload: bytes) -> bytes:
    """The arguments with the trace header of the current span: see `with_header`."""
    api = active_api()
    return payload if api is None else with_header(payload, current_parent(api))


def header_in(payload: bytes) -> str:
    """The header that arguments have; empty if there is none."""
    pickled, _ = _split(payload)
    start = pickled.rfind(_HEADER_START) if pickled.endswith(HEADER_END) else -1
    if start < 0:
        return ""
    return pickled[start + len(_HEADER_START) : -len(HEADER_END)].decode(errors="replace")


def _split(payload: bytes) -> tuple[bytes, bytes]:
    """The reference of a large value has to remain the last line of its placeholder."""
    end = payload.rindex(b"\n") if payload.startswith(PLACEHOLDER) else len(payload)
    return payload[:end], payload[end:]
