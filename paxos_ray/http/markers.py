"""Rejects FastAPI's markers for values that come from outside a request's body.

The router reads every value from the body, so a client could set a marked one to anything, such as
another user's name.
"""

import dataclasses
import typing
from collections.abc import Iterable
from typing import Any, get_args, get_origin

from fastapi import params
from pydantic.fields import FieldInfo

from paxos_ray import InvalidArgument
from paxos_ray.http.shapes import declarations_of, is_alias, resolved

_MARKERS = params.Depends, params.Header, params.Cookie, params.Path


def reject_markers(subject: str, *declarations: Any) -> None:
    """Raise `InvalidArgument` if these annotations or defaults contain a marker at any depth."""
    pending = list(declarations)
    seen: dict[int, Any] = {}  # types may be recursive or unhashable
    while pending:
        found = pending.pop()
        if isinstance(found, _MARKERS):
            raise InvalidArgument(
                f"{subject} is marked with {type(found).__name__}, or contains a field that is. "
                "The router reads all values from the body, so a client could set it. Supply the "
                "value in a route of your own instead"
            )
        if id(found) not in seen:
            seen[id(found)] = found
            pending += _parts(found)


def _parts(found: Any) -> Iterable[Any]:
    if (origin := get_origin(found)) is not None:
        return origin, *get_args(found)
    if is_alias(found):
        return [resolved(found.__value__, found)]
    match found:
        case type():
            return declarations_of(found)
        case FieldInfo():
            return found.annotation, found.default, *found.metadata
        case dataclasses.Field():
            return [found.default]
        case dataclasses.InitVar():
            return [found.type]
        case typing.NewType():
            return [found.__supertype__]
        case typing.TypeVar():
            return found.__bound__, found.__default__, *found.__constraints__
    return ()
