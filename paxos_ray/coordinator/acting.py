"""What the deputy does while the coordinator is lost: it supervises hosts and answers queries.

Citizens are neither added nor removed in the meantime. The island keeps its majority without that,
and Ray restarts the coordinator once it gives up on the node.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import ray

from paxos_ray.coordinator.maintenance.hosts import POLL_INTERVAL_S, HostSupervisor
from paxos_ray.coordinator.relay import Relay
from paxos_ray.coordinator.survey import progress_of, survey
from paxos_ray.retry import spawn
from paxos_ray.wire import requests
from paxos_ray.wire.events import LOST_COORDINATOR, Rows, from_rows, to_rows
from paxos_ray.wire.reports import IslandReport, Progress, RayAddress, confirmed_progress

_ALARM = (
    "the coordinator is not responding, so its deputy is serving clients and replacing lost hosts. "
    "Replicas are neither added nor replaced until Ray restarts the coordinator, which takes about "
    "a minute after the loss of its node. Until then, the status shows the deputy as the "
    "coordinator"
)


class ActingCoordinator:
    """Acts for a lost coordinator, through the deputy's `relay`, until `close` is called.

    `suspects` are the hosts that have just ignored a probe.
    """

    def __init__(self, relay: Relay, suspects: Mapping[str, RayAddress]) -> None:
        self._relay = relay
        self._router = router = relay.router
        self._hosts = HostSupervisor(router, relay.membership, suspects)
        self._requests = requests.Handlers(
            requests.ReadLimits.handler(lambda _: router.settings.limits),
            requests.ReadSamples.handler(lambda _: ()),  # they were lost with the coordinator
            requests.ReadEvents.handler(self._read_events),
            requests.ReadEnvironment.handler(lambda _: tuple(self._hosts.environments.launcher)),
        )
        router.events.include_past()
        text = "The coordinator is not responding, so its deputy now supervises the hosts."
        router.events.record("deputy", "warning", text, address=ray.util.get_node_ip_address())
        self._tasks = [
            spawn(relay.membership.nodes.run(router.changed.notify)),
            spawn(self._hosts.run(is_new_launch=False)),
            spawn(self._poll()),
        ]

    def close(self) -> None:
        """Leave the hosts to the coordinator again."""
        for task in self._tasks:
            task.cancel()
        self._hosts.close()

    async def answer(self, query: requests.AskDeputy) -> Any:
        """Answer a query that was meant for the coordinator."""
        await self._relay.ready.wait()
        if query.method == requests.REQUEST:
            return await self._requests.answer_async(requests.parse_request(*query.arguments))
        if query.method == "progress":
            return await self._progress(*query.arguments)
        if query.method == "survey":
            return await self._survey(*query.arguments)
        if query.method == "read":
            return await self._relay.read(*query.arguments)
        if query.method == "holders":
            return await self._relay.holders(*query.arguments)
        raise requests.unknown_request_error(f"AskDeputy for {query.method}")

    async def _poll(self) -> None:
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            self._hosts.wake()  # programs report a new group only to the coordinator

    async def _progress(self, news: int = -1, limit_s: float = 0.0) -> Progress:
        news = await self._router.changed.wait(news, limit_s)
        progress = progress_of(self._router, self._relay.membership, news)
        underway = ("the coordinator is not responding", *progress.underway)
        return replace(progress, shaped=False, underway=underway)

    async def _survey(self, digest: bool, limit_s: float) -> IslandReport:
        await self._router.events.share()
        report = await survey(self._router, self._relay.membership, self._hosts, digest, limit_s)
        alarms = {LOST_COORDINATOR: _ALARM}
        report = replace(report, progress=await self._progress(), program_alarms=alarms)
        return replace(report, progress=confirmed_progress(report))

    async def _read_events(self, request: requests.ReadEvents) -> Rows:
        events = self._router.events
        events.merge(from_rows(request.new))
        await events.share()
        return to_rows(events.known.events)
