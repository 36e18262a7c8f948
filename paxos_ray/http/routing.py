"""`router`, which checks its options, and chooses the routes of a group."""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from datetime import timedelta
from os import PathLike
from typing import Any, Literal
from uuid import UUID

from fastapi import APIRouter, params

from paxos_ray import Actors, Duration, InvalidArgument
from paxos_ray.embedding.named_groups import NamedGroup, kinds_of_methods
from paxos_ray.http.builder import KEY_TYPES, Builder, FindGroup
from paxos_ray.http.finding import Finder
from paxos_ray.http.operations import ERRORS
from paxos_ray.http.routes import Route
from paxos_ray.http.runs import Runs
from paxos_ray.http.signatures import Signature


def router(
    group: Actors[Any] | str,
    cls: Any,
    *,
    island: str | None = None,
    storage: str | PathLike[str] | None = None,
    secret: str | bytes | None = None,
    methods: Iterable[str],
    signals: Mapping[str, Any] | None = None,
    requests: Mapping[str, tuple[Any, Any]] | None = None,
    if_open: Mapping[str, Literal["queue", "join"]] | None = None,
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
      It takes a test island or an embedded one with that name, else the fixture `paxos_island`,
      else the one that `attach` returns. It never starts Ray or an island, and deploys nothing.
    - `storage`, `secret`: as for `attach`. With `storage`, the router is a client of the worker
      that has embedded the island, and requests wait up to `timeout_s` while that is down.
    - `methods`: the names of the methods, queries and workflows to serve. The runs of other
      workflows are hidden, too.
    - `signals`: the type of each signal to serve, by its name; None if it has no value. A name may
      have one `*`, which stands for one or more characters.
    - `requests`: the value type and the reply type of each request to serve, as in
      `{"add": (Item, int)}`. Names work as for `signals`. The route waits for the reply, and
      `errors` applies to the exceptions of `RunRequest.fail`.
    - `if_open`: what a start does if its actor has an open run of that workflow, by workflow name.
      With `"join"`, it returns that run. Defaults to `"queue"`, which adds another run.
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
      A client that may read a status then gets both, even if it may not follow the run.

    `group` can also be a handle. The router then asks at once which methods are deployed. Without
    `island`, it stays with the island of that handle.

    A dependency with `yield` sees the exception with which a request ends. One with
    `scope="function"` ends before a stream or the wait of `wait_s` begins. It stays open while a
    call waits for its result, so that it sees the error of a slow method, too. The router warns of
    one with a longer scope. Use FastAPI 0.121.1 or later: earlier versions lack that option, and
    some hide a 422 from all dependencies.

    All arguments come from the body, so a parameter with FastAPI's `Depends` or `Header` gets a
    warning, and an argument in the URL gets 422. `count: int = Field(1, le=99)` works, and a
    Python caller that omits `count` gets the same default.
    As in FastAPI, send a `Decimal` as a string, and expect `null` for NaN and infinity. A body can
    be 64 levels deep, and a path must be UTF-8.

    Each actor has its own idempotency keys, and each run those of its signals. A repetition is
    compared by its JSON. White space and the order of fields do not count, and neither do values
    that your models add, such as a default id. Behind an open run, a repeated call waits like any
    other. Deleting an actor keeps the stored answers, and erasing it removes them.

    In each server, the calls of one tenant that wait behind runs can take about
    `Limits.client_bytes` for each group. Beyond that, its further calls of actors with an open run
    get 429, and have no effect. From twice as much, so do all its calls. These shares shrink as
    more tenants use theirs, and never hold up signals. Without `tenant`, each actor has a share.

    All tenants share the group's room for messages. Once that is three quarters full, a tenant with
    eight queued runs can start no more, and a queued run takes no signal above 1 KiB. The texts of
    `errors` are shown as they are, even if they have the key of an actor.

    The routes have names such as `call_add`, which an application's `generate_unique_id_function`
    gets. In a generated client, all errors have the class `Problem`. The constraints of a signal's
    type are enforced, like those of a parameter.

    Raises `InvalidArgument`, `InvalidClass`, `UnknownObject`."""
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
    joining = _joining_workflows(if_open or {}, workflows)
    served = {name: kinds[name] for name in signatures}
    find_group = _finder_of(group, island, storage, secret, served, timeout_s)

    api = APIRouter(
        tags=[group_name],
        dependencies=dependencies,
        responses=ERRORS,
        route_class=type("Route", (Route,), {"errors": errors, "max_body_bytes": max_body_bytes}),
    )
    runs = Runs(workflows, errors, timeout_s, show_progress)
    builder = Builder(api, find_group, runs, key_type, tenant)
    for name, signature in signatures.items():
        builder.add_method(name, kinds[name], signature, joins=name in joining)
    if workflows:
        builder.add_runs()
    # A name goes before a pattern that fits it, too.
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


def _joining_workflows(if_open: object, workflows: Mapping[str, Signature]) -> set[str]:
    if not isinstance(if_open, Mapping):
        raise InvalidArgument("if_open must be a dict by workflow name, such as {'sync': 'join'}")
    for name, choice in if_open.items():
        if name not in workflows:
            raise InvalidArgument(f"if_open names {name!r}, which is not a workflow in methods")
        if choice not in ("queue", "join"):
            raise InvalidArgument(f"if_open[{name!r}] must be 'queue' or 'join', not {choice!r}")
    return {name for name, choice in if_open.items() if choice == "join"}


def _finder_of(
    group: Actors[Any] | str,
    island: str | None,
    storage: str | PathLike[str] | None,
    secret: str | bytes | None,
    kinds: Mapping[str, str],
    timeout_s: float,
) -> FindGroup:
    if island is not None:
        name = group if isinstance(group, str) else group.name
        return Finder(NamedGroup(island, name, secret, storage), kinds, timeout_s).group
    if isinstance(group, str):
        raise InvalidArgument(f"the group {group!r} needs the name of its island, as island=")
    if storage is not None:
        raise InvalidArgument("storage needs island: a handle is already bound to its island")
    if secret is not None:
        raise InvalidArgument("secret needs island: the handle of a group has its secret already")

    async def given() -> Actors[Any]:
        return group

    return given
