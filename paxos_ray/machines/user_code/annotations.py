"""Reads annotations, which Python evaluates lazily, and restores those that a class has lost.

Ray's pickler drops the annotations of a script's classes, and so did release 0.18 on Python 3.14.
Pydantic then skips the fields, and silently drops their values.
"""

import dataclasses
import inspect
import sys
from annotationlib import Format, get_annotations
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from types import FunctionType
from typing import Any, ForwardRef, NamedTuple, NoReturn, get_args, get_origin, get_type_hints

from paxos_ray.machines.errors import InvalidClass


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


def repair_class(cls: type) -> None:
    """Restore a class's annotations from its fields.

    A `TypedDict` keeps only the names of its keys, so reading its annotations is made to raise
    `InvalidClass` instead. Do not call this in a citizen, since it changes what methods return.
    """
    attributes = vars(cls)
    if "__dataclass_fields__" in attributes:
        _repair_dataclass(cls)
    elif NamedTuple in attributes.get("__orig_bases__", ()):
        if not annotations_of(cls):
            cls.__annotations__ = annotations_of(cls.__new__)  # type: ignore[arg-type]
    elif "__required_keys__" in attributes:
        keys = attributes["__required_keys__"] | attributes["__optional_keys__"]
        with suppress(InvalidClass):  # from a base, or from an earlier call
            if keys <= annotations_of(cls).keys():
                return
        cls.__annotate__ = lambda _: _reject(cls)


def repair_classes_in(annotation: Any) -> None:
    """Apply `repair_class` to all classes in a type. Raises `InvalidClass`."""
    parts, seen = [annotation], {}
    while parts:
        part = parts.pop()
        if part is None or id(part) in seen:
            continue
        seen[id(part)] = part
        parts += get_origin(part), *get_args(part)
        if not isinstance(part, type):
            with suppress(NameError):  # pydantic reports it
                parts += getattr(part, "__value__", None), getattr(part, "__supertype__", None)
        elif not vars(part).get("__pydantic_complete__"):  # otherwise it has its validator
            repair_class(part)
            parts += part.__bases__
            parts += annotations_of(part).values()


def _repair_dataclass(cls: Any) -> None:
    for field in cls.__dataclass_fields__.values():
        for name in ("default", "default_factory", "kw_only"):
            if type(getattr(field, name)).__name__ == "_MISSING_TYPE":  # it may be a copy
                setattr(field, name, dataclasses.MISSING)
    if not annotations_of(cls):
        inherited = {
            name: field.type
            for base in reversed(cls.__mro__[1:])
            for name, field in vars(base).get("__dataclass_fields__", {}).items()
        }
        cls.__annotations__ = {
            name: field.type
            for name, field in cls.__dataclass_fields__.items()
            if name not in inherited or inherited[name] != field.type
        }


def _reject(cls: type) -> NoReturn:
    raise InvalidClass(
        f"{cls.__qualname__} arrived in this process without the types of its keys. If it belongs "
        "to a group of actors, call island.actors again. If Ray sent it, define the class "
        "in a module that can be imported there, or pass a handle that already has of="
    )
