"""What a deputy does while the coordinator is lost, until Ray gives up on its node and restarts it.

The deputy answers queries and replaces whatever else is lost: hosts, citizens and the other deputy.
It does so with the coordinator's code, but it never removes a citizen, changes the target or raises
the feature level. The returning coordinator removes any surplus.
"""

import asyncio
import contextlib
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

import ray

from paxos_ray.coordinator.deputies import Deputies
from paxos_ray.coordinator.maintenance.hosts import POLL_INTERVAL_S, HostSupervisor
from paxos_ray.coordinator.maintenance.large_values import LargeValueRepair
from paxos_ray.coordinator.maintenance.polling import REPORT_TIMEOUT_S
from paxos_ray.coordinator.relay import Relay
from paxos_ray.coordinator.relaying.leader_queue import UNANSWERED
from paxos_ray.coordinator.survey import progress_of, survey
from paxos_ray.retry import spawn
from paxos_ray.wire import calls, requests
from paxos_ray.wire.calls import Call, Routes
from paxos_ray.wire.events import LOST_COORDINATOR, Rows, from_rows, to_rows
from paxos_ray.wire.reports import IslandReport, Progress, RayAddress, confirmed_progress
from paxos_ray.wire.settings import DEPUTY, SECOND_DEPUTY

SURVEY_INTERVAL_S = 3.0

STANDBY_DELAY_S = 3.0
"""How long the hosts' replacements have the CPUs to themselves before another deputy starts."""

_ALARM = (
    "the coordinator is not responding, so its deputy is serving clients and replacing lost hosts "
    "and replicas. Scaling and renewals wait until Ray's head restarts the coordinator, which "
    "takes about a minute after the loss of its node. Until then, the status shows the deputy as "
    "the coordinator"
)


class ActingCoordinator:
    """Acts for a lost coordinator, through the deputy's `relay`, until `close` is called.

    `name` is the deputy's actor name. `hosts` are those in its last briefing, and the `suspects`
    among them have just ignored a probe. `appoint` starts the other deputy.
    """

    def __init__(
        self,
        relay: Relay,
        name: str,
        hosts: Mapping[str, RayAddress],
        suspects: Mapping[str, RayAddress],
        appoint: Callable[..., Any],
    ) -> None:
        self._relay = relay
        self._deputies = Deputies(relay.router, relay.membership, appoint)
        self._router = router = relay.router
        self._hosts = HostSupervisor(router, relay.membership, suspects, hosts)
        self._values = LargeValueRepair(router)
        self._requests = requests.Handlers(
            requests.ReadLimits.handler(lambda _: router.settings.limits),
            requests.ReadSamples.handler(lambda _: ()),  # they were lost with the coordinator
            requests.ReadEvents.handler(self._read_events),
            requests.ReadEnvironment.handler(lambda _: tuple(self._hosts.environments.launcher)),
        )
        self._routes = Routes(
            calls.request.route(self._serve_request),
            calls.progress.route(self._progress),
            calls.survey.route(self._survey),
            calls.read.route(relay.read),
            calls.holders.route(relay.holders),
        )
        self._is_surveyed = asyncio.Event()
        router.events.include_past()
        text = (
            "The coordinator is not responding, so its deputy now supervises the hosts and "
            "replaces lost replicas."
        )
        router.events.record("deputy", "warning", text, address=ray.util.get_node_ip_address())
        self._tasks = [
            spawn(relay.membership.nodes.run(router.changed.notify)),
            spawn(self._hosts.run(is_new_launch=False)),
            spawn(self._poll_hosts()),
            spawn(self._poll_citizens()),
            spawn(self._replace_citizens()),
            spawn(self._values.run()),  # a new voter needs them before the next loss
            spawn(self._keep_deputy(SECOND_DEPUTY if name == DEPUTY else DEPUTY)),
        ]

    def close(self) -> None:
        """Leave the island to the coordinator again. Launched citizens still join."""
        for task in self._tasks:
            task.cancel()
        self._hosts.close()

    async def answer(self, query: requests.AskDeputy) -> Any:
        """Answer a query that was meant for the coordinator."""
        await self._relay.ready.wait()
        return await self._routes.serve(Call(query.method, query.arguments))

    async def _serve_request(self, name: str, fields: dict[str, Any]) -> Any:
        return await self._requests.answer_async(requests.parse_request(name, fields))

    async def _poll_hosts(self) -> None:
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            self._hosts.wake()  # programs report a new group only to the coordinator

    async def _poll_citizens(self) -> None:
        """Keep the target and the files' sizes current. This relay may have started long ago."""
        router, membership = self._router, self._relay.membership
        await self._relay.ready.wait()
        while True:
            known = [m for m in router.members.values() if m.able and m.introduction is not None]
            await asyncio.gather(*map(membership.introduce, known))
            report = await survey(router, membership, self._hosts, False, REPORT_TIMEOUT_S)
            membership.on_report(report)
            if report.citizen_reports:
                self._is_surveyed.set()
            await asyncio.sleep(SURVEY_INTERVAL_S)

    async def _replace_citizens(self) -> None:
        await self._is_surveyed.wait()
        await self._relay.membership.run(only_adds=True)

    async def _keep_deputy(self, name: str) -> None:
        """Read the feature level, which newcomers must support too, and then keep a standby."""
        router, answer = self._router, None
        while answer is None:
            with contextlib.suppress(*UNANSWERED):
                answer = await router.confirm()
                router.level = max(router.level, answer.level)
            await asyncio.sleep(STANDBY_DELAY_S)
        await self._deputies.keep(name)

    async def _progress(self, news: int = -1, limit_s: float = 0.0) -> Progress:
        news = await self._router.changed.wait(news, limit_s)
        progress = progress_of(self._router, self._relay.membership, news)
        underway = "the coordinator is not responding", *progress.underway, *self._values.describe()
        return replace(progress, shaped=False, underway=underway)

    async def _survey(self, digest: bool, limit_s: float) -> IslandReport:
        await self._router.events.share()
        report = replace(
            await survey(self._router, self._relay.membership, self._hosts, digest, limit_s),
            progress=await self._progress(),
            program_alarms={LOST_COORDINATOR: _ALARM},
            lost_values=self._values.lost,
        )
        return replace(report, progress=confirmed_progress(report))

    async def _read_events(self, request: requests.ReadEvents) -> Rows:
        events = self._router.events
        events.merge(from_rows(request.new))
        await events.share()
        return to_rows(events.known.events)
