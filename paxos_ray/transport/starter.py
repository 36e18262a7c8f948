"""The starter of a durable actor group: a Ray actor that creates the group's hosts.

A Ray actor belongs to the job of the process that creates it. It inherits that job's `runtime_env`
and namespace, and sends its output to that job. The job that deploys a group therefore leaves a
starter behind, and the coordinator asks it to create each host. The starter also keeps Ray from
deleting the job's uploaded files.
"""

import asyncio
import contextlib
import pickle
from collections.abc import Callable, Mapping
from typing import Any

import ray

from paxos_ray.client.tracing import untraced
from paxos_ray.machines.errors import UnknownObject, WrongKind
from paxos_ray.retry import Deadline, spawn
from paxos_ray.transport.ray_calls import as_remote, call_ray, names, normal_priority
from paxos_ray.transport.rpc import serve_async, signed_methods
from paxos_ray.wire.environments import Origin, layered
from paxos_ray.wire.errors import IslandReplaced, IslandShutDown
from paxos_ray.wire.requests import Handlers, ReadOrigin
from paxos_ray.wire.settings import STARTER
from paxos_ray.wire.signing import Credentials

Connect = Callable[[str, Credentials], Any]
"""Returns a client for an island. See `registry.connect`."""

CHECK_INTERVAL_S = 2.0
"""How often a starter checks whether it is still needed."""

GRACE_S = 150.0
"""How long a new starter waits for a deployment to reference it."""


def create_actor(cls: type, options: Mapping[str, Any], arguments: tuple[Any, ...]) -> Any:
    """Create an actor in this process's environment and return its handle."""
    given = options.get("runtime_env") or {}
    runtime_env = normal_priority()
    if given.get("py_modules"):  # Ray would drop this process's `py_modules`
        runtime_env["py_modules"] = ray.get_runtime_context().runtime_env.get("py_modules")
    configured = as_remote(cls).options(**{**options, "runtime_env": layered(runtime_env, given)})
    return untraced(configured.remote, *arguments)


class Starter:
    """A starter for the group `name`, identified by `id`.

    It exits on its own when the group no longer needs it, so a program that is killed during a
    deployment leaves nothing behind.
    """

    async def __init__(  # type: ignore[misc]  # Ray awaits it
        self,
        island: str,
        credentials: Credentials,
        connect: Connect,
        name: str,
        id: str,
        origin: Origin,
    ) -> None:
        self._island, self._credentials, self._name, self._id = island, credentials, name, id
        self._connect = connect
        self._requests = Handlers(ReadOrigin.handler(lambda _: origin))
        self._grace = Deadline(GRACE_S)
        spawn(self._end_when_unused())

    async def origin(self, *arguments: Any) -> Any:
        """Serve a request. This is the actor's entry method. See `wire.requests`."""
        return await serve_async(self._requests, arguments)

    async def create(
        self, cls: type, options: Mapping[str, Any], arguments: tuple[Any, ...]
    ) -> bytes:
        """See `create_actor`. Returns the handle pickled, because loading it blocks on Ray."""
        self._grace = Deadline(0)  # a deployment referenced it, perhaps only between two checks
        return await asyncio.to_thread(lambda: pickle.dumps(create_actor(cls, options, arguments)))

    async def _end_when_unused(self) -> None:
        actor = ray.get_runtime_context().current_actor
        while True:
            with contextlib.suppress(Exception):  # the island or Ray's control service is down
                if not await asyncio.to_thread(self._is_needed):
                    await asyncio.to_thread(call_ray, ray.kill, actor)
            await asyncio.sleep(CHECK_INTERVAL_S)

    def _is_needed(self) -> bool:
        # Imported here so that clients do not have to load them.
        from paxos_ray.durable.calling.port import call_store
        from paxos_ray.durable.data.deployment_fields import environment_of
        from paxos_ray.machines.actors.calls import Store, query_of

        is_new = not self._grace.expired  # checked first: a deployment may race with the read
        client = self._connect(self._island, self._credentials)
        try:
            kept = call_store(
                client, query_of(self._name, Store.deployments, ["environment"]), None
            )
        except UnknownObject, WrongKind:
            return is_new
        except IslandReplaced:
            return False
        except IslandShutDown:  # the island can be recovered as long as it has citizens
            return any(not name.startswith(STARTER) for name in names(self._island))
        if any(record and record.starter == self._id for record in map(environment_of, kept)):
            self._grace = Deadline(0)
            return True
        return is_new


@signed_methods
class StarterActor(Starter):
    """The Ray actor: a `Starter` that checks the signature of each call."""
