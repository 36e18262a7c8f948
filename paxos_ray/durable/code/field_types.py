"""Records how the annotations of stored fields change, and finds the values that no longer fit.

An annotation is recorded as a `Shape`, a plain value that needs none of the old code. Classes are
identified by their names alone, because a module's name can differ between programs.
"""

import gc
import pickle
import sys
import typing
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from functools import partial
from numbers import Complex, Real
from types import FunctionType, MemberDescriptorType, ModuleType, NoneType
from typing import Any, Final, NamedTuple, TypeAliasType, get_args, get_origin

from paxos_ray.durable.collections.base import DurableCollection
from paxos_ray.durable.collections.owner import item_checks, touched_items
from paxos_ray.durable.data.deployment_fields import Deployment, source_of
from paxos_ray.machines.classes.deployed_class import companion_classes
from paxos_ray.machines.user_code.annotations import annotations_of, resolved
from paxos_ray.machines.user_code.changed_classes import Mismatch
from paxos_ray.machines.user_code.checks.class_survey import survey_of
from paxos_ray.machines.user_code.layouts import layout_of
from paxos_ray.machines.user_code.loader import load_class
from paxos_ray.machines.user_code.reductions.common import attributes_of
from paxos_ray.machines.user_code.user_modules import including_package_of, is_user_module
from paxos_ray.machines.values.scalar_types import ATOMS

type Shape = tuple[tuple[str, tuple[Any, ...]], ...]
"""The alternatives of a union. Each is a `name_of` a class and the shapes of its arguments."""

type Shapes = dict[str, dict[str, Shape]]
"""The shapes of fields, by class and field. The actor's class is named ""."""

UNKNOWN: Final = "?"
"""An alternative whose values cannot be recognized, such as a protocol."""
LITERAL: Final = "="
"""An alternative whose arguments are the allowed values."""
RECORD: Final = "()"
"""An alternative for a tuple with one argument for each element."""
KEYS: Final = "{}"
"""An alternative for a `TypedDict`, whose arguments are its keys, each with its shape."""
ITEMS: Final = "[]"
"""An alternative for a durable collection, whose last argument is the shape of its items."""

_VERSION: Final = 1
_MAX_DEPTH: Final = 6  # a type alias may be recursive
_UNKNOWN: Final[Shape] = ((UNKNOWN, ()),)
_QUALIFIERS: Final = typing.Annotated, Final, typing.Required, typing.NotRequired, typing.ReadOnly

_PROMOTED: Final[dict[Any, Any]] = {float: Real, complex: Complex, bytes: bytes | bytearray}
"""The values that annotations accept besides their own instances, as `float` accepts an `int`."""

_COLLECTIONS: Final = list, tuple, set, frozenset, deque
_CODE: Final = type, ModuleType, FunctionType


class TypeChange(NamedTuple):
    """The shape that a field had `before` the generation `since`."""

    since: int
    cls: str
    field: str
    before: Shape


class FieldTypes(NamedTuple):
    """The `current` shapes of a deployment's fields, and the `changes` that led to them."""

    current: Shapes
    changes: list[TypeChange]

    @classmethod
    def of(cls, deployment: Deployment) -> FieldTypes:
        """Read a deployment's record, which is empty if it was deployed below level 23."""
        if "field types" not in deployment:
            return cls({}, [])
        _version, current, changes = pickle.loads(deployment["field types"])
        return cls(current, list(map(TypeChange._make, changes)))


def with_field_types(
    current: Deployment | None, new: Deployment | None, cls: type
) -> Deployment | None:
    """Return the successor `new` of `current` with the `FieldTypes` of its class, `cls`.

    `new` is None if nothing else changes. Fingerprints ignore most annotations, so the same code is
    deployed again if its record changes.
    """
    deployment = new or current
    assert deployment is not None
    others = [*companion_classes(cls), *_models_in(deployment)]
    after = _shapes_of(cls, others)
    before, changes = FieldTypes.of(deployment)
    if new is None and _alternatives(after) <= _alternatives(before):
        return None
    generation = deployment["generation"] + (new is None)
    if current is not None and new is not None and "field types" not in current:
        before = _pickled_shapes(current)
    changes += (
        TypeChange(generation, name, field, shape)
        for name, fields in before.items()
        for field, shape in fields.items()
        if set(after.get(name, {}).get(field, shape)) != set(shape)
    )
    # This program may not have imported every class.
    record = _VERSION, before | after, list(map(tuple, changes))
    return {**deployment, "generation": generation, "field types": pickle.dumps(record, 5)}


def _alternatives(shapes: Shapes) -> set[tuple[str, str, frozenset[object]]]:
    return {(cls, name, frozenset(of[name])) for cls, of in shapes.items() for name in of}


def name_of(cls: type) -> str:
    """Return a class's name in a shape. A class of the standard library includes its module."""
    if str(cls.__module__).partition(".")[0] in sys.stdlib_module_names:
        return f"{cls.__module__}:{cls.__name__}"
    return cls.__name__.partition("[")[0]  # without the arguments of a generic model


def _pickled_shapes(deployment: Deployment) -> Shapes:
    """Return the shapes in a deployment's pickled code, as far as it loads in this process."""
    classes = []
    companions = [packed for _, _, packed in deployment["companions"]]
    for packed in (deployment["code"], *companions) if source_of(deployment) is None else ():
        try:
            classes.append(load_class(packed))
        except Exception:  # noqa: BLE001 - unpickling can raise anything
            classes.append(object)
    return _shapes_of(classes[0], classes[1:]) if classes else {}


