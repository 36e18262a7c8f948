"""Detects operations and queries that cannot be sent, so they do not fail their batch."""

from paxos_ray.machines import Operation
from paxos_ray.machines.operations import REGISTRY
from paxos_ray.machines.values.plain_pickle import dumps
from paxos_ray.machines.values.scalar_types import ATOMS
from paxos_ray.wire.errors import InvalidArgument

PLACEHOLDER: Operation = (REGISTRY, "placeholder", ())
"""A no-op that consumes the sequence number of an operation that cannot be sent.

The method does not exist, so the operation changes nothing.
"""

_SPARE_DEPTH = 20  # how deep pickle can recurse depends on the caller's stack depth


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
