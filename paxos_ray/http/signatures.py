"""Derives the JSON types of a method's arguments and result from its annotations."""

import dataclasses
import inspect
import json
import typing
from collections.abc import Callable, Iterable
from functools import partial
from typing import (
    Annotated,
    Any,
    NotRequired,
    TypedDict,
    cast,
    get_args,
    get_origin,
    get_type_hints,
)

from fastapi import params
from fastapi.exceptions import RequestValidationError
from pydantic import ConfigDict, PydanticUserError, TypeAdapter
from pydantic.fields import FieldInfo

from paxos_ray import InvalidArgument, InvalidClass, RateGrant
from paxos_ray.http.problems import NotJson
from paxos_ray.http.shapes import Shape, declarations_of, is_alias, resolved
from paxos_ray.http.tenant_keys import TenantKeys, is_blank
from paxos_ray.machines.user_code.annotations import repair_classes_in, signature_of

_MARKERS = params.Depends, params.Header, params.Cookie, params.Path


class Signature:
    """A served method's signature. Raises `InvalidArgument` if JSON cannot express it."""

    def __init__(self, cls: Any, name: str) -> None:
        function = getattr(getattr(cls, "__ray_actor_class__", cls), name)
        self.description = inspect.getdoc(function)
        title = name.title().replace("_", "")
        try:
            hints = get_type_hints(function, include_extras=True)
        except NameError as error:
            raise InvalidArgument(f"the annotations of {name} cannot be read: {error}") from None
        fields: dict[str, Any] = {}
        self._defaults: dict[str, Any] = {}
        for parameter in list(signature_of(function).parameters.values())[1:]:
            if parameter.name == "_ray_trace_ctx":  # added by `ray.remote`
                continue
            if parameter.kind not in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY):
                raise InvalidArgument(f"{name} cannot be served: {parameter} is not passed by name")
            hint = hints.get(parameter.name, Any)
            reject_markers(f"the parameter {parameter.name} of {name}", hint, parameter.default)
            if isinstance(parameter.default, FieldInfo):
                hint = Annotated[hint, parameter.default]
            elif parameter.default is not parameter.empty:
                self._defaults[parameter.name] = parameter.default
                hint = NotRequired[hint]
            fields[parameter.name] = hint
        self.parameters = tuple(fields)
        # Unlike a model, a TypedDict accepts any field name and leaves defaults to the deployed
        # code.
        self.arguments = cast(Any, TypedDict)(f"{title}Arguments", fields)
        self.arguments.__pydantic_config__ = ConfigDict(extra="forbid")
        self._adapter = adapter_of(self.arguments, f"the arguments of {name}")
        schema = self._adapter.json_schema()
        self.needs_body = bool(schema.get("required"))
        self._names = {*fields, *schema["properties"]}  # including aliases
        self._shape = Shape(self.arguments)
        self.returns: Any = hints.get("return", Any)
        self.result = ResultType(self.returns, f"the result of {name}")

    def check_url(self, query: Iterable[str], sent: Any) -> None:
        """Reject an argument passed in the URL, since the method would use its default.

        `sent` is the body before validation.
        """
        for name in query:
            if name in self._names and name not in (sent or ()):
                mistake = {"loc": ("query", name), "msg": "An argument belongs in the body"}
                raise RequestValidationError([mistake])

    def arguments_in(self, body: Any, keys: TenantKeys | None) -> dict[str, Any]:
        """Return the arguments in a validated body.

        FastAPI does not validate a missing body, so that case is validated here.
        """
        arguments: dict[str, Any] = body or self._adapter.validate_python({})
        if keys is None:
            return arguments
        # The method must not fall back on a default that contains an unprefixed key.
        left_out = {
            name: default
            for name, default in self._defaults.items()
            if name not in arguments and not is_blank(default)
        }
        return {
            name: value
            for name, value in keys.added(arguments | left_out, self._shape).items()
            if name not in left_out or value is not left_out[name]
        }


class ResultType:
    """The type of a result or a reply. Raises `InvalidArgument` if JSON cannot express it."""

    def __init__(self, annotation: Any, subject: str) -> None:
        self._adapter = adapter_of(annotation, subject)
        self._shape = Shape(annotation)

    def json(self, value: Any, keys: TenantKeys | None) -> bytes:
        """Serialize a value as JSON, without tenant prefixes. Raises `NotJson`."""
        if keys is None:
            return encoded(value, self._adapter)
        return encoded(value, self._adapter, partial(keys.removed, shape=self._shape))


def adapter_of(annotation: Any, subject: str) -> TypeAdapter[Any]:
    """Return a type's pydantic adapter. Raises `InvalidArgument` if it has no JSON schema."""
    try:
        repair_classes_in(annotation)  # Ray Serve pickles an application's classes
        adapter: TypeAdapter[Any] = TypeAdapter(annotation)
        adapter.json_schema()
    except InvalidClass as error:
        raise InvalidArgument(str(error)) from None
    except (PydanticUserError, NameError) as error:
        why, _, _ = str(error).partition(". ")
        raise InvalidArgument(f"JSON cannot express {subject}: {why}") from None
    return adapter


ANY: TypeAdapter[Any] = TypeAdapter(Any)


def encoded(
    value: Any, adapter: TypeAdapter[Any] = ANY, shown: Callable[[Any], Any] = lambda value: value
) -> bytes:
    """Serialize `shown(value)` as JSON. Raises `NotJson`."""
    if isinstance(value, RateGrant):  # `acquire` used to return None
        value = None
    try:
        try:
            return adapter.dump_json(shown(value), by_alias=True, warnings="error")
        except ValueError:
            # For example, a dict instead of a model. Its extra fields must not reach the client.
            fitting = adapter.validate_python(value, from_attributes=True)
            return adapter.dump_json(shown(fitting), by_alias=True, warnings=False)
    except (ValueError, RecursionError) as error:
        raise NotJson from error


def plain(value: Any, keys: TenantKeys | None = None) -> Any:
    """Convert an unannotated value to plain JSON types. Raises `NotJson`."""
    return json.loads(encoded(value) if keys is None else encoded(value, shown=keys.removed))


def reject_markers(subject: str, *declarations: Any) -> None:
    """Raise `InvalidArgument` if these annotations or defaults contain a marker at any depth.

    Rejects FastAPI's markers for values that come from outside a request's body.

    The router reads every value from the body, so a client could set a marked one to anything, such
    as another user's name.
    """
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
