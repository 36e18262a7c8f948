"""Helpers for annotations, which Python evaluates lazily."""

import inspect
from annotationlib import Format, get_annotations
from collections.abc import Callable
from functools import lru_cache, partial
from types import FunctionType
from typing import Any, ForwardRef


def annotations_of(owner: type | FunctionType) -> dict[str, Any]:
    """Return a class's or function's annotations. Undefined names become a `ForwardRef`."""
    return get_annotations(owner, format=Format.FORWARDREF)


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Return `inspect.signature(function)`, allowing undefined names in annotations."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)  # noqa: TID251


cached_signature = lru_cache(maxsize=1024)(signature_of)
"""A cached `signature_of`, for the methods of a deployed class, which do not change."""


def holds_scope(value: Any) -> bool:
    """Return whether `value` is a `ForwardRef` that captures its defining scope."""
    scopes = "__globals__", "__cell__"
    return type(value) is ForwardRef and any(getattr(value, name, None) for name in scopes)


def reduce_reference(reference: ForwardRef) -> tuple[Any, ...]:
    """Reduce a forward reference without its captured scope (see `holds_scope`)."""
    module = (getattr(reference, "__globals__", None) or {}).get("__name__")
    return partial(ForwardRef, module=module), (reference.__forward_arg__,)


def with_evaluated_annotations(function: FunctionType) -> FunctionType:
    """Copy a function so that its annotations are readable despite undefined names.

    For example, a name is undefined if it is imported only for type checkers.
    """
    copy = FunctionType(function.__code__, function.__globals__, closure=function.__closure__)
    for name in ("module", "name", "qualname", "doc", "dict", "defaults", "kwdefaults"):
        setattr(copy, f"__{name}__", getattr(function, f"__{name}__"))
    copy.__annotations__ = annotations_of(function)
    return copy
