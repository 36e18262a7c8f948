"""Creates hosts in the environment of the job that deployed them. See `transport.starter`."""

import asyncio
import pickle
from collections.abc import Mapping
from functools import cached_property
from typing import Any

import ray
from ray.exceptions import ActorDiedError, RayActorError, RayError, RuntimeEnvSetupError

from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.durable.data.deployment_fields import environment_of
from paxos_ray.durable.status import describe_lost_environment
from paxos_ray.hosting.host_actor import HostActor
from paxos_ray.machines.user_code.by_value import unpack
from paxos_ray.system.logs import log
from paxos_ray.transport.environments import cause_of, own_environment
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.ray_calls import find_named
from paxos_ray.transport.starter import create_actor
from paxos_ray.wire.environments import Environment, without_values
from paxos_ray.wire.requests import ReadOrigin
from paxos_ray.wire.settings import STARTER

FIELDS = ["ray_options", "environment"]
"""The deployment fields that this module needs."""

STARTER_TIMEOUT_S = 30.0
"""How long a starter has to create a host before it is restarted.

The starter may just be slow to start, so the timeout doubles until it succeeds.
"""


class CannotStart(Exception):
    """A host cannot be created, and retrying would not help."""


class HostEnvironments:
    """Manages the host environment for each of an island's groups."""

    def __init__(self, router: Router) -> None:
        self._router = router
        self.lost: dict[str, list[str]] = {}
        """Each group's environment parts that new hosts miss because the starter is gone."""
        self._variables: dict[str, Mapping[str, str]] = {}  # from each group's latest starter
        self._timeouts_s: dict[str, float] = {}  # for groups whose starters were restarted

    @cached_property
    def launcher(self) -> Environment:
        """This process's environment, which hosts inherit if they have no starter."""
        return own_environment()

    async def find_starter(self, name: str, deployment: Mapping[str, Any]) -> Peer | None:
        """Return a group's starter, if any. If it is gone, record the missing parts in `lost`."""
        record, actor, lost = environment_of(deployment), None, []
        if record is not None:
            island = self._router.island
            actor = await asyncio.to_thread(find_named, STARTER + record.starter, island)
            if actor is None:
                override = unpack(deployment["ray_options"]).get("runtime_env") or {}
                lost = record.lost_with(self.launcher.parts(override))
        if lost and lost != self.lost.get(name):
            log.warning("island %s: %s", self._router.island, describe_lost_environment(name, lost))
        self.lost[name] = lost
        return None if actor is None else Peer(actor, self._router.credentials)

    def forget(self, name: str) -> None:
        """Drop the state for a deleted group."""
        self.lost.pop(name, None)
        self._variables.pop(name, None)
        self._timeouts_s.pop(name, None)

    async def create_host(
        self, name: str, starter: Peer | None, options: dict[str, Any], arguments: tuple[Any, ...]
    ) -> Any:
        """Create a host and return its handle. Raises `CannotStart` or a transient error."""
        try:
            if starter is None:
                self._variables[name] = {}
                return await asyncio.to_thread(create_actor, HostActor, options, arguments)
            handle = await self._ask_starter(name, starter, options, arguments)
            return await asyncio.to_thread(pickle.loads, handle)
        except RuntimeEnvSetupError:  # its message may contain values known only to the starter
            raise CannotStart(
                "the runtime_env of the job that deployed it cannot be set up: see Ray's "
                "runtime_env_setup logs"
            ) from None
        except (TypeError, ValueError) as error:  # such as a path stored by release 0.7
            raise CannotStart(f"Ray refuses its ray_options: {self._cause(name, error)}") from None

    async def _ask_starter(
        self, name: str, starter: Peer, options: dict[str, Any], arguments: tuple[Any, ...]
    ) -> bytes:
        """Call `Starter.create`. If it does not respond, restart it and raise `TimeoutError`."""
        limit_s = self._timeouts_s.get(name, STARTER_TIMEOUT_S)
        try:
            async with asyncio.timeout(limit_s):
                origin = await starter.request(ReadOrigin())
                self._variables[name] = origin.environment.runtime_env.get("env_vars", {})
                handle: bytes = await starter.create.remote(HostActor, options, arguments)
        except TimeoutError:
            self._timeouts_s[name] = 2 * limit_s
            await asyncio.to_thread(ray.kill, starter.actor, no_restart=False)
            raise TimeoutError(
                f"its starter did not respond within {limit_s:g} s and is being restarted"
            ) from None
        self._timeouts_s.pop(name, None)
        return handle

    def explain(self, name: str, error: RayError) -> str | None:
        """Return why a host failed to start, or None if a retry might succeed."""
        if name not in self._variables:
            # An earlier coordinator created the host, so this one cannot redact the variables'
            # values from the error. It will be able to for the next host.
            return None
        if isinstance(error, RuntimeEnvSetupError):
            return f"its runtime_env cannot be set up: {self._cause(name, error)}"
        has_raised = isinstance(error, ActorDiedError) and error.actor_init_failed
        is_lasting = has_raised or not isinstance(error, RayActorError)
        return self._cause(name, error) if is_lasting else None

    def _cause(self, name: str, error: Exception) -> str:
        """Return the cause of an error in a form that is safe for the log.

        Environment variable values are replaced by their names, because pip prints the values that
        it finds in requirements.
        """
        variables = [
            *self._variables.get(name, {}).items(),
            *self.launcher.runtime_env.get("env_vars", {}).items(),
        ]
        return cause_of(without_values(str(error), variables))
