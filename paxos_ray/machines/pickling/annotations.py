"""Helpers for annotations, which Python evaluates lazily."""

import inspect
import sys
from annotationlib import Format, get_annotations
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from types import FunctionType
from typing import Any, ForwardRef, get_type_hints


def annotations_of(owner: type | FunctionType) -> dict[str, Any]:
    """Return a class's or function's annotations. Undefined names become a `ForwardRef`."""
    return get_annotations(owner, format=Format.FORWARDREF)


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Return `inspect.signature(function)`, allowing undefined names in annotations."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)  # noqa: TID251


cached_signature = lru_cache(maxsize=1024)(signature_of)
"""A cached `signature_of`, for the methods of a deployed class, which do not change."""


def resolved(annotation: Any, owner: Any) -> Any:
    """Evaluate the strings and forward references in an annotation of a class or type alias.

    Returns the annotation itself if it has none, if a name is undefined, or if it is a string that
    means the same in every module, such as `"list[int]"`.
    """
    if annotation is None or isinstance(annotation, type):
        return annotation
    holder = type("Holder", (), {"__annotations__": {"it": annotation}})
    own = {each.__name__: each for each in (owner, *getattr(owner, "__type_params__", ()))}
    module = getattr(sys.modules.get(owner.__module__), "__dict__", {})
    scope = {**getattr(owner, "__dict__", {}), **own, **module}
    scope |= {name: each for name, each in own.items() if each is not owner or name not in module}
    value = annotation
    with suppress(Exception):  # a string can contain anything
        value = get_type_hints(holder, scope, scope, include_extras=True)["it"]
        if type(annotation) is str:
            if value == get_type_hints(holder, {}, {}, include_extras=True)["it"]:
                return annotation
        elif value == annotation:
            return annotation
    return value


def holds_scope(value: Any) -> bool:
    """Return whether `value` is a `ForwardRef` that captures its defining scope."""
    scopes = "__globals__", "__cell__"
    return type(value) is ForwardRef and any(getattr(value, name, None) for name in scopes)


def reduce_reference(reference: ForwardRef) -> tuple[Any, ...]:
    """Reduce a forward reference without its captured scope (see `holds_scope`)."""
    module = (getattr(reference, "__globals__", None) or {}).get("__name__")
    is_class = reference.__forward_is_class__
    make = partial(ForwardRef, module=module or reference.__forward_module__, is_class=is_class)
    return make, (reference.__forward_arg__,)


def with_evaluated_annotations(function: FunctionType) -> FunctionType:
    """Copy a function so that its annotations are readable despite undefined names.

    For example, a name is undefined if it is imported only for type checkers.
    """
    copy = FunctionType(function.__code__, function.__globals__, closure=function.__closure__)
    for name in ("module", "name", "qualname", "doc", "dict", "defaults", "kwdefaults"):
        setattr(copy, f"__{name}__", getattr(function, f"__{name}__"))
    with suppress(Exception):  # evaluating them runs the user's code
        copy.__annotations__ = annotations_of(function)
    return copy
