"""Pickles classes and functions with their annotations.

The pickles refer only to the standard library and cloudpickle, so earlier releases can load them.
"""

import dataclasses
from annotationlib import ForwardRef
from collections.abc import Callable
from enum import EnumType
from types import FunctionType
from typing import Any, Final, ParamSpecArgs, ParamSpecKwargs

from paxos_ray.machines.pickling import type_definitions
from paxos_ray.machines.pickling.annotation_trial import Trial
from paxos_ray.machines.pickling.annotations import reduce_reference, with_evaluated_annotations
from paxos_ray.machines.pickling.class_annotations import add_annotations
from paxos_ray.machines.pickling.enum_members import with_members
from paxos_ray.machines.pickling.pydantic_scopes import (
    MODEL_SCOPE,
    VALIDATED_CALL,
    reduce_model,
    reduce_validated_call,
)

_SENTINELS: Final = {"_MISSING_TYPE": "MISSING", "_KW_ONLY_TYPE": "KW_ONLY"}
"""The sentinels of `dataclasses` by the names of their types, which Python 3.15 does not have."""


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
    if name in type_definitions.KINDS:
        return type_definitions.reduce_definition(value, Trial.of(reduce))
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
