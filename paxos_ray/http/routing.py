"""`router`, which declares the routes of a group to FastAPI, and so to OpenAPI."""

import inspect
import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from datetime import timedelta
from functools import partial
from typing import Annotated, Any, Final, cast
from uuid import UUID

from fastapi import APIRouter, Body, Depends, Header, Query, Request, Response, params
from fastapi.exceptions import RequestValidationError
from fastapi.routing import APIRoute
from pydantic import Field, TypeAdapter, ValidationError, create_model

from paxos_ray import Actors, Duration, InvalidArgument, TimedOut
from paxos_ray.http.actions import Action, Kind
from paxos_ray.http.bodies import JsonRequest
from paxos_ray.http.dependencies import ENDS_WITH_ENDPOINT, Later, OpenDependencies
from paxos_ray.http.endpoints import KEY_LIFETIME, MAX_WAIT_S, Cancellation, Exchange, Started
from paxos_ray.http.finding import Finder
from paxos_ray.http.operations import ERRORS, Names, remove_title
from paxos_ray.http.paths import escaped
from paxos_ray.http.routes import EarlierName, Route, UnknownRoute
from paxos_ray.http.runs import EVENT_ID, Event, Runs
from paxos_ray.http.shapes import Shape
from paxos_ray.http.signatures import Signature, adapter_of
from paxos_ray.http.tenant_keys import TenantKeys, with_integer_keys
from paxos_ray.http.waiting import EventStream
from paxos_ray.island.named_groups import NamedGroup, kinds_of_methods

_FindGroup = Callable[[], Awaitable[Actors[Any]]]

_RUN: Final = "/{key}/runs/{run_id}"
_MAX_TENANT_LENGTH: Final = 200
_REQUIRED: Final = inspect.Parameter.empty
_NAME: Final[Any] = Annotated[str, Field(min_length=1, max_length=256)]
_KEY_TYPES: Final[dict[type, Any]] = {
    str: _NAME,
    int: Annotated[int, Field(ge=-(2**64), lt=2**64)],
    UUID: UUID,
}
_KEY_HEADER: Final = {
    "name": "Idempotency-Key",
    "in": "header",
    "description": f"For {KEY_LIFETIME.days} days, a repetition with this key has no effect.",
    "schema": {"type": "string", "minLength": 1, "maxLength": 255},
}


