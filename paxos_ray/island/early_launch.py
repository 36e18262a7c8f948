"""Starts the citizens of a new island while its coordinator is starting, too.

This only saves time. The coordinator takes these citizens over when it founds the island, and
launches all that are missing then: see `coordinator.membership.early_citizens`.
"""

from __future__ import annotations

import contextlib
import uuid
from concurrent.futures import Future
from typing import Any

import ray
from ray.exceptions import RayError

from paxos_ray.client.interfaces import CallFailed
from paxos_ray.coordinator.membership import nodes, placement
from paxos_ray.coordinator.membership.early_citizens import early_ids
from paxos_ray.coordinator.membership.joining import FOUNDER
from paxos_ray.coordinator.membership.membership import MAX_STARTING
from paxos_ray.coordinator.relaying.members import Member, launch
from paxos_ray.transport.ray_calls import call_ray
from paxos_ray.wire.errors import IslandError, error_line
from paxos_ray.wire.reports import Identity
from paxos_ray.wire.settings import Settings, TargetSize
from paxos_ray.wire.signing import Credentials


class EarlyLaunch:
    """The early citizens of the new island `name`, whose cluster id is `republic`."""

    def __init__(
        self,
        name: str,
        republic: str,
        settings: Settings,
        target: TargetSize,
        credentials: Credentials,
    ) -> None:
        self._name = name
        self._republic = republic
        self._settings = settings
        self._target = target
        self._credentials = credentials
        self._members: list[Member] = []
        self._founder_started: Future[Any] = Future()

    def start(self, coordinator: str) -> None:
        """Create the actors, without waiting for their processes. `coordinator` is the id of the
        coordinator's actor."""
        homes = self._homes()
        if not homes:
            return
        ids = early_ids(coordinator, len(homes))
        # The founder leads, and the first node is the one that was chosen for the coordinator.
        homes.append(homes.pop(0))
        with contextlib.suppress(RayError, ValueError):  # the coordinator tries again, and reports
            for id, node in zip(ids, homes, strict=True):
                self._members.append(self._launch(id, node))
            self._founder_started = self._members[-1].citizen.introduce.remote(None).future()

    def founder_error(self) -> str:
        """Why the founder has failed to start; empty if it has not. It may have ended before the
        coordinator could ask it."""
        error = self._founder_started.exception() if self._founder_started.done() else None
        return error_line(error, -1) if isinstance(error, CallFailed) else ""

    def kill(self) -> None:
        """Kill the actors. Without a coordinator, and before they answer, nobody else could tell
        to which island they belong."""
        for member in self._members:
            with contextlib.suppress(IslandError, RayError, ValueError):  # Ray may be shut down
                call_ray(ray.kill, member.handle)

    def _homes(self) -> list[str]:
        """The node of each citizen; none if they are left to the coordinator."""
        settings, citizens = self._settings, self._target.citizens
        # Only the coordinator sees what room is left after each launch, and paces many of them.
        if settings.reserved_cpus or not 1 < citizens <= MAX_STARTING:
            return []
        needs = placement.Needs.of_citizen(settings)
        eligible = needs.eligible(placement.order(nodes.living_nodes(), self._name))
        return placement.at_launch(eligible, settings.seats(citizens), citizens) if eligible else []

    def _launch(self, id: str, node: str) -> Member:
        republic, settings = self._republic, self._settings
        cookie = republic if id == FOUNDER else uuid.uuid4().hex
        identity = Identity(id, republic, cookie, founder=id == FOUNDER)
        scheduling = nodes.options_for(placement.Needs.of_citizen(settings), node)
        return launch(
            self._name, identity, settings, self._target, scheduling, None, self._credentials
        )
