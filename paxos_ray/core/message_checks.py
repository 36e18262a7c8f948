"""Checks the form of requests and replies, before they change anything.

A message that passes can be processed without an error. The checks do not detect a well-formed
message with false content.
"""

from __future__ import annotations

from typing import Any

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
    Report,
    Request,
    Write,
)
from paxos_ray.core.position import Ballot, Position


def is_position(value: Any) -> bool:
    """Whether `value` is a position of two whole numbers of at least 0."""
    if type(value) is not Position:
        return False
    government, number = value
    return type(government) is int and type(number) is int and government >= 0 and number >= 0


def is_ballot(value: Any) -> bool:
    """Whether `value` is a ballot of a whole number of at least 0 and an id."""
    if type(value) is not Ballot:
        return False
    number, id = value
    return type(number) is int and type(id) is str and number >= 0


def is_chain(entries: Any, top: Position | None = None) -> bool:
    """Whether `entries` is a tuple of one or more entries that follow each other (and `top`, if
    given), with stamps of at least 0 that never decrease.

    After `g/e` comes `g/e+1`, or entry 0 of a higher government, whose body is that government.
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


def is_request(request: Any, last: Entry | None) -> bool:
    """Whether the fields of a request fit together, and fit `last`, the last committed entry of the
    recipient. No sender has entries, or a trim point, beyond its own `top`."""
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
        and ((entries == () and start is None) or _is_part(entries, start, top, last))
    ):
        return False
    if type(request) is Write:
        proposed = request.proposals
    elif type(request) is Accept:
        proposed = request.chain
    else:
        return True
    return is_chain(proposed, top) and _is_later(proposed, entries[-1] if entries else last)


def is_reply(reply: Any, request: Request, last: Entry | None) -> bool:
    """Whether `reply` can be an answer to `request`; `last` is the last committed entry of the
    sender of the request."""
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
                and _is_part(entries, start, top, last)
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


def _is_part(entries: Any, start: Any, top: Position, last: Entry | None) -> bool:
    """Whether `entries` can be part of a log that ends at `top`, and `start` the government
    there."""
    if not is_chain(entries) or entries[-1].position > top or not _is_later(entries, last):
        return False
    if start is None:
        return True
    if type(start) is not Government or start.position.government != entries[0].position.government:
        return False
    return entries[0].position.entry != 0 or bool(entries[0].body == start)


def _is_later(entries: tuple[Entry, ...], before: Entry | None) -> bool:
    """Whether the first stamp is not below that of the entry before, as far as that is known."""
    first = entries[0]
    return before is None or first.previous != before.position or first.stamp >= before.stamp


def _is_register(register: Any, top: Position) -> bool:
    """Whether a citizen whose log ends at `top` can have accepted this."""
    return (
        type(register) is Register
        and is_ballot(register.ballot)
        and is_chain(register.entries, top)
    )


def _is_report(report: Any) -> bool:
    """Whether the value has the form of a report. It may be from an earlier government, and name
    removed citizens."""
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
