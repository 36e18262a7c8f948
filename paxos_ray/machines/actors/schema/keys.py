"""Encodes actor keys for storage and maps them to slots.

Both mappings are part of the stored state, so neither may ever change.
"""

from typing import Final
from uuid import UUID
from zlib import crc32

from paxos_ray.core.errors import InvalidArgument
from paxos_ray.machines.standard.map import prefix_end
from paxos_ray.machines.values.checks import native

SLOTS: Final = 128
"""The number of shards that keys are divided into. A host owns whole slots."""

MAX_KEY_LENGTH: Final = 1_024
"""The maximum length of a string key, in characters."""

ActorKey = str | int | UUID
"""The key of a durable actor."""

_OFFSET: Final = 1 << 64  # added to integers so that negative ones sort correctly as strings


def encode_key(key: object, subject: str = "an actor's key") -> str:
    """Encode a key as a string, or raise `InvalidArgument` if it is invalid.

    The encoding preserves order: integers sort first, then strings, then UUIDs.
    """
    if type(key) is not str and type(key) is not int:
        key = native(key)
    if type(key) is str and 0 < len(key) <= MAX_KEY_LENGTH:
        return "s" + key
    if type(key) is int and -_OFFSET <= key < _OFFSET:
        return f"i{key + _OFFSET:017x}"
    if isinstance(key, UUID):
        return "u" + key.hex
    shown = "a larger integer" if type(key) is int else f"{key!r:.80}"
    raise InvalidArgument(
        f"{subject} must be a text of 1 to {MAX_KEY_LENGTH:,} characters, an integer of at "
        f"most 64 bits, or a UUID, not {shown}"
    )


def encode_index(index: int) -> str:
    """Encode a journal or output row index. A faster equivalent of `encode_key`."""
    return f"i1{index:016x}"


def decode_key(encoded: str) -> ActorKey:
    """Decode the output of `encode_key`."""
    kind = encoded[0]
    rest = encoded[1:]
    if kind == "s":
        return rest
    if kind == "i":
        return int(rest, 16) - _OFFSET
    return UUID(rest)


def slot_of(encoded: str) -> int:
    """Return the slot for an encoded key."""
    return crc32(encoded.encode("utf-8", "surrogatepass")) % SLOTS


def bounds_of(prefix: str | None) -> tuple[str, str | None]:
    """Return the range of encoded keys that have a prefix."""
    if prefix is None:
        return "", None
    start = native(prefix)
    if type(start) is not str:
        raise InvalidArgument(f"prefix must be a text, not {prefix!r}")
    return "s" + start, prefix_end("s" + start)
