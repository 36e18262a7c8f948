"""The `router` function, which validates options and selects a group's routes."""

import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from datetime import timedelta
from os import PathLike
from typing import Any, Literal
from uuid import UUID

from fastapi import APIRouter, params

from paxos_ray import Actors, Duration, InvalidArgument, IslandError, PaxosError, UnknownObject
from paxos_ray.http.builder import ERRORS, KEY_TYPES, Builder, FindGroup
from paxos_ray.http.routes import Route
from paxos_ray.http.runs import Runs
from paxos_ray.http.signatures import Signature
from paxos_ray.http.waiting import SharedCall
from paxos_ray.remote_clients.named_groups import NamedGroup, kinds_of_methods

log = logging.getLogger("paxos_ray")


class Finder:
    """Looks up a group by its name, in a background thread.

    `kinds` maps each served method to the kind that its routes expect.
    """

    def __init__(self, named: NamedGroup, kinds: Mapping[str, str], timeout_s: float) -> None:
        self._named = named
        self._kinds = kinds
        self._timeout_s = timeout_s
        self._subject = f"the actors {named.name!r} of island {named.island!r}"
        self._search = SharedCall(self._find)
        self._last_error: str | None = None

    async def group(self) -> Actors[Any]:
        """Return the group.

        Raises `UnknownObject` or a plain `IslandError`, both of which map to status 503.
        """
        if (group := self._named.current()) is not None:
            return group
        try:
            return await self._search.result(self._timeout_s)
        except PaxosError as error:
            kind = UnknownObject if isinstance(error, UnknownObject) else IslandError
            raise kind(f"{self._subject} are not available") from error

    def _find(self) -> Actors[Any]:
        try:
            group = self._named.find()
            self._warn_of_differences(group.methods())
        except Exception as error:
            if str(error) != self._last_error:
                log.warning("requests get 503 until %s are found: %s", self._subject, error)
            self._last_error = str(error)
            raise
        if self._last_error is not None:
            log.warning("%s are served again", self._subject)
        self._last_error = None
        return group

    def _warn_of_differences(self, deployed: Mapping[str, str]) -> None:
        """Log a warning if the served methods differ from the deployed ones.

        This is not an error, because a server and a deployment cannot be updated simultaneously.
        """
        differences = [
            f"{name} is deployed as a {deployed[name]}, not a {kind}"
            if name in deployed
            else f"{name} is not deployed"
            for name, kind in self._kinds.items()
            if deployed.get(name) != kind
        ]
        if differences:
            log.warning(
                "the router's class differs from %s: %s. Deploy it, or update the server",
                self._subject,
                "; ".join(differences),
            )


