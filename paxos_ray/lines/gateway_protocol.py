"""How a line to a gateway starts, and its limits.

The client puts a `Greeting` before the usual `handshake`, and the gateway puts a `Reception` before
its reply. An ordinary line is just closed if anything is wrong, but people configure gateways and
need to be told what. Both messages have the same layout in every version, and neither is a pickle.
"""

import struct
from enum import IntEnum
from hashlib import blake2b
from typing import Final, NamedTuple

from paxos_ray.lines.handshake import KEY_BYTES
from paxos_ray.wire.signing import Credentials

MARK: Final = b"paxosgwy"

VERSION: Final = 2
"""The latest version of the protocol. The two ends use the lower of their versions."""

OLDEST_VERSION: Final = 2
"""The oldest version that is still supported. It must cover the previous release."""

HEARTBEAT_INTERVAL_S: Final = 0.5
"""How often a gateway sends frame number 0, so that clients can tell silence from a slow call.

If its body is not empty, it says for how many seconds the island's worker has been silent.
"""

MAX_MESSAGE_BYTES: Final = 272 << 20
"""The size limit for a call. It leaves space around the largest arguments that an object takes."""

GREETING: Final = struct.Struct(">8sH16s")
RECEPTION: Final = struct.Struct(">8sHB")


class Greeting(NamedTuple):
    """A client's first bytes. `island` is the `name_digest` of the island that it wants."""

    mark: bytes
    version: int
    island: bytes


class Verdict(IntEnum):
    """Whether a gateway continues the handshake, or why it does not."""

    ACCEPTED = 0
    OLD_VERSION = 1
    TLS_NEEDED = 2
    OTHER_ISLAND = 3
    WRONG_SECRET = 4
    FULL = 5
    STOPPING = 6


class Reception(NamedTuple):
    """A gateway's first bytes."""

    mark: bytes
    version: int
    verdict: int


def name_digest(island: str) -> bytes:
    """Return a fixed-size stand-in for an island's name."""
    return blake2b(island.encode(), digest_size=16, person=b"gateway island").digest()


def key_of(credentials: Credentials) -> bytes:
    """Derive the handshake's key from credentials that have a secret."""
    assert credentials.secret
    signed = credentials.introductory.sign("gateway", b"")
    return blake2b(signed, digest_size=KEY_BYTES, person=b"gateway key").digest()
