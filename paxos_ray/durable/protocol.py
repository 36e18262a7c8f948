"""What the callers and the hosts of durable actors send each other, and how both reach the island.

A caller sends a host requests, each with its new calls. The host holds the latest request until it
has something to say, and responds with all that it has. So a slow method delays no other reply.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable
from typing import Any, Final, Protocol

from paxos_ray.machines.errors import MachineError, describe
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.replies import ERROR, RESULT, Reply, Status

Keyed = tuple[str, int, bytes]
"""An idempotency key, its time to live in ms, and the digest of its call."""

ActorName = tuple[str, str]
"""The name of a group of actors, and an encoded key."""

Origin = tuple[str, str, str]
"""The group, key and call id of the method that has made a call."""

WireCall = tuple[int, str, str, bytes, int, Keyed | None, Origin | None]
"""A call: its number, key, method and arguments; how many hosts were lost while they had it; and
its idempotency key and origin. The key is empty for a call that is answered already."""

Part = tuple[int, int, int, list[WireCall]]
"""A slot; the caller's low-water mark there, up to which it has all replies; the number of its
latest message there, which its calls must not overtake; and calls."""

Request = tuple[str, list[Part]]
"""A caller's id, and its calls."""

HostResponse = tuple[int, list[tuple[int, int, bytes]], list[int], bool]
"""A serial number, by which the caller notices lost responses; `(slot, number, reply)` of calls;
slots that the host does not own; and whether the caller's session has ended."""

DELETE: Final = "<delete>"
"""In place of a method, for a call that deletes the actor."""

HOLD_S: Final = 1.0
"""How long a host holds a request for which it has nothing to say."""

Done = Callable[[Any, Exception | None], None]
"""A callback for a result, or an error."""


class IslandPort(Protocol):
    """The island, for the pure objects. `done` is never called before the method has returned."""

    def write(self, operation: Operation, size: int, done: Done) -> None:
        """Apply an operation of about `size` bytes, after all earlier ones."""

    def read(self, query: Operation, done: Done) -> None:
        """Make a linearizable read."""


def encode_failure(reply: Reply) -> bytes:
    """A reply with an error, as the store keeps it. A result is only its pickle, which never begins
    with the byte of a status."""
    return bytes((reply.status,)) + pickle.dumps(reply.value, 5)


def encode_error(error: MachineError) -> bytes:
    """As `encode_failure`, for an error of this package."""
    return encode_failure(Reply(ERROR, describe(error)))


def decode_reply(encoded: bytes) -> Reply:
    """The reply that a caller has got from a host."""
    if encoded[:1] == pickle.PROTO:
        return Reply(RESULT, (b"", encoded))
    return Reply(Status(encoded[0]), pickle.loads(encoded[1:]))


NO_RESULT: Final = pickle.dumps(None, 5)
"""The reply of a method that returns None."""
