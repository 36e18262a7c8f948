"""Finds operations and queries that cannot be sent, so that they fail without their batch."""

from __future__ import annotations

from paxos_ray.machines import Operation
from paxos_ray.machines.operations import REGISTRY
from paxos_ray.machines.values.plain_pickle import dumps
from paxos_ray.machines.values.scalar_types import ATOMS
from paxos_ray.wire.errors import InvalidArgument

PLACEHOLDER: Operation = (REGISTRY, "placeholder", ())
"""Uses up the sequence number of an operation that cannot be sent. There is no such method, so it
changes nothing."""

_SPARE_DEPTH = 20  # the depth that pickle reaches depends on the stack of its caller


def encodable(operation: Operation) -> Operation:
    """The operation with plain strings as its names, which may be members of a `StrEnum`. Raises
    `InvalidArgument` if it cannot be encoded."""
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
    except Exception as error:  # noqa: BLE001 - it must not reach other calls
        raise InvalidArgument(f"cannot send {method!r} to {name!r}: {error}") from None
    return name, method, arguments
