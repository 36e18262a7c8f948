"""Detects operations and queries that cannot be sent, so they harm no other calls."""

from paxos_ray.machines import Operation
from paxos_ray.machines.errors import TooLarge
from paxos_ray.machines.operations import REGISTRY, kind_in_name, unqualified, without_key
from paxos_ray.machines.standard.declarations import declaration_of
from paxos_ray.machines.standard.roles import Action
from paxos_ray.machines.values.limits import MAX_BYTES
from paxos_ray.machines.values.plain_pickle import dumps
from paxos_ray.machines.values.scalar_types import ATOMS
from paxos_ray.machines.values.sizes import VALUE_BYTES, memory_of, within_name_limit
from paxos_ray.wire.errors import InvalidArgument

PLACEHOLDER: Operation = (REGISTRY, "placeholder", ())
"""A no-op that consumes the sequence number of an operation that cannot be sent.

The method does not exist, so the operation changes nothing.
"""

_COLLECTIONS = frozenset((tuple, list, set, frozenset, dict))

_SPARE_DEPTH = 20  # how deep pickle can recurse depends on the caller's stack depth


def check_sizes(operation: Operation) -> None:
    """Raise `TooLarge` if a write would store a name, key or lone value that exceeds its limit.

    Collections are checked as they are copied, and pickles as they are made. An earlier release may
    have stored something larger, so deletions, `retire` and the work of existing groups are exempt.
    """
    name, method, arguments = without_key(operation)
    if (name, method) == (REGISTRY, "deploy"):
        within_name_limit("an object's name", arguments[0])
    elif kind_in_name(method) != "actors" or unqualified(method) == "deploy":
        within_name_limit("an object's name", name)
    role, _, spec = declaration_of(method)
    if role.is_cleanup and role.action is Action.WRITE:
        return
    for argument in arguments:
        kind = type(argument)
        is_lone = kind is int or (spec is not None and kind not in _COLLECTIONS)
        if is_lone and memory_of(argument) > VALUE_BYTES + MAX_BYTES:
            raise TooLarge(
                f"{unqualified(method)}: a key or value is too large, and the limit is "
                f"{MAX_BYTES >> 20} MiB: store the data as a value in a large map"
            )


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