def router(
    group: Actors[Any] | str,
    cls: Any,
    *,
    island: str | None = None,
    address: str | PathLike[str] | None = None,
    storage: str | PathLike[str] | None = None,
    secret: str | bytes | None = None,
    methods: Iterable[str],
    signals: Mapping[str, Any] | None = None,
    requests: Mapping[str, tuple[Any, Any]] | None = None,
    if_open: Mapping[str, Literal["queue", "join", "join_queued"]] | None = None,
    key_type: type[str | int | UUID] = str,
    dependencies: Sequence[params.Depends] = (),
    tenant: Callable[..., str | Awaitable[str]] | None = None,
    errors: Mapping[type[Exception], int] | None = None,
    timeout_s: Duration = 30.0,
    max_body_bytes: int = 1 << 20,
    show_progress: bool = False,
) -> APIRouter:
    """Create a FastAPI router that serves a group of durable actors.

    Add it to your application with `app.include_router`. The router never starts Ray or an island,
    and it deploys nothing.

    Args:
        group: The group's name or handle. With a handle, the router immediately checks which
            methods are deployed.
        cls: The actors' class. Its type annotations define the JSON schemas.
        island: The island's name. Required if `group` is a name. If omitted, the router stays bound
            to the handle's island.
        address: The island's gateway, folder or Ray cluster, as in `attach`. Requires `island`.
        storage: An embedded island's folder, as in `attach`. The router becomes a client of the
            worker that embeds the island, and requests wait up to `timeout_s` while the worker is
            down. Requires `island`.
        secret: The island's secret, as in `attach`. Requires `island`.
        methods: The names of the methods, queries and workflows to serve. Runs of unlisted
            workflows are hidden too.
        signals: Maps the name of each signal to serve to its type, or to None if it carries no
            value. A name may contain one `*`, which matches one or more characters.
        requests: Maps the name of each request to serve to its value type and reply type, as in
            `{"add": (Item, int)}`. Names work as in `signals`. The route waits for the reply, and
            `errors` applies to exceptions passed to `RunRequest.fail`.
        if_open: Maps a workflow name to what a start does if the actor already has an open run of
            that workflow. `"join"` returns that run, and `"join_queued"` does so only if it has not
            started and is last in line. Defaults to `"queue"`, which adds another run.
        key_type: The type of the actor keys: `str` (the default), `int` or `UUID`.
        dependencies: FastAPI dependencies for every route. They can depend on `action`. Without
            any, anyone who can reach the server can use every route.
        tenant: A dependency that returns the client's tenant, a string of 1 to 200 characters. Each
            tenant has its own actors.
        errors: Maps exception classes to HTTP statuses from 400 to 599. Clients see the names and
            messages of these exceptions verbatim, even if a message contains an actor key.
        timeout_s: How long a request waits for the island or actor to respond, in seconds. Defaults
            to 30.
        max_body_bytes: The maximum size of a request body. Defaults to 1 MiB.
        show_progress: Whether a run's status includes `latest_output` and `waits_for`. Any client
            that may read the status then sees both, even if it may not follow the run. Defaults to
            False.

    Returns:
        The router to include in your application.

    Raises:
        InvalidArgument: An option is invalid, or `methods` names a method that is unknown or cannot
            be served.
        InvalidClass: `cls` is not a valid actor class.
        UnknownObject: `group` is a handle to a group that is not deployed.

    Example:
        ```python
        from fastapi import FastAPI
        from paxos_ray.http import router

        class Cart:
            def __init__(self):
                self.items = []

            def add(self, item: str) -> int:
                self.items.append(item)
                return len(self.items)

        app = FastAPI()
        app.include_router(router("carts", Cart, island="shop", methods=["add"]), prefix="/carts")
        print(list(app.openapi()["paths"]))  # ['/carts/{key}/add']
        ```

    #### Finding the island

    With `island`, the router looks up the group on the first request, and again after the island is
    restarted or restored. Until it finds the group, it responds with 503. It tries a test island or
    embedded island with that name first, then the `paxos_island` fixture, and finally `attach`.

    #### Dependencies with `yield`

    A `yield` dependency sees the exception that ends a request. With `scope="function"`, it exits
    before a stream or a `wait_s` wait begins. It stays open while a call waits for its result, so
    it sees the error even from a slow method. The router warns about dependencies with a longer
    scope.

    #### Arguments and JSON

    All arguments come from the body, and one in the URL is rejected with 422. A parameter or nested
    field marked with FastAPI's `Depends`, `Security`, `Header`, `Cookie` or `Path` raises
    `InvalidArgument`, because a client could set it. Call such a method from your own route.

    `count: int = Field(1, le=99)` works, and a Python caller that omits `count` gets the same
    default. Constraints are enforced on signal types as well as on parameters.

    As in FastAPI, send a `Decimal` as a string, and expect `null` for NaN and infinity. A body can
    be nested up to 64 levels deep, and paths must be UTF-8.

    #### Idempotency keys

    Idempotency keys are scoped to the actor, or to the run for signals. A retry is compared with
    the original request by its JSON, ignoring whitespace, field order and values that your models
    add, such as a default ID. A retried call waits behind an open run like any other call. Deleting
    an actor keeps its stored responses, and erasing it removes them.

    #### Tenants

    With `tenant`, actor keys are strings with a tenant prefix, such as `"acme/17"`. Any `%`, `/` or
    newline in the tenant is percent-encoded. A key inside a body is prefixed only if it is declared
    as a `TenantKey`. Runs are assigned to the tenant too.

    #### Backpressure

    A tenant's calls that are waiting behind runs can use about `Limits.client_bytes` per group on
    each server. Above that, its new calls to actors with an open run are rejected with 429 and have
    no effect. At twice that size, all of its calls are rejected. These shares shrink as more
    tenants use theirs, and they never delay signals. Without `tenant`, each actor has its own
    share.

    All tenants share the group's message capacity. Once it is three-quarters full, a tenant with
    eight queued runs cannot start more, and queued runs reject signals larger than 1 KiB.

    #### Generated clients

    Routes have names such as `call_add`, which the application's `generate_unique_id_function` can
    use. In a generated client, every error is a `Problem`.
    """
    errors = dict(errors or {})
    if isinstance(timeout_s, timedelta):
        timeout_s = timeout_s.total_seconds()
    if isinstance(methods, str) or not isinstance(signals or {}, Mapping):
        raise InvalidArgument("methods must be a list of names, and signals a dict of types")
    if key_type not in KEY_TYPES:
        raise InvalidArgument(f"key_type must be str, int or UUID, not {key_type!r}")
    if not (timeout_s > 0 and max_body_bytes > 0):
        raise InvalidArgument("timeout_s and max_body_bytes must be positive")
    if any(status not in range(400, 600) for status in errors.values()):
        raise InvalidArgument("each status in errors must be from 400 to 599")
    if not callable(tenant or str):
        raise InvalidArgument("tenant must be a function, without Depends around it")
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
    _check_requests(requests or {}, workflows)
    if_open = if_open or {}
    _check_if_open(if_open, workflows)
    served = {name: kinds[name] for name in signatures}
    find_group = _finder_of(group, island, address, storage, secret, served, timeout_s)

    api = APIRouter(
        tags=[group_name],
        dependencies=dependencies,
        responses=ERRORS,
        route_class=type("Route", (Route,), {"errors": errors, "max_body_bytes": max_body_bytes}),
    )
    runs = Runs(workflows, errors, timeout_s, show_progress)
    builder = Builder(api, find_group, runs, key_type, tenant)
    for name, signature in signatures.items():
        builder.add_method(name, kinds[name], signature, if_open.get(name, "queue"))
    if workflows:
        builder.add_runs()
    # Register exact names first, so that they take precedence over matching patterns.
    for name, annotation in sorted((signals or {}).items(), key=lambda each: "*" in each[0]):
        builder.add_signal(name, annotation)
    for name, types in sorted((requests or {}).items(), key=lambda each: "*" in each[0]):
        builder.add_request(name, *types)
    builder.add_unknown_names()
    return api


