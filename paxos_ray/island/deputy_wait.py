"""Keeps `launch` from returning before the deputies are ready to take over."""

import contextlib
import logging
from typing import cast

from paxos_ray.client import blocking
from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.coordinator.membership.placement import needs_second_deputy
from paxos_ray.core.government import Government
from paxos_ray.island.control import RETRY_DELAY_S
from paxos_ray.retry import Deadline
from paxos_ray.transport.link import RayLink
from paxos_ray.transport.older_releases import citizens_of, introductions_of
from paxos_ray.wire.errors import NotAdmitted
from paxos_ray.wire.requests import ReportDeputy
from paxos_ray.wire.settings import DEPUTY, SECOND_DEPUTY

log = logging.getLogger("paxos_ray")

DEPUTY_WAIT_S = 10.0
"""The longest that a launch waits for the deputy. The island works without one."""


def await_deputy(client: Client, government: Government, launch_deadline: Deadline) -> None:
    """If the citizens run on several nodes, wait until each deputy knows all voters."""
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
                if set(government.parliament) <= set(report.citizens):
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
