"""Keeps the variables that pydantic has collected out of pickles, since they may be secrets.

To resolve annotations later, a model keeps all variables of the function that has defined it, and
before pydantic 2.10 those of its module. A function with `validate_call` keeps both. Once their
validators are built, neither needs the variables.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

MODEL_SCOPE: Final = "__pydantic_parent_namespace__"
VALIDATED_CALL: Final = "ValidateCallWrapper"
_VALIDATED_CALL_MODULE: Final = "pydantic._internal._validate_call"


def reduce_model(reduce: Callable[[Any], Any], model: Any) -> Any:
    """The result of cloudpickle's `reduce` for a class that has a `MODEL_SCOPE`, without that."""
    reduced = reduce(model)
    if reduced is NotImplemented:  # it is pickled by name
        return reduced
    if not model.__pydantic_complete__:
        with suppress(Exception):  # building runs the user's code, and fails again at its use
            model.model_rebuild(_parent_namespace_depth=0)
        reduced = reduce(model)
    _make, _arguments, (attributes, _), *_ = reduced
    attributes[MODEL_SCOPE] = None
    return reduced


def reduce_validated_call(wrapper: Any) -> Any:
    """The reduction of an object whose class is called `VALIDATED_CALL`, without variables."""
    if type(wrapper).__module__ != _VALIDATED_CALL_MODULE or not hasattr(wrapper, "ns_resolver"):
        return NotImplemented
    if not wrapper.__pydantic_complete__:
        with suppress(Exception):  # as for a model
            wrapper._create_validators()  # noqa: SLF001
    make, arguments, (attributes, slots), *_ = wrapper.__reduce_ex__(5)
    del slots["ns_resolver"]
    if wrapper.__pydantic_complete__:
        slots.pop("config_wrapper", None)  # only building needs it, and it cannot be unpickled
    return make, arguments, (attributes, slots)
