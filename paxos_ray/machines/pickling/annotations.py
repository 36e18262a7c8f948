"""Annotations, which Python evaluates only on demand from version 3.14 on."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from functools import lru_cache, partial
from types import FunctionType
from typing import Any, ForwardRef

if sys.version_info >= (3, 14):
    from annotationlib import Format, get_annotations


def annotations_of(owner: type | FunctionType) -> dict[str, Any]:
    """The annotations of a class or a function. One with an undefined name has a `ForwardRef`."""
    if sys.version_info >= (3, 14):
        return get_annotations(owner, format=Format.FORWARDREF)
    return inspect.get_annotations(owner)


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """The signature of a function. Unlike for `inspect.signature`, annotations may have undefined
    names."""
    if sys.version_info >= (3, 14):
        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    return inspect.signature(function)


cached_signature = lru_cache(maxsize=1024)(signature_of)
"""A cached `signature_of`, for the methods of a deployed class, which do not change."""


def holds_scope(value: Any) -> bool:
    """Whether this is a `ForwardRef` that holds all variables of the place where it was written."""
    scopes = "__globals__", "__cell__"
    return type(value) is ForwardRef and any(getattr(value, name, None) for name in scopes)


def reduce_reference(reference: ForwardRef) -> tuple[Any, ...]:
    """The reduction of a reference that `holds_scope`, without those variables."""
    module = (getattr(reference, "__globals__", None) or {}).get("__name__")
    return partial(ForwardRef, module=module), (reference.__forward_arg__,)


def with_evaluated_annotations(function: FunctionType) -> FunctionType:
    """A copy of a function whose annotations can be read although they have undefined names, such
    as those that are imported only for type checkers."""
    copy = FunctionType(function.__code__, function.__globals__, closure=function.__closure__)
    for name in ("module", "name", "qualname", "doc", "dict", "defaults", "kwdefaults"):
        setattr(copy, f"__{name}__", getattr(function, f"__{name}__"))
    copy.__annotations__ = annotations_of(function)
    return copy
