"""Corrects cloudpickle's reductions of classes and functions.

* It omits the function that computes a class's annotations, so their values are added. A host does
  not have the module in which strings and forward references are looked up, so these are resolved
  before they are sent.
* It omits the aliases of an enum and the attributes of its members, so these are added too.
* It includes the variables that pydantic captures to resolve annotations later: all variables of
  the function that defined a model, and of a `validate_call` function's module. They may be
  secrets, and are not needed once the validators are built, so they are removed.

The pickles refer only to the standard library and cloudpickle, so earlier releases can load them.
"""

import dataclasses
from annotationlib import Format, ForwardRef, annotations_to_string
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from enum import EnumType
from functools import partial
from operator import call
from types import FunctionType
from typing import Any, Final, ParamSpecArgs, ParamSpecKwargs

from paxos_ray.machines.user_code.annotations import (
    annotations_of,
    reduce_reference,
    resolved,
    with_evaluated_annotations,
)
from paxos_ray.machines.user_code.reductions.annotation_trial import Trial
from paxos_ray.machines.user_code.reductions.common import Reduced
from paxos_ray.machines.user_code.reductions.type_definitions import KINDS, reduce_definition

_SENTINELS: Final = {"_MISSING_TYPE": "MISSING", "_KW_ONLY_TYPE": "KW_ONLY"}
"""The sentinels of `dataclasses` by the names of their types, which Python 3.15 does not have."""
_CACHE: Final = "__annotations_cache__"
_FIELDS: Final = "__dataclass_fields__"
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
MODEL_SCOPE: Final = "__pydantic_parent_namespace__"
VALIDATED_CALL: Final = "ValidateCallWrapper"
_VALIDATED_CALL_MODULE: Final = "pydantic._internal._validate_call"


def reduce_annotated(reduce: Callable[[Any], Any], value: Any) -> Any:
    """Call `reduce`, a method of a cloudpickle pickler, and correct how it treats annotations.

    Python and pydantic capture scopes for annotations, which are omitted. Annotations may contain
    undefined names.
    """
    kind = type(value)
    if issubclass(kind, type):
        return _reduce_class(reduce, value)
    if kind is FunctionType:
        return _reduce_function(reduce, value)
    if kind is ForwardRef:
        return reduce_reference(value)
    if kind is ParamSpecArgs or kind is ParamSpecKwargs:
        return kind, (value.__origin__,)
    name = kind.__name__
    if name in KINDS:
        return reduce_definition(value, Trial.of(reduce))
    if name in _SENTINELS and kind.__module__ == "dataclasses":
        return getattr, (dataclasses, _SENTINELS[name])  # a copy would count as a default value
    if name == VALIDATED_CALL:
        return reduce_validated_call(value)
    return reduce(value)


def _reduce_class(reduce: Callable[[Any], Any], cls: type) -> Any:
    reduced = reduce_model(reduce, cls) if MODEL_SCOPE in cls.__dict__ else reduce(cls)
    if reduced is NotImplemented or len(reduced) == 2:  # it is pickled by name
        return reduced
    attributes, _ = reduced[2]
    trial = Trial.of(reduce)
    add_annotations(cls, attributes, trial)
    if not isinstance(cls, EnumType):
        return reduced
    sends_all = hasattr(reduce.__self__, "sends_all_of_enums")  # type: ignore[attr-defined]
    return with_members(cls, reduced, lambda attribute: sends_all or trial.passes(attribute))


def _reduce_function(reduce: Callable[[Any], Any], function: FunctionType) -> Any:
    try:
        reduced = reduce(function)
    except Exception:  # noqa: BLE001 - from an annotation; any other error is raised again
        reduced = reduce(with_evaluated_annotations(function))
    if function.__type_params__ and reduced is not NotImplemented:
        _, slots = reduced[2]
        slots["__type_params__"] = function.__type_params__
    return reduced


def add_annotations(cls: type, attributes: dict[str, Any], trial: Trial) -> None:
    """Add annotations to `attributes`, the state in cloudpickle's reduction of `cls`."""
    attributes.pop(_CACHE, None)  # it exists only if something has read them
    if trial.is_running:
        attributes.pop("__annotations__", None)
        return
    annotations = {}
    with suppress(Exception):  # evaluating them runs the user's code
        annotations = annotations_of(cls)
    if annotations:
        sent = {name: _sent(each, cls, trial) for name, each in annotations.items()}
        attributes.pop("__annotations__", None)
        attributes["__annotations__"] = sent
        if "__required_keys__" in attributes:
            # A `TypedDict` inherits keys by calling this. Setting `__annotations__` deletes it.
            formats = {Format.STRING.value: annotations_to_string(sent)}
            formats |= {Format.VALUE.value: sent, Format.FORWARDREF.value: sent}
            attributes["__annotate_func__"] = formats.get
    if type(attributes.get(_FIELDS)) is dict:
        fields = attributes[_FIELDS].items()
        attributes[_FIELDS] = {name: _sent_field(field, cls, trial) for name, field in fields}


def _sent(annotation: Any, owner: type, trial: Trial) -> Any:
    value = resolved(annotation, owner)
    if value is not annotation and trial.passes(value):
        return value
    return trial.sendable(annotation)


def _sent_field(field: Any, cls: type, trial: Trial) -> Any:
    """Return a dataclass field with its type resolved, since pydantic reads it from there."""
    bases = reversed(cls.__mro__)
    owner = next(base for base in bases if field in vars(base).get(_FIELDS, {}).values())
    value = resolved(field.type, owner)
    if value is not field.type and trial.passes(value):
        field = copy(field)
        field.type = value
    return field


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


def reduce_model(reduce: Callable[[Any], Any], model: Any) -> Any:
    """Call cloudpickle's `reduce` on a model class, omitting its `MODEL_SCOPE`."""
    reduced = reduce(model)
    if reduced is NotImplemented:  # it is pickled by name
        return reduced
    if not model.__pydantic_complete__:
        with suppress(Exception):  # building runs user code, and will fail again on use
            model.model_rebuild(_parent_namespace_depth=0)
        reduced = reduce(model)
    _make, _arguments, (attributes, _), *_ = reduced
    attributes[MODEL_SCOPE] = None
    return reduced


def reduce_validated_call(wrapper: Any) -> Any:
    """Reduce a `VALIDATED_CALL` wrapper, omitting its captured variables."""
    if type(wrapper).__module__ != _VALIDATED_CALL_MODULE or not hasattr(wrapper, "ns_resolver"):
        return NotImplemented
    if not wrapper.__pydantic_complete__:
        with suppress(Exception):  # as for a model
            wrapper._create_validators()  # noqa: SLF001
    make, arguments, (attributes, slots), *_ = wrapper.__reduce_ex__(5)
    del slots["ns_resolver"]
    if wrapper.__pydantic_complete__:
        slots.pop("config_wrapper", None)  # only needed for building, and cannot be unpickled
    return make, arguments, (attributes, slots)
