"""The JSON types of a method's arguments and result, from its annotations."""

import inspect
import json
from typing import Any, NotRequired, cast, get_type_hints

from pydantic import ConfigDict, PydanticUserError, TypeAdapter
from typing_extensions import TypedDict

from paxos_ray import InvalidArgument
from paxos_ray.http.problems import NotJson


class Signature:
    """The method `name` of a class. Raises `InvalidArgument` if JSON cannot express its types."""

    def __init__(self, cls: Any, name: str) -> None:
        function = getattr(getattr(cls, "__ray_actor_class__", cls), name)
        self.description = inspect.getdoc(function)
        title = name.title().replace("_", "")
        try:
            hints = get_type_hints(function, include_extras=True)
        except NameError as error:
            raise InvalidArgument(f"the annotations of {name} cannot be read: {error}") from None
        fields: dict[str, Any] = {}
        self.needs_body = False
        for parameter in list(inspect.signature(function).parameters.values())[1:]:
            if parameter.name == "_ray_trace_ctx":  # which `ray.remote` adds
                continue
            if parameter.kind not in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY):
                raise InvalidArgument(f"{name} cannot be served: {parameter} is not passed by name")
            hint = hints.get(parameter.name, Any)
            is_required = parameter.default is parameter.empty
            self.needs_body |= is_required
            fields[parameter.name] = hint if is_required else NotRequired[hint]
        self.parameters = tuple(fields)
        # Unlike a model, it takes any name for a field, and leaves defaults to the deployed code.
        self.arguments = cast(Any, TypedDict)(f"{title}Arguments", fields)
        self.arguments.__pydantic_config__ = ConfigDict(extra="forbid")
        adapter_of(self.arguments, f"the arguments of {name}")
        self.returns: Any = hints.get("return", Any)
        self.result = adapter_of(self.returns, f"the result of {name}")


def adapter_of(annotation: Any, subject: str) -> TypeAdapter[Any]:
    """Pydantic's adapter for a type. Raises `InvalidArgument` unless that has a JSON schema."""
    try:
        adapter: TypeAdapter[Any] = TypeAdapter(annotation)
        adapter.json_schema()
    except (PydanticUserError, NameError) as error:
        why, _, _ = str(error).partition(". ")
        raise InvalidArgument(f"JSON cannot express {subject}: {why}") from None
    return adapter


ANY: TypeAdapter[Any] = TypeAdapter(Any)


def encoded(value: Any, adapter: TypeAdapter[Any] = ANY) -> bytes:
    """A value as JSON. Raises `NotJson`."""
    try:
        try:
            return adapter.dump_json(value, by_alias=True, warnings="error")
        except ValueError:
            # Such as a dict in place of a model. Its further fields must not reach the client.
            fitting = adapter.validate_python(value, from_attributes=True)
            return adapter.dump_json(fitting, by_alias=True, warnings=False)
    except ValueError as error:
        raise NotJson from error


def plain(value: Any, adapter: TypeAdapter[Any] = ANY) -> Any:
    """A value in the types of JSON. Raises `NotJson`."""
    return json.loads(encoded(value, adapter))
