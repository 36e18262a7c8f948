"""Adds the enum aliases and member attributes that cloudpickle omits."""

from collections.abc import Callable
from functools import partial
from operator import call
from typing import Any, Final

from paxos_ray.machines.pickling.reductions import Reduced

_RESTORE: Final = """
by_name = {}
for name, value, own_name, attributes in members:
    member = by_name[name] = enum(value)
    member._name_ = own_name
    vars(member).update(attributes | vars(member))
    if name not in vars(enum):
        type.__setattr__(enum, name, member)
type.__setattr__(enum, "_member_map_", by_name)
"""


def with_members(enum: Any, reduced: tuple[Any, ...], keeps: Callable[[Any], bool]) -> Any:
    """Extend cloudpickle's reduction of an enum. `keeps` selects the attributes of members."""
    members = [
        (name, member.value, member.name, _attributes_of(member, keeps))
        for name, member in enum.__members__.items()
    ]
    if len(members) == len(enum) and not any(attributes for *_, attributes in members):
        return reduced
    make, arguments, (attributes, _), *rest = reduced
    # An enum does not allow assigning to an alias.
    others = {name: each for name, each in attributes.items() if name not in enum.__members__}
    restore = partial(exec, _RESTORE, {"enum": enum, "members": members})
    # This runs when cloudpickle unpacks the state, so it leaves an enum alone that the reader
    # already has. See `ClassLoader`.
    return make, arguments, Reduced(map, (call, (partial(dict, others), restore))), *rest


def _attributes_of(member: Any, keeps: Callable[[Any], bool]) -> dict[str, Any]:
    return {
        name: value
        for name, value in vars(member).copy().items()
        if not (name.startswith("_") and name.endswith("_")) and keeps(value)
    }
