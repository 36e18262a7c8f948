"""Builds a relay's part of an island's status, for the coordinator or an acting deputy."""

import asyncio
import os
from collections.abc import Awaitable, Iterable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

import ray
from ray.exceptions import RayError

from paxos_ray.client.event_loop import in_thread
from paxos_ray.coordinator.membership.distance import PlacedDeputy
from paxos_ray.coordinator.membership.membership import Membership
from paxos_ray.coordinator.membership.nodes import Nodes
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.quorum import dead_citizens
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.transport.worker_process import was_restarted
from paxos_ray.wire.errors import PaxosError
from paxos_ray.wire.events import IslandEvent, to_rows
from paxos_ray.wire.reports import CitizenReport, IslandReport, Node, Progress
from paxos_ray.wire.requests import ReportDeputy, ReportStatus
from paxos_ray.wire.settings import DEPUTY, SECOND_DEPUTY
from paxos_ray.wire.version import __version__

if TYPE_CHECKING:  # an idle deputy imports this module, but not the code for hosts
    from paxos_ray.coordinator.maintenance.hosts import HostSupervisor

EVENTS_IN_STATUS = 8

_DEPUTY_GRACE_S = 0.2  # how long a survey waits for the deputy once the citizens have responded


def progress_of(router: Router, membership: Membership, news: int) -> Progress:
    """Return the island's progress as of change number `news`."""
    return Progress(
        republic=router.republic,
        settings=router.settings,
        target=membership.target,
        shaped=membership.is_settled,
        government=router.government,
        living=tuple(member.id for member in router.members.values() if member.able),
        underway=tuple(membership.describe()),
        news=news,
        founder_error=membership.joining.founder_error,
        copied_bytes=membership.joining.copied_bytes,
        to_renew=tuple(membership.left_to_renew()),
    )


async def survey(
    router: Router, membership: Membership, hosts: HostSupervisor, digest: bool, limit_s: float
) -> IslandReport:
    """Ask the citizens for their reports, and combine them. See `Coordinator.survey`."""
    started = [m for m in router.members.values() if m.able and m.introduction is not None]
    were_starting = hosts.starting_groups()  # a report may predate their first hosts
    reports = await asyncio.gather(*(report_of(router, m, digest, limit_s) for m in started))
    answered = tuple(report for report in reports if report is not None)
    government, unknown = router.government, router.discovery.unknown
    dead = () if government is None else dead_citizens(government, router.members, unknown)
    membership.disks.note_unusable(filter(None, reports))
    events = router.events.known.events
    return IslandReport(
        pid=os.getpid(),
        node=membership.nodes.here,
        progress=progress_of(router, membership, router.changed.count),
        leader_history=tuple(router.leader_history),
        calls=router.queue.calls,
        weight=router.queue.weight,
        refused=router.queue.refused,
        citizen_reports=answered,
        nodes=_living_nodes(membership.nodes, hosts, answered),
        events=to_rows(events[-EVENTS_IN_STATUS:]),
        writes_held=router.queue.pause_reason,
        stalled_s=router.queue.stalled_s,
        lost_environments=hosts.environments.lost.copy(),
        host_activity=hosts.activity.copy(),
        silent_hosts=hosts.silent_hosts(),
        starting_groups=tuple(dict.fromkeys((*were_starting, *hosts.starting_groups()))),
        unusable_files=router.failure_handler.unusable_files.copy(),
        blocked_steps=hosts.shortages.blocked.copy(),
        release=__version__,
        old_package=membership.joining.old_package,
        broken_links=router.links.addresses.copy(),
        recent_elections=router.narrator.recent_elections,
        head_silent_s=membership.nodes.head_silent_s,
        dead_citizens=dead,
        has_lost_all_citizens=government is None and await _has_lost_all(router, membership.nodes),
        disk_problems=membership.disks.problems(),
        is_growth_planned=_is_growth_planned(events),
    )


def _is_growth_planned(events: Iterable[IslandEvent]) -> bool:
    """Return whether the island got a new target, and lost no citizen, since it was last healthy.

    Events outlive the relay that received the request, so a failover does not change the answer.
    """
    is_requested = has_loss = False
    for event in events:
        if event.kind == "healthy":
            is_requested = has_loss = False
        elif event.kind in ("launched", "scaling"):
            is_requested = True
        elif event.kind == "left":  # a relay that missed a loss records it as a departure
            is_requested = False
        elif event.kind in ("died", "removed", "join_failed") and event.severity != "info":
            has_loss = True
    return is_requested and not has_loss


async def _has_lost_all(router: Router, nodes: Nodes) -> bool:
    """Return whether the citizens are all dead, rather than yet to be launched."""
    if nodes.head_silent_s or not all(each.is_declared_dead for each in router.members.values()):
        return False
    return await in_thread(was_restarted)


def _living_nodes(
    nodes: Nodes, hosts: HostSupervisor, citizens: Iterable[CitizenReport]
) -> tuple[Node, ...]:
    """Return Ray's nodes, or the ones with responding processes if the head was down all along."""
    if nodes.all or not nodes.head_silent_s:
        return tuple(node.brief() for node in nodes.all)
    addresses = {nodes.here: ray.util.get_node_ip_address(), **hosts.node_addresses()}
    addresses |= {citizen.node: citizen.address for citizen in citizens}
    return tuple(Node(id, address, zone="", cpus=0.0) for id, address in addresses.items())


async def report_of(
    router: Router, member: Member, digest: bool, limit_s: float
) -> CitizenReport | None:
    """Return a citizen's report, or None if it does not respond within `limit_s` seconds."""
    call = member.citizen.request(ReportStatus(with_digest=digest))
    report: CitizenReport | None = await router.citizens.attempt(member, call, limit_s)
    return report


async def with_deputies(
    surveying: Awaitable[IslandReport], deputies: Mapping[str, PlacedDeputy]
) -> IslandReport:
    """Wait for a survey, and add the node and release of each deputy that responds as quickly.

    A release is never cached, because a renewal restarts the deputies just before it checks.
    """
    asking = {name: asyncio.ensure_future(_ask_deputy(each)) for name, each in deputies.items()}
    try:
        report = await surveying
        if asking:
            await asyncio.wait(asking.values(), timeout=_DEPUTY_GRACE_S)
        answers = {name: call.result() for name, call in asking.items() if call.done()}
    finally:
        for call in asking.values():
            call.cancel()
    node, release = answers.get(DEPUTY) or (None, None)
    report = replace(report, deputy_node=node, deputy_release=release)
    node, release = answers.get(SECOND_DEPUTY) or (None, None)
    return replace(report, second_deputy_node=node, second_deputy_release=release)


async def _ask_deputy(deputy: PlacedDeputy) -> tuple[str, str | None] | None:
    try:
        return deputy.node, (await deputy.peer.request(ReportDeputy())).release
    except RayError, PaxosError:
        return None
