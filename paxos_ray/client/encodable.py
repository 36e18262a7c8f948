"""Detects operations and queries that cannot be sent, so they harm no other calls."""

from decimal import Decimal
from itertools import chain
from typing import Any

from paxos_ray.machines.errors import TooLarge
from paxos_ray.machines.operations import (
    REGISTRY,
    Operation,
    kind_in_name,
    unqualified,
    without_key,
)
from paxos_ray.machines.standard.base import declaration_of
from paxos_ray.machines.standard.roles import Action
from paxos_ray.machines.values.limits import MAX_BYTES, within_name_limit
from paxos_ray.machines.values.plain_pickle import dumps
from paxos_ray.machines.values.scalar_types import ATOMS
from paxos_ray.wire.errors import InvalidArgument

PLACEHOLDER: Operation = (REGISTRY, "placeholder", ())
"""A no-op that consumes the sequence number of an operation that cannot be sent.

The method does not exist, so the operation changes nothing.
"""

_COLLECTIONS = frozenset((tuple, list, set, frozenset, dict))

_MAX_CHARACTER_BYTES = 4  # in UTF-8
_ENCODED_CHARACTERS = 1 << 20  # text is measured in pieces, to avoid a copy of it

_SPARE_DEPTH = 20  # how deep pickle can recurse depends on the caller's stack depth


def check_sizes(operation: Operation, weight: int) -> None:
    """Raise `TooLarge` if a write has a name, key or value that exceeds its limit.

    `weight` is the result of `weigh`. Collections are checked as they are copied, but with text
    counted in characters, and pickles as they are made. An earlier release may have stored a longer
    name, so `retire` and the work of existing groups are exempt.
    """
    name, method, arguments = without_key(operation)
    if (name, method) == (REGISTRY, "deploy"):
        within_name_limit("an object's name", arguments[0])
    elif kind_in_name(method) != "actors" or unqualified(method) == "deploy":
        within_name_limit("an object's name", name)
    if weight * _MAX_CHARACTER_BYTES <= MAX_BYTES:
        return
    role, _, spec = declaration_of(method)
    for argument in arguments:
        if (spec is not None or type(argument) is int) and _content_bytes(argument) > MAX_BYTES:
            advice = "store the data as a value in a large map"
            if role.is_cleanup and role.action is Action.WRITE:
                advice = "if it is stored, delete it with clear, or with a map's delete_prefix"
            raise TooLarge(
                f"{unqualified(method)}: a key or value is too large, and the limit is "
                f"{MAX_BYTES >> 20} MiB: {advice}"
            )


def _content_bytes(value: Any) -> int:
    """Return the size of a plain value's text in UTF-8, plus its bytes and large numbers."""
    kind = type(value)
    if kind in _COLLECTIONS:
        return sum(map(_content_bytes, chain(value, value.values()) if kind is dict else value))
    if kind is int:
        return int(value.bit_length()) >> 3
    if kind is Decimal:
        return len(str(value))
    if kind is not str:
        return len(value) if kind in (bytes, bytearray) else 0
    if value.isascii():
        return len(value)
    starts = range(0, len(value), _ENCODED_CHARACTERS)
    pieces = (value[start : start + _ENCODED_CHARACTERS] for start in starts)
    return sum(len(piece.encode(errors="surrogatepass")) for piece in pieces)


def encodable(operation: Operation) -> Operation:
    """Return the operation with its names, such as `StrEnum` members, as plain strings.

    Raises `InvalidArgument` if the operation cannot be encoded.
    """
    name, method, arguments = operation
    if type(name) is type(method) is str and type(arguments) is tuple:
        if ATOMS.issuperset(map(type, arguments)):
            return operation
    try:
        name, method = str.__str__(name), str.__str__(method)
        nested = arguments = tuple(arguments)
        for _ in range(_SPARE_DEPTH):
            nested = (nested,)
        dumps(nested)
    except Exception as error:  # noqa: BLE001 - must not affect other calls
        raise InvalidArgument(f"cannot send {method!r} to {name!r}: {error}") from None
    return name, method, arguments
