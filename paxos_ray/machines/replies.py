"""Replies to operations, and the serialization of a batch's replies."""

import pickle
from collections.abc import Sequence
from enum import IntEnum
from typing import Any, Final, NamedTuple

from paxos_ray.machines.errors import Malformed


class Status(IntEnum):
    """The outcome of an operation.

    Attributes:
        OK: The operation was applied exactly once.
        ERROR: The operation was applied exactly once, failed and changed nothing.
        ACKNOWLEDGED: The operation was already applied, and the client acknowledged the reply.
        GAP: The operation was not applied because an earlier one in its session is missing.
        EXPIRED: The session is not open. The operation may or may not have been applied earlier.
        RESULT: Replaces `OK` for user objects, and carries the method's result.
        RAISED: Replaces `ERROR` for user objects, and carries the method's exception.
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

    `value` depends on the status, and is None for statuses not listed here:

    * `OK`: the object's result.
    * `ERROR`: the error's name and message (see `errors.from_reply`).
    * `RESULT`: the digest and pickle of the method's result. The digest is the same on every
      citizen. The pickle may differ, because it distinguishes shared values from merely equal ones.
    * `RAISED`: the exception's digest, name, message, traceback and pickle (empty if unavailable).
    """

    status: Status
    value: Any


REPEATED: Final = "repeated"
"""The third field of a `RESULT` stored by an earlier call with the same idempotency key."""


def is_repeated(reply: Reply) -> bool:
    """Return whether the reply is an earlier call's stored result, so nothing was applied."""
    return reply.status is RESULT and reply.value[2:] == (REPEATED,)


def deterministic_part(reply: Reply) -> Reply:
    """Return the part of a reply that is the same on every citizen.

    For an error, this is only its name, because user code may have produced the message.
    """
    return Reply(reply[0], reply[1][0]) if reply[0] in (ERROR, RESULT, RAISED) else reply


def encode_replies(replies: Sequence[Reply]) -> bytes:
    """Encode replies as one plain pickle, ten times as fast as pickling each as an object."""
    return pickle.dumps(_columns(replies), 5)


def write_replies(replies: Sequence[Reply], sink: Any) -> None:
    """Stream replies to `sink` in the format of `encode_replies`.

    If the sink's `write` is a Python function, other threads can run between writes.
    """
    pickle.Pickler(sink, protocol=5).dump(_columns(replies))


def _columns(replies: Sequence[Reply]) -> tuple[bytes, list[Any]]:
    statuses, values = [], []
    for status, value in replies:
        statuses.append(status)
        values.append(value)
    return bytes(statuses), values


def decode_replies(body: bytes) -> list[Reply]:
    """Decode the result of `encode_replies`, or raise `Malformed`."""
    try:
        statuses, values = pickle.loads(body)
        pairs = zip(statuses, values, strict=True)
        return [tuple.__new__(Reply, (_STATUSES[status], value)) for status, value in pairs]
    except Exception:  # noqa: BLE001 - forged bytes raise nearly anything
        raise Malformed("not the replies of a batch") from None


_STATUSES = tuple(Status)
