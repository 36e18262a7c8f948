"""Calls of Ray that are only made while this process is connected to it. Otherwise Ray would start
a cluster of its own, even for a thread that ends a little later than `ray.shutdown`."""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Callable
from functools import cache
from typing import Any, TypeVar

import ray

from paxos_ray.client import tracing
from paxos_ray.released_names import keep_names
from paxos_ray.transport import ray_shutdown
from paxos_ray.transport.ray_internals import actor_id, ray_client_id, without_auto_init
from paxos_ray.wire.environments import NICENESS
from paxos_ray.wire.errors import IslandShutDown, ProcessForked, RayNotInitialised, UnknownIsland
from paxos_ray.wire.settings import island_of, namespace

T = TypeVar("T")


def call_ray(function: Callable[..., T], *arguments: Any, **options: Any) -> T:
    """Call a function of Ray and return its result. Raises its errors, and `RayNotInitialised`,
    also if Ray is shut down in the meantime. Ray's tracing records no span of it."""
    ray_shutdown.calls_in_progress.append(None)  # before the check: `leave` reads in reverse order
    try:
        error = ray_shutdown.call_error()
        if error is None and ray.is_initialized():
            if tracing.API in sys.modules:
                return tracing.untraced(without_auto_init(function), *arguments, **options)
            return without_auto_init(function)(*arguments, **options)
    except Exception:
        if ray.is_initialized():
            raise
    finally:
        ray_shutdown.calls_in_progress.pop()
    if error is not None:
        raise error
    raise RayNotInitialised("this process is not connected to a Ray cluster: call ray.init()")


@cache
def as_remote(
    definition: Callable[..., Any], concurrency_groups: tuple[tuple[str, int], ...] = ()
) -> Any:
    """A function or class as Ray calls it. It is cached: for each new wrapper, Ray would store
    another copy on the cluster, and spend up to 0.1 s of processor time on it.

    Without a scheduling strategy it would join the caller's placement group, if that captures child
    tasks as those of Tune do, and be killed with the group."""
    options: dict[str, Any] = {"scheduling_strategy": "DEFAULT"}
    if concurrency_groups:
        options["concurrency_groups"] = dict(concurrency_groups)
    return ray.remote(**options)(definition)


def normal_priority() -> dict[str, Any]:
    """The `runtime_env` of an island's actors. It gives them the priority of other programs, unless
    the user has chosen one, in the caller's runtime environment or in this process's environment.

    Ray's workers lower their own priority. On a busy node, each message would then wait for a core,
    and a write takes eight of them. Raises `RayNotInitialised`."""
    inherited = call_ray(ray.get_runtime_context).runtime_env.get("env_vars") or {}
    return {"env_vars": {NICENESS: inherited.get(NICENESS, os.environ.get(NICENESS, "0"))}}


def connection_id() -> str:
    """Identifies this process's connection to Ray: a later one has another id. Raises
    `RayNotInitialised`."""
    remote = call_ray(ray_client_id)
    if remote is not None:
        return remote
    context = call_ray(ray.get_runtime_context)
    # A driver's worker id depends only on its number in the cluster, so clusters can share one.
    return f"{call_ray(context.get_node_id)}/{call_ray(context.get_worker_id)}"


class RayConnection:
    """The connection to Ray that this process has now. Actor handles cannot be used without it, nor
    with a later one."""

    def __init__(self) -> None:
        self._id = _connection_id_or_empty()

    def end(self) -> IslandShutDown | RayNotInitialised | ProcessForked | None:
        """The error to raise if this connection has ended, otherwise None. It depends on whether
        there is a new connection."""
        error = ray_shutdown.call_error()
        if error is not None:
            return error
        if not ray.is_initialized():
            return ray_shutdown.shut_down()
        if self._id == _connection_id_or_empty():
            return None
        return IslandShutDown(
            "this process has a new connection to Ray: attach to the island again"
        )

    def check(self) -> None:
        """Raises the error that `end` returns, if any."""
        error = self.end()
        if error is not None:
            raise error


def _connection_id_or_empty() -> str:
    try:
        return connection_id()
    except (RayNotInitialised, AttributeError):  # Ray is being shut down
        return ""


def named(actor: str, island: str) -> Any:
    """The island's actor called `actor`. Raises `ValueError` if there is none, the errors of Ray,
    and `RayNotInitialised`."""
    return call_ray(ray.get_actor, actor, namespace=namespace(island))


def find_named(actor: str, island: str) -> Any | None:
    """The island's actor called `actor`; None if there is no such actor."""
    try:
        return named(actor, island)
    except ValueError:
        return None


def all_named() -> list[dict[str, str]]:
    """The `name` and `namespace` of each named actor on the cluster. Raises the errors of Ray, and
    `RayNotInitialised`."""
    found: Any = call_ray(ray.util.list_named_actors, all_namespaces=True)
    return list(found)


def create_named(actor: Any, *arguments: Any) -> Any:
    """Create an actor whose options give it a name, and return its handle. Raises `ValueError` if
    the name is taken, and the errors of Ray."""
    handle = tracing.untraced(actor.remote, *arguments)
    actor_id(handle)  # Ray Client raises only when the id is needed
    return handle


def names(island: str) -> list[str]:
    """The names of the island's actors. Raises the errors of Ray, and `RayNotInitialised`."""
    island_namespace = namespace(island)
    return [actor["name"] for actor in all_named() if actor["namespace"] == island_namespace]


def actors_of(island: str, prefix: str = "") -> dict[str, Any]:
    """The handles of the island's actors whose names begin with `prefix`, by the rest of the name;
    some may be dead. Raises as `names` does."""
    found = {}
    for name in names(island):
        if name.startswith(prefix):
            with contextlib.suppress(ValueError):  # it has ended in the meantime
                found[name.removeprefix(prefix)] = named(name, island)
    return found


def islands() -> list[str]:
    """The names of the islands on this cluster. Raises `RayNotInitialised`."""
    found = {island_of(actor["namespace"]) for actor in all_named()}
    return sorted(name for name in found if name is not None)


def unknown(island: str) -> UnknownIsland:
    """The error for a name that no island has, or one that is not ready or just ending."""
    known = islands()
    if island in known:
        return UnknownIsland(
            f"island {island!r} is just being launched or shut down, or has lost its coordinator: "
            "try again in a moment"
        )
    return UnknownIsland(
        f"no island named {island!r} on this cluster; known: {', '.join(known) or 'none'}"
    )


keep_names(__name__)
