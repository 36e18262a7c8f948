"""Creates hosts in the environment of the job that has deployed them: see `transport.starter`."""

from __future__ import annotations

import asyncio
import logging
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
from paxos_ray.machines.pickling.by_value import unpack
from paxos_ray.transport.environments import cause_of, own_environment
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.ray_calls import find_named
from paxos_ray.transport.starter import create_actor
from paxos_ray.wire.environments import Environment, without_values
from paxos_ray.wire.requests import ReadOrigin
from paxos_ray.wire.settings import STARTER

log = logging.getLogger("paxos_ray")

FIELDS = ["ray_options", "environment"]
"""The fields of a deployment that are needed here."""

STARTER_TIMEOUT_S = 30.0
"""A starter that has not created a host by then is restarted. It may only be slow to start, so the
time doubles until it succeeds."""


class CannotStart(Exception):
    """A host cannot be created, and another one could not be either."""


class HostEnvironments:
    """The environments of the hosts of an island's groups."""

    def __init__(self, router: Router) -> None:
        self._router = router
        self.lost: dict[str, list[str]] = {}
        """The names of what new hosts lack because their starter is gone, by their group."""
        self._variables: dict[str, Mapping[str, str]] = {}  # of the latest starter of each group
        self._timeouts_s: dict[str, float] = {}  # of the groups whose starters were restarted

    @cached_property
    def launcher(self) -> Environment:
        """The environment of this process. Hosts get it if they have no starter."""
        return own_environment()

    async def find_starter(self, name: str, deployment: Mapping[str, Any]) -> Peer | None:
        """The starter of a group, if it has one. Notes what is `lost` without it."""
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
        """The group was deleted."""
        self.lost.pop(name, None)
        self._variables.pop(name, None)
        self._timeouts_s.pop(name, None)

    async def create_host(
        self, name: str, starter: Peer | None, options: dict[str, Any], arguments: tuple[Any, ...]
    ) -> Any:
        """The handle of a new host. Raises `CannotStart`, and errors that may pass."""
        try:
            if starter is None:
                self._variables[name] = {}
                return await asyncio.to_thread(create_actor, HostActor, options, arguments)
            handle = await self._ask_starter(name, starter, options, arguments)
            return await asyncio.to_thread(pickle.loads, handle)
        except RuntimeEnvSetupError:  # its text may have values that only the starter knew
            raise CannotStart(
                "the runtime_env of the job that deployed it cannot be set up: see Ray's "
                "runtime_env_setup logs"
            ) from None
        except (TypeError, ValueError) as error:  # such as a path that release 0.7 has stored
            raise CannotStart(f"Ray refuses its ray_options: {self._cause(name, error)}") from None

    async def _ask_starter(
        self, name: str, starter: Peer, options: dict[str, Any], arguments: tuple[Any, ...]
    ) -> bytes:
        """See `Starter.create`. Raises `TimeoutError` after restarting a starter that is silent."""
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
                f"its starter has not answered within {limit_s:g} s, and is restarted"
            ) from None
        self._timeouts_s.pop(name, None)
        return handle

    def explain(self, name: str, error: RayError) -> str | None:
        """Why a host has not started, if another one would fail, too."""
        if name not in self._variables:
            # An earlier coordinator has created it, so this one cannot hide the values in the
            # error. It can for the next host.
            return None
        if isinstance(error, RuntimeEnvSetupError):
            return f"its runtime_env cannot be set up: {self._cause(name, error)}"
        has_raised = isinstance(error, ActorDiedError) and error.actor_init_failed
        is_lasting = has_raised or not isinstance(error, RayActorError)
        return self._cause(name, error) if is_lasting else None

    def _cause(self, name: str, error: Exception) -> str:
        """The cause of an error, for the log. So the values of variables are replaced by their
        names: pip shows those that it finds in requirements."""
        variables = [
            *self._variables.get(name, {}).items(),
            *self.launcher.runtime_env.get("env_vars", {}).items(),
        ]
        return cause_of(without_values(str(error), variables))