def router(
    group: Actors[Any] | str,
    cls: Any,
    *,
    island: str | None = None,
    secret: str | bytes | None = None,
    methods: Iterable[str],
    signals: Mapping[str, Any] | None = None,
    key_type: type[str | int | UUID] = str,
    dependencies: Sequence[params.Depends] = (),
    tenant: Callable[..., str | Awaitable[str]] | None = None,
    errors: Mapping[type[Exception], int] | None = None,
    timeout_s: Duration = 30.0,
    max_body_bytes: int = 1 << 20,
    show_progress: bool = False,
) -> APIRouter:
    """A FastAPI router for a `group` of durable actors. The annotations of their class `cls` give
    the types of the JSON. Add it with `app.include_router(…, prefix="/orders")`.

    - `group`, `island`: the names of the group and of its island. The router finds them at the
      first request, and again after the island was restarted or restored. Meanwhile it answers 503.
      It takes a test island with that name, or else the one that `attach` returns. It never starts
      Ray or an island, and deploys nothing.
    - `secret`: that of the `island`, as for `attach`.
    - `methods`: the names of the methods, queries and workflows to serve. The runs of other
      workflows are hidden, too.
    - `signals`: the type of each signal to serve, by its name; None if it has no value. A name may
      have one `*`, which stands for one or more characters.
    - `key_type`: the type of the actors' keys: `str`, `int` or `UUID`.
    - `dependencies`: FastAPI's dependencies for every route. Without any, everybody who reaches the
      server may do everything. They can depend on `action`.
    - `tenant`: a dependency that returns the client's tenant, a string of 1 to 200 characters. Each
      tenant has its own actors, whose keys are strings such as `"acme/17"`. A `%`, a `/` or a line
      break in the tenant is percent-encoded there. Runs get the tenant, too. A key in a body gets
      this prefix only if it is declared as a `TenantKey`.
    - `errors`: a status for each class of exceptions whose name and text clients may see.
    - `timeout_s`: how long a request waits for an answer of the island or the actor.
    - `max_body_bytes`: the largest body.
    - `show_progress`: whether the status of a run has its `latest_output`, and what it `waits_for`.
      Whoever may see a status then sees those, even if a dependency refuses them the events.

    `group` can also be a handle. The router then asks at once which methods are deployed. Without
    `island`, it stays with the island of that handle.

    A dependency with `yield` sees the exception with which a request ends. One with
    `scope="function"` ends before a stream or the wait of `wait_s` begins. It stays open while a
    call waits for its result, so that it sees the error of a slow method, too.

    Raises `InvalidArgument`, `InvalidClass`, `UnknownObject`."""
    errors = dict(errors or {})
    if isinstance(timeout_s, timedelta):
        timeout_s = timeout_s.total_seconds()
    if isinstance(methods, str) or not isinstance(signals or {}, Mapping):
        raise InvalidArgument("methods must be a list of names, and signals a dict of types")
    if key_type not in _KEY_TYPES:
        raise InvalidArgument(f"key_type must be str, int or UUID, not {key_type!r}")
    if not (timeout_s > 0 and max_body_bytes > 0):
        raise InvalidArgument("timeout_s and max_body_bytes must be positive")
    if any(status not in range(400, 600) for status in errors.values()):
        raise InvalidArgument("each status in errors must be from 400 to 599")
    if not callable(tenant or str):
        raise InvalidArgument("tenant must be a function, without Depends around it")
    find_group = _finder_of(group, island, secret, timeout_s)
    if isinstance(group, str):
        group_name = group
        kinds = kinds_of_methods(cls)
        owners = f"{cls!r} has"
    else:
        group_name = group.name
        kinds = {name: kind for name, kind in group.methods().items() if hasattr(cls, name)}
        owners = f"both {cls!r} and the deployed code of {group_name!r} have"
    signatures = {}
    for name in methods:
        if name not in kinds:
            raise InvalidArgument(
                f"{name!r} is not among the methods that {owners}: {', '.join(kinds)}"
            )
        signatures[name] = Signature(cls, name)
    workflows = {name: each for name, each in signatures.items() if kinds[name] == "workflow"}
    if signals and not workflows:
        raise InvalidArgument("signals need a workflow among the methods")

    api = APIRouter(
        tags=[group_name],
        dependencies=dependencies,
        responses=ERRORS,
        route_class=type("Route", (Route,), {"errors": errors, "max_body_bytes": max_body_bytes}),
    )
    runs = Runs(workflows, errors, timeout_s, show_progress)
    builder = _Builder(api, find_group, runs, key_type, tenant)
    for name, signature in signatures.items():
        builder.add_method(name, kinds[name], signature)
    if workflows:
        builder.add_runs()
    # A name goes before a pattern that fits it, too.
    for name, annotation in sorted((signals or {}).items(), key=lambda each: "*" in each[0]):
        builder.add_signal(name, annotation)
    for path in ("/{key}/{name}", _RUN + "/signals/{name}"):
        api.add_api_route(
            path,
            lambda: None,
            methods=["POST"],
            include_in_schema=False,
            route_class_override=UnknownRoute,
        )
    return api


def _finder_of(
    group: Actors[Any] | str, island: str | None, secret: str | bytes | None, timeout_s: float
) -> _FindGroup:
    if island is not None:
        name = group if isinstance(group, str) else group.name
        return Finder(NamedGroup(island, name, secret), timeout_s).group
    if isinstance(group, str):
        raise InvalidArgument(f"the group {group!r} needs the name of its island, as island=")
    if secret is not None:
        raise InvalidArgument("secret needs island: the handle of a group has its secret already")

    async def given() -> Actors[Any]:
        return group

    return given


