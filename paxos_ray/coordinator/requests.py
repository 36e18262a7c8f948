"""Handles a coordinator's requests, which `wire.requests` describes."""

import ray

from paxos_ray.coordinator.maintenance.feature_level import stop_keeping_level
from paxos_ray.coordinator.maintenance.hosts import HostSupervisor
from paxos_ray.coordinator.maintenance.polling import Poller
from paxos_ray.coordinator.maintenance.survey_events import SurveyEvents
from paxos_ray.coordinator.relay import Relay
from paxos_ray.wire import requests
from paxos_ray.wire.events import Rows, from_rows, to_rows
from paxos_ray.wire.requests import Handlers


def coordinator_handlers(
    relay: Relay, hosts: HostSupervisor, poller: Poller, survey_events: SurveyEvents
) -> Handlers:
    """Return the request handlers for a coordinator with these components.

    They can be called as soon as it starts, even before it has found the citizens.
    """
    router = relay.router

    async def raise_level(_: requests.RaiseLevel) -> int | None:
        await relay.ready.wait()
        return await stop_keeping_level(router, relay.membership)

    async def read_events(request: requests.ReadEvents) -> Rows:
        await survey_events.ready.wait()
        if request.new:
            router.events.merge(from_rows(request.new))
            await router.events.share()
        return to_rows(router.events.known.events)

    async def brief_deputy(request: requests.BriefDeputy) -> requests.Briefing:
        news = await router.changed.wait(request.news, requests.BRIEFING_INTERVAL_S)
        return requests.Briefing(
            news=news,
            node=str(ray.get_runtime_context().get_node_id()),
            voters=() if router.government is None else tuple(router.government.parliament),
            hosts=hosts.addresses.copy(),
        )

    return Handlers(
        requests.BriefDeputy.handler(brief_deputy),
        requests.ReadLimits.handler(lambda _: router.settings.limits),
        requests.ReadSamples.handler(
            lambda request: tuple(tuple(sample) for sample in poller.samples(request.since))
        ),
        requests.ReadEvents.handler(read_events),
        requests.ReadEnvironment.handler(lambda _: tuple(hosts.environments.launcher)),
        requests.SuperviseHosts.handler(lambda _: hosts.wake()),
        requests.CountPlaces.handler(hosts.count_places),
        requests.RaiseLevel.handler(raise_level),
    )
