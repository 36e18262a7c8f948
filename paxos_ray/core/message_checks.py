"""Validates requests and replies before they can modify any state.

A message that passes these checks can be processed without raising. The checks do not detect a
well-formed message with false contents.
"""

from itertools import pairwise
from typing import Any

from paxos_ray.core.government import Government
from paxos_ray.core.log import Entry
from paxos_ray.core.messages import (
    Accept,
    Behind,
    Denied,
    Exiled,
    Kept,
    Lacks,
    Promised,
    Received,
    Refused,
    Register,
    Report,
    Request,
    Write,
)
from paxos_ray.core.position import Ballot, Position


def is_position(value: Any) -> bool:
    """Return whether `value` is a position made of two non-negative integers."""
    if type(value) is not Position:
        return False
    government, number = value
    return type(government) is int and type(number) is int and government >= 0 and number >= 0


def is_ballot(value: Any) -> bool:
    """Return whether `value` is a ballot made of a non-negative integer and an ID."""
    if type(value) is not Ballot:
        return False
    number, id = value
    return type(number) is int and type(id) is str and number >= 0


def is_chain(entries: Any, top: Position | None = None) -> bool:
    """Return whether `entries` is a non-empty tuple of consecutive entries.

    If `top` is given, the first entry must follow it. Stamps must be non-negative and
    non-decreasing. Entry `g/e` is followed by either `g/e+1` or entry 0 of a higher government,
    whose body is that government.
    """
    if type(entries) is not tuple or not entries or type(entries[0]) is not Entry:
        return False
    if not is_position(entries[0].previous):
        return False
    if top is None:
        top = entries[0].previous
    government, place = top
    stamp = 0
    for entry in entries:
        if type(entry) is not Entry:
            return False
        position, previous, entry_stamp, body = entry
        if previous is not top and (previous != top or not is_position(previous)):
            return False
        if type(position) is not Position or type(entry_stamp) is not int or entry_stamp < stamp:
            return False
        top, stamp, before = position, entry_stamp, government
        government, number = position
        if type(government) is not int or type(number) is not int:
            return False
        if government == before:
            if number != place + 1 or type(body) is Government:
                return False
        elif (
            number
            or government < before
            or type(body) is not Government
            or body.position != position
        ):
            return False
        place = number
    return True


def malformed_field(kept: Kept) -> str | None:
    """Return the name of a field that `resume` cannot use, or None."""
    entries = kept.entries
    checks = {
        "start": isinstance(kept.start, Government),
        "entries": all(isinstance(entry, Entry) for entry in entries)
        and all(after.previous == before.position for before, after in pairwise(entries)),
        "promised": isinstance(kept.promised, Ballot),
        "register": kept.register is None or isinstance(kept.register, Register),
        "starts": type(kept.starts) is int and kept.starts >= 0,
    }
    return next((field for field, is_valid in checks.items() if not is_valid), None)


def is_request(request: Any, last: Entry | None) -> bool:
    """Return whether a request's fields are consistent with each other and with `last`.

    `last` is the recipient's last committed entry. A sender's entries and trim point are never past
    its own `top`.
    """
    entries, start, top = request.entries, request.start, request.top
    if not (
        type(request.sender) is str
        and (type(request.sender_cookie) is str or type(request.sender_cookie) is int)
        and type(request.stateful) is bool
        and is_ballot(request.ballot)
        and is_position(top)
        and is_position(request.minimum)
        and request.minimum <= top
        and (request.written is None or is_ballot(request.written))
        and ((entries == () and start is None) or _is_log_segment(entries, start, top, last))
    ):
        return False
    if type(request) is Write:
        proposed = request.proposals
    elif type(request) is Accept:
        proposed = request.chain
    else:
        return True
    return is_chain(proposed, top) and _stamp_follows(proposed, entries[-1] if entries else last)


def is_reply(reply: Any, request: Request, last: Entry | None) -> bool:
    """Return whether `reply` is a valid response to `request`.

    `last` is the requester's last committed entry.
    """
    if type(reply) is Received:
        return is_position(reply.top) and _is_report(reply.report)
    match reply:
        case Promised(ballot=ballot, top=top, register=register, report=report):
            return (
                is_ballot(ballot)
                and is_position(top)
                and (register is None or _is_register(register, top))
                and _is_report(report)
            )
        case Refused(promised=ballot, top=top, report=report):
            return is_ballot(ballot) and is_position(top) and _is_report(report)
        case Behind(top=top, entries=entries, start=start, minimum=minimum):
            return (
                is_position(top)
                and top > request.top
                and is_position(minimum)
                and minimum <= top
                and _is_log_segment(entries, start, top, last)
                and (start is not None or entries[0].previous == request.top)
            )
        case Lacks(top=None, report=report):
            return report is None
        case Lacks(top=top, report=None):
            return is_position(top)
        case Lacks(top=Position() as top, report=report):
            return is_position(top) and top < request.top and _is_report(report)
        case Exiled(number=number):
            return type(number) is int
        case Denied():
            return True
    return False


def _is_log_segment(entries: Any, start: Any, top: Position, last: Entry | None) -> bool:
    """Return whether `entries` could be a segment of a log that ends at `top`.

    If given, `start` must be the government in effect at the first entry.
    """
    if not is_chain(entries) or entries[-1].position > top or not _stamp_follows(entries, last):
        return False
    if start is None:
        return True
    if type(start) is not Government or start.position.government != entries[0].position.government:
        return False
    return entries[0].position.entry != 0 or bool(entries[0].body == start)


def _stamp_follows(entries: tuple[Entry, ...], before: Entry | None) -> bool:
    """Return whether the first stamp is at least the preceding entry's, if that is known."""
    first = entries[0]
    return before is None or first.previous != before.position or first.stamp >= before.stamp


def _is_register(register: Any, top: Position) -> bool:
    """Return whether a citizen whose log ends at `top` could have accepted `register`."""
    return (
        type(register) is Register
        and is_ballot(register.ballot)
        and is_chain(register.entries, top)
    )


def _is_report(report: Any) -> bool:
    """Return whether the value is a well-formed report.

    It may come from an earlier government and mention citizens that have since been removed.
    """
    if type(report) is not Report:
        return False
    government, minimum, silent = report[0], report[1], report[4]
    if type(government) is not int or type(silent) is not tuple or not is_position(minimum):
        return False
    ids: Any
    for ids in report[2:]:
        if type(ids) is not tuple:
            return False
        for id in ids:
            if ids is silent:
                if type(id) is not tuple or len(id) != 2 or type(id[1]) is not int:
                    return False
                id = id[0]
            if type(id) is not str:
                return False
    return True
