"""Finds stored values that a change to a field's annotation has left with the wrong type."""

import gc
import sys
from collections import deque
from collections.abc import Iterator
from numbers import Complex, Real
from types import FunctionType, MemberDescriptorType, ModuleType
from typing import Any, Final

from paxos_ray.durable.code.field_types import LITERAL, RECORD, UNKNOWN, FieldTypes, Shape, name_of
from paxos_ray.durable.collections.base import DurableCollection
from paxos_ray.durable.collections.owner import touched_items
from paxos_ray.durable.data.deployment_fields import Deployment
from paxos_ray.durable.states.state_pickling import attributes_of
from paxos_ray.machines.pickling.changed_classes import Mismatch
from paxos_ray.machines.values.scalar_types import ATOMS

_PROMOTED: Final[dict[Any, Any]] = {float: Real, complex: Complex, bytes: bytes | bytearray}
"""The values that annotations accept besides their own instances, as `float` accepts an `int`."""

_COLLECTIONS: Final = list, tuple, set, frozenset, deque
_CODE: Final = type, ModuleType, FunctionType


class ChangedTypes:
    """The fields whose annotations have changed up to a deployment of the class `actor`."""

    def __init__(self, deployment: Deployment, actor: type) -> None:
        self._actor = actor
        self._current, self._changes = FieldTypes.of(deployment)
        self.since = max((change.since for change in self._changes), default=0)
        """The generation of the last change. Values that it or a later one wrote need no check."""

    def check(self, root: Any, generation: int) -> None:
        """Raise `Mismatch` if a field in a value from `generation` fits only an old annotation."""
        by_class: dict[str, list[tuple[str, Shape, Shape]]] = {}
        for since, cls, field, before in self._changes:
            if since > generation and (now := self._current[cls].get(field)):
                by_class.setdefault(cls, []).append((field, before, now))
        for instance in _objects_in(root):
            if isinstance(instance, DurableCollection):  # its items can be older than the state
                self.check(touched_items(instance), generation=0)
            name = "" if isinstance(instance, self._actor) else name_of(type(instance))
            for field, before, now in by_class.get(name, ()):
                for value in _stored(instance, field):
                    if _fits(value, before, if_unknown=False) and not _fits(value, now, True):
                        raise Mismatch(
                            f"the type of the field {type(instance).__name__}.{field} has changed, "
                            f"and its stored {type(value).__name__} does not fit the new one. "
                            "Convert it in a migration"
                        )


def _objects_in(root: Any) -> Iterator[Any]:
    """Yield the objects that a value contains, without entering code, handles or collections."""
    pending = [root]
    seen = set()
    while pending:
        value = pending.pop()
        cls = type(value)
        if cls in ATOMS or id(value) in seen or issubclass(cls, _CODE):
            continue
        seen.add(id(value))
        if issubclass(cls, DurableCollection):
            yield value
        elif not _is_ours(cls):
            yield value
            pending += gc.get_referents(value)


def _is_ours(cls: type) -> bool:
    return str(cls.__module__).partition(".")[0] in ("paxos_ray", "ray")


def _stored(instance: Any, field: str) -> list[Any]:
    """Return the value of a field in a list, which is empty if the instance has none."""
    if field in (attributes := attributes_of(instance)):
        return [attributes[field]]
    is_slot = type(getattr(type(instance), field, None)) is MemberDescriptorType
    if (is_slot or isinstance(instance, tuple)) and hasattr(instance, field):
        return [getattr(instance, field)]
    private = getattr(type(instance), "__private_attributes__", ())  # of a pydantic model
    return [getattr(instance, field)] if field in private and hasattr(instance, field) else []


def _fits(value: Any, shape: Shape, if_unknown: bool) -> bool:
    return any(_fits_one(value, name, arguments, if_unknown) for name, arguments in shape)


def _fits_one(value: Any, name: str, arguments: tuple[Any, ...], if_unknown: bool) -> bool:
    # A handle may be annotated with the class that it calls.
    if name == UNKNOWN or (_is_ours(type(value)) and not isinstance(value, DurableCollection)):
        return if_unknown
    if name == LITERAL:
        return any(isinstance(value, type(each)) and value == each for each in arguments)
    if name == RECORD:
        is_record = isinstance(value, tuple) and len(value) == len(arguments)
        return is_record and all(map(_fits, value, arguments, [if_unknown] * len(value)))
    if name not in map(name_of, type(value).__mro__):
        module, _, member = name.rpartition(":")
        cls = getattr(sys.modules.get(module), member, ())
        if not isinstance(value, _PROMOTED.get(cls, cls)):  # it may be an abstract class
            return False
    if ":" in name and isinstance(value, dict) and len(arguments) == 2:
        return all(_fits(item, ((RECORD, arguments),), if_unknown) for item in value.items())
    if ":" in name and isinstance(value, _COLLECTIONS) and len(arguments) == 1:
        return all(_fits(item, arguments[0], if_unknown) for item in value)
    return True
