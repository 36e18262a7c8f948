"""Wrappers that call Ray only while this process is connected to it.

Otherwise, Ray would automatically start a new cluster, even for a thread that only briefly outlives
`ray.shutdown`.
"""

import contextlib
import os
import sys
from collections.abc import Callable
from functools import cache
from typing import Any

import ray

from paxos_ray.client import tracing
from paxos_ray.released_names import keep_names
from paxos_ray.transport import ray_shutdown
from paxos_ray.transport.ray_internals import actor_id, ray_client_id, without_auto_init
from paxos_ray.wire.environments import NICENESS
from paxos_ray.wire.errors import IslandShutDown, ProcessForked, RayNotInitialised, UnknownIsland
from paxos_ray.wire.settings import island_of, namespace


def call_ray[T](function: Callable[..., T], *arguments: Any, **options: Any) -> T:
    """Call a Ray function and return its result, without Ray recording a tracing span.

    Propagates the function's errors. Raises `RayNotInitialised` if Ray is not connected or shuts
    down during the call.
    """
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
    """Wrap a function or class with `ray.remote`.

    The result is cached. For each new wrapper, Ray would store another copy on the cluster and
    spend up to 0.1 s of CPU time.

    Without an explicit scheduling strategy, the task or actor would join the caller's placement
    group if that group captures child tasks, as Tune's groups do, and would be killed with it.
    """
    options: dict[str, Any] = {"scheduling_strategy": "DEFAULT"}
    if concurrency_groups:
        options["concurrency_groups"] = dict(concurrency_groups)
    return ray.remote(**options)(definition)


def normal_priority() -> dict[str, Any]:
    """Return a `runtime_env` that runs an island's actors at normal priority.

    A priority that the user set in the caller's runtime environment or in this process's
    environment takes precedence.

    Ray workers lower their own priority. On a busy node, every message would then wait for a core,
    and a write takes eight messages. May raise `RayNotInitialised`.
    """
    inherited = call_ray(ray.get_runtime_context).runtime_env.get("env_vars") or {}
    return {"env_vars": {NICENESS: inherited.get(NICENESS, os.environ.get(NICENESS, "0"))}}


def connection_id() -> str:
    """Return an ID for this process's Ray connection. A later connection has a different ID.

    May raise `RayNotInitialised`.
    """
    remote = call_ray(ray_client_id)
    if remote is not None:
        return remote
    context = call_ray(ray.get_runtime_context)
    # A driver's worker ID depends only on its number, so it can repeat across clusters.
    return f"{call_ray(context.get_node_id)}/{call_ray(context.get_worker_id)}"


class RayConnection:
    """This process's current connection to Ray.

    Actor handles cannot be used after it ends, even with a later connection.
    """

    def __init__(self) -> None:
        self._id = _connection_id_or_empty()

    def end(self) -> IslandShutDown | RayNotInitialised | ProcessForked | None:
        """Return the error to raise if this connection has ended, or None.

        The error depends on whether there is a new connection.
        """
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
        """Raise the error that `end` returns, if any."""
        error = self.end()
        if error is not None:
            raise error


def _connection_id_or_empty() -> str:
    try:
        return connection_id()
    except RayNotInitialised, AttributeError:  # Ray is being shut down
        return ""


def named(actor: str, island: str) -> Any:
    """Look up one of the island's actors by name.

    Raises `ValueError` if it does not exist. May also raise Ray errors or `RayNotInitialised`.
    """
    return call_ray(ray.get_actor, actor, namespace=namespace(island))


def find_named(actor: str, island: str) -> Any | None:
    """Look up one of the island's actors by name, or return None if it does not exist."""
    try:
        return named(actor, island)
    except ValueError:
        return None


def all_named() -> list[dict[str, str]]:
    """Return the `name` and `namespace` of every named actor on the cluster.

    May raise Ray errors or `RayNotInitialised`.
    """
    found: Any = call_ray(ray.util.list_named_actors, all_namespaces=True)
    return list(found)


def create_named(actor: Any, *arguments: Any) -> Any:
    """Create a named actor and return its handle.

    Raises `ValueError` if the name is taken. May also raise Ray errors.
    """
    handle = tracing.untraced(actor.remote, *arguments)
    actor_id(handle)  # Ray Client raises only when the ID is needed
    return handle


def names(island: str) -> list[str]:
    """Return the names of the island's actors. May raise Ray errors or `RayNotInitialised`."""
    island_namespace = namespace(island)
    return [actor["name"] for actor in all_named() if actor["namespace"] == island_namespace]


def actors_of(island: str, prefix: str = "") -> dict[str, Any]:
    """Return handles to the island's actors whose names start with `prefix`.

    The keys are the names without the prefix. Some of the actors may be dead. Raises the same
    errors as `names`.
    """
    found = {}
    for name in names(island):
        if name.startswith(prefix):
            with contextlib.suppress(ValueError):  # the actor has exited in the meantime
                found[name.removeprefix(prefix)] = named(name, island)
    return found


def islands() -> list[str]:
    """List the islands on the current Ray cluster.

    Returns:
        The islands' names, sorted.

    Raises:
        RayNotInitialised: This process is not connected to Ray.
    """
    found = {island_of(actor["namespace"]) for actor in all_named()}
    return sorted(name for name in found if name is not None)


def unknown(island: str) -> UnknownIsland:
    """Return the error for an island that does not exist, is not ready or is shutting down."""
    known = islands()
    if island in known:
        return UnknownIsland(
            f"island {island!r} is being launched or shut down, or has lost its coordinator: try "
            "again in a moment"
        )
    return UnknownIsland(
        f"no island named {island!r} on this cluster; known: {', '.join(known) or 'none'}"
    )


keep_names(__name__)
