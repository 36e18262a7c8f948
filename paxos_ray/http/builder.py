"""Registers a group's routes with FastAPI, which also adds them to OpenAPI."""

import inspect
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from itertools import count
from typing import Annotated, Any, Final, cast
from uuid import UUID

from fastapi import APIRouter, Body, Depends, Header, Query, Request, Response
from fastapi.datastructures import Default
from fastapi.exceptions import RequestValidationError
from fastapi.routing import APIRoute
from pydantic import Field, TypeAdapter, ValidationError, create_model

from paxos_ray import Actors, InvalidArgument, TimedOut
from paxos_ray.http.actions import Action, Kind
from paxos_ray.http.bodies import JsonRequest
from paxos_ray.http.endpoints import KEY_LIFETIME, MAX_WAIT_S, Cancellation, Exchange, Started
from paxos_ray.http.problems import MEDIA_TYPE, Problem
from paxos_ray.http.routes import UnknownRoute, escaped
from paxos_ray.http.runs import EVENT_ID, Event, Runs
from paxos_ray.http.shapes import Shape
from paxos_ray.http.signatures import ResultType, Signature, adapter_of, reject_markers
from paxos_ray.http.tenant_keys import TenantKeys, with_integer_keys
from paxos_ray.http.waiting import DeferredResponse, EventStream, OpenDependencies
from paxos_ray.island.group_room import GroupRoom

FindGroup = Callable[[], Awaitable[Actors[Any]]]

_RUN: Final = "/{key}/runs/{run_id}"
_MAX_TENANT_LENGTH: Final = 200
_REQUIRED: Final = inspect.Parameter.empty
_NAME: Final[Any] = Annotated[str, Field(min_length=1, max_length=256)]
KEY_TYPES: Final[dict[type, Any]] = {
    str: _NAME,
    int: Annotated[int, Field(ge=-(2**64), lt=2**64)],
    UUID: UUID,
}
_KEY_HEADER: Final = {
    "name": "Idempotency-Key",
    "in": "header",
    "description": f"For {KEY_LIFETIME.days} days, a retry with the same key has no effect.",
    "schema": {"type": "string", "minLength": 1, "maxLength": 255},
}


class _ProblemContent(dict[str, Any]):
    """A content mapping that redirects FastAPI's entry to the problem media type.

    FastAPI adds the reference to a `model` under the media type of the route's success response.
    Only FastAPI knows that reference, because the application may define another model with the
    same name.
    """

    def setdefault(self, key: str, default: Any = None, /) -> Any:
        """Ignore `key` and use the problem media type instead."""
        return super().setdefault(MEDIA_TYPE, default)


ERRORS: Final[dict[int | str, dict[str, Any]]] = {
    statuses: {"model": Problem, "content": _ProblemContent()} for statuses in ("4XX", "5XX")
}
"""The `responses` of all routes."""


def _default_id(title: str, verb: str, route: APIRoute) -> str:
    """Return an operation's default ID.

    Generated clients use these IDs as function names, so they must not change.
    """
    return re.sub(r"\W", "_", f"{title}{route.path_format}_{verb.lower()}")


