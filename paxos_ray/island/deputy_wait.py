"""Keeps `launch` from returning before the deputy is ready to take over."""

from __future__ import annotations

import contextlib
import logging
from typing import cast

from paxos_ray.client import blocking
from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.core.government import Government
from paxos_ray.island.control import RETRY_DELAY_S
from paxos_ray.retry import Deadline
from paxos_ray.transport.link import RayLink
from paxos_ray.wire.errors import NotAdmitted
from paxos_ray.wire.requests import ReportDeputy

log = logging.getLogger("paxos_ray")

DEPUTY_WAIT_S = 10.0
"""The longest that a launch waits for the deputy. The island works without one."""


def await_deputy(client: Client, government: Government, launch_deadline: Deadline) -> None:
    """If the citizens run on several nodes, wait until the deputy knows all voters."""
    if len({citizen.properties.get("node") for citizen in government.citizens.values()}) < 2:
        return
    deadline = Deadline(launch_deadline.left_s(at_most=DEPUTY_WAIT_S))
    while not deadline.expired:
        failover = cast(RayLink, client.link).failover
        if failover.deputy is None:
            failover.look_for_deputy()
        else:
            with contextlib.suppress(CallFailed, NotAdmitted):
                report = failover.deputy.request(ReportDeputy()).wait(deadline.left_s())
                if set(government.parliament) <= set(report.citizens):
                    return
        blocking.sleep(RETRY_DELAY_S)
    log.warning(
        "island %s: its deputy is still starting. Until it runs, losing the coordinator's node "
        "pauses the island for longer than usual",
        client.island,
    )