class _Builder:
    """Adds the routes of a group to a router."""

    def __init__(
        self,
        api: APIRouter,
        find_group: _FindGroup,
        runs: Runs,
        key_type: type,
        tenant: Callable[..., Any] | None,
    ) -> None:
        self._api = api
        self._find_group = find_group
        self._names = Names()
        self._open_dependencies = OpenDependencies()
        self._runs = runs
        self._tenant = tenant
        self._key_type: TypeAdapter[Any] = TypeAdapter(_KEY_TYPES[key_type])
        self._has_integer_keys = key_type is int and tenant is not None
        self._path = create_model(
            "Path", key=(_KEY_TYPES[key_type], ...), run_id=(_NAME, None), part=(_NAME, None)
        )

    def add_method(self, name: str, kind: str, signature: Signature) -> None:
        remove_title(signature.arguments)
        body = self._body(signature.arguments, _REQUIRED if signature.needs_body else {})
        add = partial(self._add, f"/{{key}}/{name}", name=name, description=signature.description)
        call = partial(Exchange.call, signature=signature)
        if kind == "workflow":
            start = partial(Exchange.start, signature=signature)
            add("start", start, body, status_code=202, response_model=Started)
        elif kind == "method":
            add("call", call, body, response_model=signature.returns)
        elif signature.parameters:
            add("query", call, body, response_model=signature.returns)
        else:
            add("query", call, body, verbs=("POST", "GET"), response_model=signature.returns)

    def add_runs(self) -> None:
        # Generated clients would parse the whole text by `schema`, and validators each event.
        events = {"schema": {"description": "Events."}, "itemSchema": Event.model_json_schema()}
        self._add(
            _RUN,
            "status",
            Exchange.status,
            _parameter("wait_s", float, Query(0, ge=0, le=MAX_WAIT_S)),
            verbs=["GET"],
            description="The status of a run, after waiting up to `wait_s` seconds for its end.",
            response_model=self._runs.status_model,
        )
        self._add(
            f"{_RUN}/events",
            "events",
            Exchange.events,
            _parameter("after", str, Query("0", pattern=EVENT_ID)),
            _parameter("last_event_id", str, Header(None, pattern=EVENT_ID)),
            verbs=["GET"],
            description="The output of a run, and then its end.",
            response_class=Response,
            responses={
                200: {"content": {EventStream.media_type: events}},
                204: {"description": "The client has had the event `end`."},
            },
        )
        if not ENDS_WITH_ENDPOINT:
            self._open_dependencies.warn_of(cast(APIRoute, self._api.routes[-1]).dependant)
        self._add(
            f"{_RUN}/cancel",
            "cancel",
            Exchange.cancel,
            status_code=202,
            response_model=Cancellation,
        )

    def add_signal(self, name: str, annotation: Any) -> None:
        if not name or name.count("*") > 1 or re.search("[{}]", name):
            raise InvalidArgument(
                f"{name!r} is no name of a signal: it may have one *, and no {{}}"
            )
        schema = adapter_of(annotation, f"the signal {name!r}").json_schema()
        null = {"type": "null"}
        is_optional = schema in ({}, null) or null in schema.get("anyOf", ())
        body = self._body(annotation or type(None), None if is_optional else _REQUIRED)
        path = f"{_RUN}/signals/{escaped(name).replace('*', '{part}')}"
        signal = partial(Exchange.signal, shape=Shape(annotation))
        self._add(path, "signal", signal, body, name=name, status_code=204)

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
        """Add a route. FastAPI supplies the `parameters`, and `answer` gets all but the body."""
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
                exchange = Exchange(await self._find_group(), runs, request, action, owner, body)
                try:
                    answered = await answer(exchange, **others)
                except TimedOut:
                    self._open_dependencies.warn_after_timeout(request.scope)
                    raise
                if isinstance(answered, Later | EventStream) and not ENDS_WITH_ENDPOINT:
                    self._open_dependencies.warn_in(request.scope)
                answered.raw_headers += response.raw_headers  # which dependencies have set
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
                **self._names.options(kind, name, verb),
                **options,
            )
        if name:
            self._api.add_api_route(
                path,
                lambda: None,
                name=f"{kind} {name}",
                include_in_schema=False,
                route_class_override=EarlierName,
            )

    def _described_parameters(self, path: str, kind: Kind) -> list[Mapping[str, Any]]:
        """OpenAPI's description of the parameters that FastAPI does not read."""
        schemas = self._path.model_json_schema()["properties"]
        described: list[Mapping[str, Any]] = []
        for name in re.findall(r"{(\w+)}", path):
            schemas[name].pop("default", None)
            described += [{"name": name, "in": "path", "required": True, "schema": schemas[name]}]
        return [*described, _KEY_HEADER] if kind in ("call", "start", "signal") else described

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
            f"the dependency for the tenant must return 1 to {_MAX_TENANT_LENGTH} characters"
        )


def _parameter(name: str, annotation: Any, source: Any = None) -> inspect.Parameter:
    """A parameter of an endpoint, with FastAPI's marker for its `source`."""
    kind = inspect.Parameter.KEYWORD_ONLY
    return inspect.Parameter(name, kind, annotation=annotation, default=source)
