"""Replies to operations, and the replies of a whole batch as bytes."""

from __future__ import annotations

import pickle
from collections.abc import Sequence
from enum import IntEnum
from typing import Any, Final, NamedTuple

from paxos_ray.machines.errors import Malformed


class Status(IntEnum):
    """The outcome of an operation.

    `OK` and `ERROR`: it was applied exactly once; an error has changed nothing. `ACKNOWLEDGED`: it
    was applied before, and the client has said that it has the reply. `GAP`: it was not applied, as
    an earlier operation of the session is missing. `EXPIRED`: its session is not open, and it is
    unknown whether it was applied before.

    `RESULT` and `RAISED` take the place of `OK` and `ERROR` for objects of users' classes: the
    method's result, and its exception.
    """

    OK = 0
    ERROR = 1
    ACKNOWLEDGED = 2
    GAP = 3
    EXPIRED = 4
    RESULT = 5
    RAISED = 6


OK, ERROR, ACKNOWLEDGED, GAP, EXPIRED, RESULT, RAISED = Status


class Reply(NamedTuple):
    """The reply to one operation.

    `value` depends on the status; it is None for those that are not listed:

    * `OK`: the object's result;
    * `ERROR`: the error's name and message, see `errors.from_reply`;
    * `RESULT`: the digest and the pickle of the method's result. The digest is the same on
      every citizen. The pickle need not be, as it differs between shared and equal values;
    * `RAISED`: the exception's digest, name, text, traceback and pickle, which is empty if it has
      none.
    """

    status: Status
    value: Any


REPEATED: Final = "repeated"
"""The third field of a `RESULT` that an earlier call with the same idempotency key has stored."""


def is_repeated(reply: Reply) -> bool:
    """Whether the reply has the stored result of an earlier call, so that nothing was applied."""
    return reply.status is RESULT and reply.value[2:] == (REPEATED,)


def deterministic_part(reply: Reply) -> Reply:
    """The part of a reply that is the same on every citizen. Of an error that is its name only, as
    a user's code may have made the text."""
    return Reply(reply[0], reply[1][0]) if reply[0] in (ERROR, RESULT, RAISED) else reply


def encode_replies(replies: Sequence[Reply]) -> bytes:
    """The replies as one plain pickle, ten times as fast as pickling each as an object."""
    return pickle.dumps(_columns(replies), 5)


def write_replies(replies: Sequence[Reply], sink: Any) -> None:
    """Encode replies as `encode_replies` does, and write them to `sink` piece by piece. If its
    `write` is a Python function, other threads run in between."""
    pickle.Pickler(sink, protocol=5).dump(_columns(replies))


def _columns(replies: Sequence[Reply]) -> tuple[bytes, list[Any]]:
    statuses, values = [], []
    for status, value in replies:
        statuses.append(status)
        values.append(value)
    return bytes(statuses), values


def decode_replies(body: bytes) -> list[Reply]:
    """The replies that `encode_replies` was given. Raises `Malformed`."""
    try:
        statuses, values = pickle.loads(body)
        pairs = zip(statuses, values, strict=True)
        return [tuple.__new__(Reply, (_STATUSES[status], value)) for status, value in pairs]
    except Exception:  # noqa: BLE001 - forged bytes raise nearly anything
        raise Malformed("not the replies of a batch") from None


_STATUSES = tuple(Status)
