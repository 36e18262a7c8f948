"""Keeps the variables that pydantic captures out of pickles, since they may be secrets.

To resolve annotations later, a model captures all variables of the function that defined it. A
`validate_call` function also captures its module's variables. They are no longer needed once the
validators are built.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

MODEL_SCOPE: Final = "__pydantic_parent_namespace__"
VALIDATED_CALL: Final = "ValidateCallWrapper"
_VALIDATED_CALL_MODULE: Final = "pydantic._internal._validate_call"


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
