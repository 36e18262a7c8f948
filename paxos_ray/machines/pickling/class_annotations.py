"""Adds a class's annotations to its pickle.

Cloudpickle omits the function that computes them. A host also does not have the module in which
strings and forward references are looked up, so they are resolved before they are sent.
"""

from annotationlib import Format, annotations_to_string
from contextlib import suppress
from copy import copy
from typing import Any, Final

from paxos_ray.machines.pickling.annotation_trial import Trial
from paxos_ray.machines.pickling.annotations import annotations_of, resolved

_CACHE: Final = "__annotations_cache__"
_FIELDS: Final = "__dataclass_fields__"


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
