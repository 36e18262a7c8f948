"""Starts a new island's citizens and deputy concurrently with its coordinator.

This is only an optimization. The coordinator adopts these actors when it founds the island, and
launches any that are missing. See `coordinator.membership.early_citizens`.
"""

import contextlib
import uuid
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any, cast

import ray
from ray.exceptions import RayError

from paxos_ray.client import blocking
from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.coordinator.deputy import appoint
from paxos_ray.coordinator.membership import nodes, placement
from paxos_ray.coordinator.membership.early_citizens import early_ids
from paxos_ray.coordinator.membership.joining import FOUNDER, MAX_STARTING
from paxos_ray.coordinator.membership.placement import needs_second_deputy
from paxos_ray.coordinator.relaying.members import Member, launch
from paxos_ray.core.government import Government
from paxos_ray.island.control import RETRY_DELAY_S
from paxos_ray.retry import Deadline
from paxos_ray.system.logs import log
from paxos_ray.transport.link import RayLink
from paxos_ray.transport.older_releases import citizens_of, introductions_of
from paxos_ray.transport.ray_calls import call_ray
from paxos_ray.wire.errors import IslandError, NotAdmitted, error_line
from paxos_ray.wire.reports import Identity
from paxos_ray.wire.requests import ReportDeputy
from paxos_ray.wire.settings import DEPUTY, SECOND_DEPUTY, Settings, TargetSize
from paxos_ray.wire.signing import Credentials

DEPUTY_WAIT_S = 10.0
"""The longest that a launch waits for the deputy. The island works without one."""


@dataclass
class EarlyLaunch:
    """The early citizens of the new island `name`, whose cluster ID is `republic`."""

    name: str
    republic: str
    settings: Settings
    target: TargetSize
    credentials: Credentials
    _members: list[Member] = field(init=False, default_factory=list)
    _deputy: Any = field(init=False, default=None)
    _founder_started: Future[Any] = field(init=False, default_factory=Future)

    def start(self, coordinator: str) -> None:
        """Create the actors without waiting for their processes to start.

        `coordinator` is the coordinator's actor ID.
        """
        homes = self._citizen_nodes()
        if homes:
            self._start_citizens(coordinator, homes)
            self._start_deputy(homes)

    def _start_citizens(self, coordinator: str, homes: list[str]) -> None:
        ids = early_ids(coordinator, len(homes))
        # The founder leads, and the first node is the one that was chosen for the coordinator.
        homes = [*homes[1:], homes[0]]
        # The coordinator retries and reports errors.
        with contextlib.suppress(RayError, ValueError):
            for id, node in zip(ids, homes, strict=True):
                self._members.append(self._launch(id, node))
            self._founder_started = self._members[-1].citizen.introduce.remote(None).future()

    def _start_deputy(self, homes: list[str]) -> None:
        """Start the deputy if there is a node for it besides the coordinator's, which is first."""
        settings = self.settings
        needs = placement.Needs(settings.num_cpus, settings.label_selector)
        eligible = needs.eligible(placement.order(nodes.living_nodes(), self.name))
        relays = [node for node in eligible if node.id == homes[0]]
        suitable = placement.for_deputy(
            eligible, homes, relays, homes[: settings.seats(len(homes))]
        )
        node = placement.choose(eligible, homes[:1], among=suitable)
        if node not in (None, homes[0]):
            arguments = self.name, self.republic, settings, node, self.credentials
            with contextlib.suppress(RayError, ValueError):
                self._deputy = appoint(*arguments)

    def founder_error(self) -> str:
        """Return why the founder failed to start, or "" if it has not failed.

        The founder may have died before the coordinator could ask it.
        """
        error = self._founder_started.exception() if self._founder_started.done() else None
        return error_line(error, -1) if isinstance(error, CallFailed) else ""

    def kill(self) -> None:
        """Kill the actors.

        Until they respond or have a coordinator, nothing else can tell which island they belong to.
        """
        for actor in filter(None, (self._deputy, *(member.handle for member in self._members))):
            with contextlib.suppress(IslandError, RayError, ValueError):  # Ray may be shut down
                call_ray(ray.kill, actor)

    def _citizen_nodes(self) -> list[str]:
        """Return each citizen's node, or an empty list to let the coordinator launch them."""
        settings, citizens = self.settings, self.target.citizens
        # Only the coordinator tracks the capacity left after each launch and throttles large
        # launches.
        if settings.reserved_cpus or not 1 < citizens <= MAX_STARTING:
            return []
        needs = placement.Needs.of_citizen(settings)
        eligible = needs.eligible(placement.order(nodes.living_nodes(), self.name))
        return placement.at_launch(eligible, settings.seats(citizens), citizens) if eligible else []

    def _launch(self, id: str, node: str) -> Member:
        republic, settings = self.republic, self.settings
        cookie = republic if id == FOUNDER else uuid.uuid4().hex
        identity = Identity(id, republic, cookie, founder=id == FOUNDER)
        scheduling = nodes.options_for(placement.Needs.of_citizen(settings), node)
        return launch(
            self.name, identity, settings, self.target, scheduling, None, self.credentials
        )


def await_deputy(client: Client, government: Government, launch_deadline: Deadline) -> None:
    """If the citizens run on several nodes, wait until each deputy is ready to take over."""
    if len({citizen.properties.get("node") for citizen in government.citizens.values()}) < 2:
        return
    deadline = Deadline(launch_deadline.left_s(at_most=DEPUTY_WAIT_S))
    awaited, seats = [DEPUTY], len(government.parliament)
    if needs_second_deputy(len(government.citizens), seats):  # if spread out
        nodes = {each.node for each in introductions_of(citizens_of(client.link))}
        if needs_second_deputy(len(nodes), seats):
            awaited.append(SECOND_DEPUTY)
    while not deadline.expired:
        failover = cast(RayLink, client.link).failover
        if (deputy := failover.deputies.get(awaited[0])) is not None:
            with contextlib.suppress(CallFailed, NotAdmitted):
                report = deputy.request(ReportDeputy()).wait(deadline.left_s())
                if set(government.parliament) <= set(report.citizens):  # it knows all voters
                    del awaited[0]
        if not awaited:
            return
        failover.look_for_deputy()
        blocking.sleep(RETRY_DELAY_S)
    log.warning(
        "island %s: its deputy is still starting. Until it runs, losing the coordinator's node "
        "pauses the island for longer than usual",
        client.island,
    )