class Builder:
    """Adds a group's routes to a router."""

    def __init__(
        self,
        api: APIRouter,
        find_group: FindGroup,
        runs: Runs,
        key_type: type,
        tenant: Callable[..., Any] | None,
    ) -> None:
        self._api = api
        self._find_group = find_group
        self._taken_names: set[str] = set()
        self._open_dependencies = OpenDependencies()
        self._room = GroupRoom()
        self._runs = runs
        self._tenant = tenant
        self._key_type: TypeAdapter[Any] = TypeAdapter(KEY_TYPES[key_type])
        self._has_integer_keys = key_type is int and tenant is not None
        self._path = create_model(
            "Path", key=(KEY_TYPES[key_type], ...), run_id=(_NAME, None), part=(_NAME, None)
        )

    def add_method(self, name: str, kind: str, signature: Signature, if_open: str) -> None:
        """Add the routes for a method, query or workflow.

        `if_open` is the option for a workflow's starts.
        """
        # Client generators prefer a schema's title, which a method in another group may share.
        # Without it, they use FastAPI's unique name for the type.
        config = signature.arguments.__pydantic_config__
        config["json_schema_extra"] = lambda schema: schema.pop("title", None)
        body = self._body(signature.arguments, _REQUIRED if signature.needs_body else {})
        add = partial(self._add, f"/{{key}}/{name}", name=name, description=signature.description)
        call = partial(Exchange.call, signature=signature)
        if kind == "workflow":
            start = partial(Exchange.start, signature=signature, if_open=if_open)
            add("start", start, body, status_code=202, response_model=Started)
        elif kind == "method":
            add("call", call, body, response_model=signature.returns)
        elif signature.parameters:
            add("query", call, body, response_model=signature.returns)
        else:
            add("query", call, body, verbs=("POST", "GET"), response_model=signature.returns)

    def add_runs(self) -> None:
        """Add the routes that show, follow and cancel a run."""
        # Keep `schema` untyped: generated clients would apply it to the whole stream, and
        # validators to each event.
        events = {"schema": {"description": "Events."}, "itemSchema": Event.model_json_schema()}
        self._add(
            _RUN,
            "status",
            Exchange.status,
            _parameter("wait_s", float, Query(0, ge=0, le=MAX_WAIT_S)),
            verbs=["GET"],
            description="Return a run's status. Waits up to `wait_s` seconds for it to finish.",
            response_model=self._runs.status_model,
        )
        self._add(
            f"{_RUN}/events",
            "events",
            Exchange.events,
            _parameter("after", str, Query("0", pattern=EVENT_ID)),
            _parameter("last_event_id", str, Header(None, pattern=EVENT_ID)),
            verbs=["GET"],
            description="Stream a run's output, followed by its final status.",
            response_class=Response,
            responses={
                200: {"content": {EventStream.media_type: events}},
                204: {"description": "The client has already received the `end` event."},
            },
        )
        self._open_dependencies.warn_of(cast(APIRoute, self._api.routes[-1]).dependant)
        self._add(
            f"{_RUN}/cancel",
            "cancel",
            Exchange.cancel,
            status_code=202,
            response_model=Cancellation,
        )

    def add_signal(self, name: str, annotation: Any) -> None:
        """Add the route for a signal. Raises `InvalidArgument`."""
        path, body = self._run_input("signal", name, annotation)
        signal = partial(Exchange.signal, shape=Shape(annotation))
        self._add(path, "signal", signal, body, name=name, status_code=204)

    def add_request(self, name: str, value_type: Any, reply_type: Any) -> None:
        """Add the route for a request. Raises `InvalidArgument`."""
        path, body = self._run_input("request", name, value_type)
        reply = ResultType(reply_type, f"the reply to {name!r}")
        ask = partial(Exchange.ask, shape=Shape(value_type), reply=reply)
        self._add(path, "ask", ask, body, name=name, response_model=reply_type or type(None))

    def _run_input(self, noun: str, name: str, annotation: Any) -> tuple[str, inspect.Parameter]:
        """Return a route's path and body parameter. `noun` is "signal" or "request"."""
        if not name or name.count("*") > 1 or re.search("[{}]", name):
            raise InvalidArgument(
                f"{name!r} is not a valid {noun} name: it may contain at most one * and no {{}}"
            )
        schema = adapter_of(annotation, f"the {noun} {name!r}").json_schema()
        reject_markers(f"the value of the {noun} {name!r}", annotation)
        null = {"type": "null"}
        is_optional = schema in ({}, null) or null in schema.get("anyOf", ())
        body = self._body(annotation or type(None), None if is_optional else _REQUIRED)
        return f"{_RUN}/{noun}s/{escaped(name).replace('*', '{part}')}", body

    def add_unknown_names(self) -> None:
        """Add fallback routes for methods, signals and requests that are not served."""
        for path in ("/{key}/{name}", _RUN + "/signals/{name}", _RUN + "/requests/{name}"):
            self._api.add_api_route(
                path,
                lambda: None,
                methods=["POST"],
                include_in_schema=False,
                route_class_override=UnknownRoute,
            )

    def _body(self, annotation: Any, default: Any) -> inspect.Parameter:
        if self._has_integer_keys:
            annotation = with_integer_keys(annotation)
        # With `Body()` as the default, FastAPI would drop the constraints in an `Annotated`.
        return _parameter("body", Annotated[annotation, Body()], default)

    def _add(
        self,
        path: str,
        kind: Kind,
        answer: Callable[..., Awaitable[Response]],
        *parameters: inspect.Parameter,
        name: str | None = None,
        verbs: Sequence[str] = ("POST",),
        **options: Any,
    ) -> None:
        """Add a route.

        FastAPI supplies `parameters`, and all of them except the body are passed to `answer`.
        """
        action_of = partial(self._action, kind, name)
        parameters += _parameter("request", Request), _parameter("response", Response)
        if self._tenant is not None:
            parameters += (_parameter("owner", Any, Depends(self._tenant)),)
        for verb in verbs:

            async def endpoint(
                request: JsonRequest,
                response: Response,
                owner: Any = None,
                body: Any = None,
                **others: Any,
            ) -> Response:
                runs = self._runs
                if self._tenant is not None:
                    _check_tenant(owner)
                    runs = runs._replace(keys=TenantKeys(f"{escaped(owner)}/", self._key_type))
                action = action_of(request.path_params)
                group = await self._find_group()
                exchange = Exchange(group, self._room, runs, request, action, owner, body)
                try:
                    answered = await answer(exchange, **others)
                except TimedOut:
                    self._open_dependencies.warn_after_timeout(request.scope)
                    raise
                if isinstance(answered, DeferredResponse | EventStream):
                    self._open_dependencies.warn_in(request.scope)
                answered.raw_headers += response.raw_headers  # headers set by dependencies
                return answered

            taken = [each for each in parameters if verb == "POST" or each.name != "body"]
            signature = inspect.Signature(taken)
            vars(endpoint).update(
                __signature__=signature, action_of=action_of, kind=kind, verbs=verbs
            )
            self._api.add_api_route(
                path,
                endpoint,
                methods=[verb],
                openapi_extra={"parameters": self._described_parameters(path, kind)},
                **self._naming(kind, name, verb),
                **options,
            )

    def _naming(self, kind: str, name: str | None, verb: str) -> dict[str, Any]:
        """Return the `add_api_route` options for a unique name, from which IDs can be derived."""
        title = f"{kind} {name}" if name else kind
        words = f"get {name}" if name and verb == "GET" else title
        first = re.sub(r"\W+", "_", words.replace("*", "any"))
        numbered = (first if number == 1 else f"{first}_{number}" for number in count(1))
        unique = next(each for each in numbered if each not in self._taken_names)
        self._taken_names.add(unique)
        return {
            "name": unique,
            "summary": title.replace("_", " ").title(),
            # `Default` lets the application's own function take precedence.
            "generate_unique_id_function": Default(partial(_default_id, title, verb)),
        }

    def _described_parameters(self, path: str, kind: Kind) -> list[Mapping[str, Any]]:
        """Return OpenAPI descriptions for the parameters that FastAPI does not parse."""
        schemas = self._path.model_json_schema()["properties"]
        described: list[Mapping[str, Any]] = []
        for name in re.findall(r"{(\w+)}", path):
            schemas[name].pop("default", None)
            described += [{"name": name, "in": "path", "required": True, "schema": schemas[name]}]
        return (
            [*described, _KEY_HEADER] if kind in ("call", "start", "signal", "ask") else described
        )

    def _action(self, kind: Kind, name: str | None, segments: Mapping[str, Any]) -> Action:
        try:
            path: Any = self._path.model_validate(segments)
        except ValidationError as error:
            mistakes = [{**each, "loc": ("path", *each["loc"])} for each in error.errors()]
            raise RequestValidationError(mistakes) from None
        if name and path.part:
            name = name.replace("*", path.part)
        return Action(kind, path.key, name, path.run_id)


def _check_tenant(tenant: object) -> None:
    if not (isinstance(tenant, str) and 0 < len(tenant) <= _MAX_TENANT_LENGTH):
        raise InvalidArgument(
            f"the tenant dependency must return a string of 1 to {_MAX_TENANT_LENGTH} characters"
        )


def _parameter(name: str, annotation: Any, source: Any = None) -> inspect.Parameter:
    """Build an endpoint parameter. `source` is a FastAPI marker such as `Query()`."""
    kind = inspect.Parameter.KEYWORD_ONLY
    return inspect.Parameter(name, kind, annotation=annotation, default=source)
