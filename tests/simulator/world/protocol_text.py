"""Formats messages, governments and accepted entries as single lines of text."""

from collections.abc import Iterable

from paxos_ray.core.government import Government
from paxos_ray.core.log import Entry
from paxos_ray.core.messages import (
    Accept,
    Behind,
    Denied,
    Exiled,
    Lacks,
    Promised,
    Received,
    Refused,
    Register,
    Reply,
    Report,
    Request,
    Write,
)


def describe_government(government: Government) -> str:
    """Format a government, as in `[7/0: a b | c d | e (f)]`.

    The three groups are the majority, the minority and the constituents. Citizens in parentheses
    are not acclimated.
    """
    levels = (government.majority, government.minority, government.constituents)
    acclimated = government.acclimated
    seats = (" ".join(id if id in acclimated else f"({id})" for id in ids) for ids in levels)
    return f"[{government.position}: {' | '.join(seats)}]"


def describe_entries(entries: Iterable[Entry]) -> str:
    """Format positions, with governments in full, as in `[7/0: a b | c | ], 7/1, 7/2`."""
    return ", ".join(
        str(entry.position) if entry.position.entry else describe_government(entry.body)
        for entry in entries
    )


def describe_request(request: Request) -> str:
    """Format a request, as in `Write a -> b (7,a) top 7/3 min 6/2: 7/4, 7/5`.

    Any committed entries that the request carries are listed afterward.
    """
    line = f"{type(request).__name__} {request.sender} -> {request.to} {request.ballot}"
    line += f" top {request.top} min {request.minimum}"
    if isinstance(request, Write):
        line += f": {describe_entries(request.proposals)}"
    elif isinstance(request, Accept):
        line += f": {describe_entries(request.chain)}"
    if request.start is not None:
        line += f", start at {describe_government(request.start)}"
    if request.entries:
        line += f", bringing {describe_entries(request.entries)}"
    if request.written is not None:
        line += f", written at {request.written}"
    return line


def describe_reply(reply: Reply | None, reports: bool = True) -> str:
    """Format a reply, as in `Received at 7/3 (under 7: min 6/2, reached d)`.

    A lost reply (None) is shown as `lost`. If `reports` is false, the part in parentheses is
    omitted.
    """
    suffix = _report if reports else lambda report: ""
    match reply:
        case None:
            return "lost"
        case Received(top, report):
            return f"Received at {top}{suffix(report)}"
        case Promised(ballot, top, register, report):
            return f"Promised {ballot} at {top} {describe_register(register)}{suffix(report)}"
        case Refused(promised, top, report):
            return f"Refused for {promised} at {top}{suffix(report)}"
        case Behind(top, entries, start, _):
            starting = f", start at {describe_government(start)}" if start else ""
            return f"Behind, being at {top}: {describe_entries(entries)}{starting}"
        case Lacks(top, report):
            return f"Lacks what is after {top}{suffix(report)}"
        case Exiled(number):
            return f"Exiled by {number}"
        case Denied(why):
            return f"Denied: {why}"


def describe_replies(replies: dict[str, Reply | None]) -> str:
    """Format each citizen's reply, as in `b: Received at 7/3; c: lost`."""
    return "; ".join(f"{id}: {describe_reply(reply)}" for id, reply in replies.items())


def describe_register(register: Register | None) -> str:
    """Format accepted entries, as in `register (7,a): 7/4, 7/5`."""
    if register is None:
        return "empty register"
    return f"register {register.ballot}: {describe_entries(register.entries)}"


def _report(report: Report | None) -> str:
    if report is None:
        return ""
    line = f" (under {report.government}: min {report.minimum}"
    for word in ("acclimated", "loading", "reached"):
        if ids := getattr(report, word):
            line += f", {word} {' '.join(ids)}"
    if report.silent:
        line += f", silent {' '.join(f'{id} for {ms}' for id, ms in report.silent)}"
    return f"{line})"