def _check_requests(requests: object, workflows: Mapping[str, Signature]) -> None:
    if not isinstance(requests, Mapping) or not all(
        isinstance(types, tuple) and len(types) == 2 for types in requests.values()
    ):
        raise InvalidArgument(
            "requests must map each name to a value type and a reply type, such as "
            "{'add': (Item, int)}"
        )
    if requests and not workflows:
        raise InvalidArgument("requests need a workflow among the methods")


def _check_if_open(if_open: object, workflows: Mapping[str, Signature]) -> None:
    if not isinstance(if_open, Mapping):
        raise InvalidArgument("if_open must be a dict by workflow name, such as {'sync': 'join'}")
    for name, choice in if_open.items():
        if name not in workflows:
            raise InvalidArgument(f"if_open names {name!r}, which is not a workflow in methods")
        if choice not in ("queue", "join", "join_queued"):
            raise InvalidArgument(
                f"if_open[{name!r}] must be 'queue', 'join' or 'join_queued', not {choice!r}"
            )


def _finder_of(
    group: Actors[Any] | str,
    island: str | None,
    address: str | PathLike[str] | None,
    storage: str | PathLike[str] | None,
    secret: str | bytes | None,
    kinds: Mapping[str, str],
    timeout_s: float,
) -> FindGroup:
    if island is not None:
        name = group if isinstance(group, str) else group.name
        return Finder(NamedGroup(island, name, secret, storage, address), kinds, timeout_s).group
    if isinstance(group, str):
        raise InvalidArgument(f"the group {group!r} needs the name of its island, as island=")
    if storage is not None or address is not None:
        option = "address" if storage is None else "storage"
        raise InvalidArgument(f"{option} needs island: a handle is already bound to its island")
    if secret is not None:
        raise InvalidArgument("secret needs island: a group handle already has its secret")

    async def given() -> Actors[Any]:
        return group

    return given
