"""Finds stored values that a change to a field's annotation has left with the wrong type."""

import gc
import sys
from collections import deque
from collections.abc import Iterator
from functools import partial
from numbers import Complex, Real
from types import FunctionType, MemberDescriptorType, ModuleType
from typing import Any, Final

from paxos_ray.durable.code.field_types import (
    ITEMS,
    KEYS,
    LITERAL,
    RECORD,
    UNKNOWN,
    FieldTypes,
    Shape,
    name_of,
)
from paxos_ray.durable.collections.base import DurableCollection
from paxos_ray.durable.collections.owner import item_checks, touched_items
from paxos_ray.durable.data.deployment_fields import Deployment
from paxos_ray.machines.user_code.changed_classes import Mismatch
from paxos_ray.machines.user_code.reductions.common import attributes_of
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
        self.covers_items = any(ITEMS in repr(c.before) for c in self._changes)  # at any depth
        """Whether every loaded state needs a check, because its items may be of any generation."""

    def check(self, root: Any, generation: int) -> None:
        """Raise `Mismatch` if a field in a value from `generation` fits only an old annotation.

        The value's collections will check their other items as they load them.
        """
        by_class: dict[str, list[tuple[int, str, Shape, Shape]]] = {}
        for since, cls, field, before in self._changes:
            if now := self._current[cls].get(field):
                by_class.setdefault(cls, []).append((since, field, before, now))
        for instance in _objects_in(root):
            if isinstance(instance, DurableCollection):  # its items can be older than the state
                self.check(touched_items(instance), generation=0)
            name = "" if isinstance(instance, self._actor) else name_of(type(instance))
            for since, field, before, now in by_class.get(name, ()):
                subject = f"{type(instance).__name__}.{field}"
                for value in _stored(instance, field):
                    _check(subject, since, before, now, value, generation)
                    if self.covers_items:
                        _check_items(subject, since, before, now, value)


def _check(
    subject: str, since: int, before: Shape, now: Shape, value: Any, generation: int
) -> None:
    is_old = generation < since
    if is_old and _fits(value, before, if_unknown=False) and not _fits(value, now, True):
        raise Mismatch(
            f"the type of the field {subject} has changed, and its stored {type(value).__name__} "
            "does not fit the new one. Convert it in a migration"
        )


def _check_items(subject: str, since: int, before: Shape, now: Shape, value: Any) -> None:
    """Check the loaded items of the collections in a field's value, and later the other items."""
    before, now = _item_shape(before), _item_shape(now)
    if not (before and now):
        return
    if isinstance(value, DurableCollection):
        check = item_checks(value)[subject, since] = partial(_check, subject, since, before, now)
        for item in touched_items(value):
            check(item, 0)
    elif isinstance(value, (dict, *_COLLECTIONS)):
        for part in value.values() if isinstance(value, dict) else value:
            _check_items(subject, since, before, now, part)


def _item_shape(shape: Shape) -> Shape:
    """Return the shape of the items or values in the containers that a shape allows."""
    containers = (parts for name, parts in shape if parts and (name == ITEMS or ":" in name))
    return tuple(each for parts in containers for each in parts[-1])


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
    is_handle = _is_ours(type(value)) and not isinstance(value, DurableCollection)
    if name in (UNKNOWN, ITEMS) or is_handle:
        return if_unknown
    if name == KEYS:
        return isinstance(value, dict) and all(
            _fits(value[key], shape, if_unknown) for key, shape in arguments if key in value
        )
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