def _shapes_of(actor: type, others: list[type]) -> Shapes:
    shapes: Shapes = {}
    with including_package_of(actor):
        classes = [actor, *survey_of(actor).classes, *others]
        seen = set()
        for cls in classes:  # the list grows
            if cls in seen or not is_user_module(cls.__module__):
                continue
            seen.add(cls)
            reader = _ShapeReader(cls, classes)
            if (fields := reader.fields()) and "[" not in cls.__name__:
                classes += type.__subclasses__(cls) if layout_of(cls).fields else ()
                known = shapes.setdefault("" if cls is actor else name_of(cls), {})
                for field, shape in fields.items():  # namesakes accept each other's values
                    known[field] = tuple(dict.fromkeys(known.get(field, ()) + shape))
    return shapes


def _models_in(deployment: Deployment) -> Iterator[type]:
    """Yield the classes with declared fields in the imported modules of a source deployment."""
    source = source_of(deployment)
    packages = source.packages if source else ()
    for name, module in sys.modules.copy().items():
        if name.partition(".")[0] in packages:
            values = getattr(module, "__dict__", {}).copy().values()
            yield from (v for v in values if issubclass(type(v), type) and layout_of(v).fields)


def _declared_in(cls: type) -> dict[str, Any]:
    """Return a class's annotations. One that release 0.18 pickled may have only its fields'."""
    table = vars(cls).get("__pydantic_fields__", {})
    fields = {name: field.annotation for name, field in table.items()}
    fields |= {
        name: field.type for name, field in vars(cls).get("__dataclass_fields__", {}).items()
    }
    return annotations_of(cls) or fields


class _ShapeReader:
    """Converts the annotations of `cls`, and appends the classes that they name to `found`."""

    def __init__(self, cls: type, found: list[type]) -> None:
        self._cls = cls
        self._found = found

    def fields(self) -> dict[str, Shape]:
        """Return the shapes of the class's own and inherited fields."""
        shapes = {}
        for base in reversed(self._cls.__mro__):
            with suppress(Exception):  # evaluating annotations runs the user's code
                annotations = _declared_in(base) if is_user_module(base.__module__) else {}
                for name, annotation in annotations.items():
                    shapes[name] = self._shape(resolved(annotation, base), _MAX_DEPTH)
        return shapes

    def _shape(self, annotation: Any, depth: int) -> Shape:
        if not depth:
            return _UNKNOWN
        if type(annotation) is str:  # `resolved` leaves a string that has only built-in names
            with suppress(Exception):
                annotation = typing.ForwardRef(annotation).evaluate(globals={})
        origin, arguments = get_origin(annotation), get_args(annotation)
        if origin in _QUALIFIERS:
            return self._shape(arguments[0], depth)
        if origin is typing.Union:
            return tuple(each for part in arguments for each in self._shape(part, depth))
        if origin is typing.Literal:
            is_plain = all(type(each) in (str, int, bool, bytes, NoneType) for each in arguments)
            return ((LITERAL, arguments),) if is_plain else _UNKNOWN
        if type(alias := origin or annotation) is TypeAliasType:
            return self._shape(resolved(alias.__value__, alias), depth - 1)
        if type(annotation) is typing.NewType:
            return self._shape(annotation.__supertype__, depth)
        if annotation is None:
            annotation = NoneType
        cls = object if annotation is Any else origin or annotation
        if not isinstance(cls, type):
            return _UNKNOWN
        self._found.append(cls)
        parts = tuple(self._shape(each, depth - 1) for each in arguments if each is not ...)
        if cls is tuple and arguments and ... not in arguments:
            return ((RECORD, parts),)
        if typing.is_typeddict(cls):
            keys = {key: resolved(each, cls) for key, each in annotations_of(cls).items()}
            # Records can contain themselves under many keys, so they use up the depth faster.
            shapes = {key: self._shape(each, max(depth - 2, 0)) for key, each in keys.items()}
            return ((KEYS, tuple(sorted(shapes.items()))),)
        return self._class_shape(cls, parts)

    def _class_shape(self, cls: type, arguments: tuple[Shape, ...]) -> Shape:
        if DurableCollection in cls.__mro__:
            return ((ITEMS, arguments),)
        if issubclass(cls, Enum) and getattr(self._cls, "model_config", {}).get("use_enum_values"):
            values = tuple(member.value for member in cls if type(member.value) in (str, int))
            return (name_of(cls), ()), (LITERAL, values)
        # The values of these are not their instances, as with `Mapped[str]` and `EmailStr`.
        is_marker = hasattr(cls, "__get__") or hasattr(cls, "__get_pydantic_core_schema__")
        # A library's class may accept the instances of unrelated classes.
        is_library = ":" not in name_of(cls) and not is_user_module(cls.__module__)
        is_open = is_library and type(cls).__instancecheck__ is not type.__instancecheck__
        if (is_marker or is_open) and not layout_of(cls).fields:
            return _UNKNOWN
        if typing.is_protocol(cls) or cls.__module__ == "typing":
            return _UNKNOWN
        return ((name_of(cls), arguments),)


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
