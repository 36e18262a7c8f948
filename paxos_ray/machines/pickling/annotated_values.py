"""Pickles classes and functions with their annotations."""

from collections.abc import Callable
from types import FunctionType
from typing import Any

from paxos_ray.machines.pickling.annotations import (
    holds_scope,
    reduce_reference,
    with_evaluated_annotations,
)
from paxos_ray.machines.pickling.pydantic_scopes import (
    MODEL_SCOPE,
    VALIDATED_CALL,
    reduce_model,
    reduce_validated_call,
)


def reduce_annotated(reduce: Callable[[Any], Any], value: Any) -> Any:
    """Call cloudpickle's `reduce`, omitting the scopes captured for annotations.

    Both Python 3.14 and pydantic capture such scopes. Annotations may contain undefined names.
    """
    if holds_scope(value):
        return reduce_reference(value)
    kind = type(value)
    if issubclass(kind, type) and MODEL_SCOPE in value.__dict__:
        return reduce_model(reduce, value)
    if kind.__name__ == VALIDATED_CALL:
        return reduce_validated_call(value)
    try:
        return reduce(value)
    except NameError:
        if kind is not FunctionType:
            raise
        return reduce(with_evaluated_annotations(value))
