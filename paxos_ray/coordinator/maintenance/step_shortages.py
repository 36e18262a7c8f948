"""Tells the stores which detached steps are waiting for resources, which only Ray knows."""

import asyncio
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from paxos_ray.coordinator.membership.nodes import Nodes
from paxos_ray.coordinator.membership.placement import Needs, covers
from paxos_ray.durable.runtime.step_processes import Unclaimed
from paxos_ray.durable.workflows.attempts.step_orders import describe_needs
from paxos_ray.hosting.step_actor import RayStepProcesses
from paxos_ray.machines.actors.calls import Ask, Store, change_of
from paxos_ray.machines.actors.schema.rows import plain_row
from paxos_ray.machines.actors.schema.step_rows import IN_USE, MISSING
from paxos_ray.transport.ray_calls import actors_of
from paxos_ray.transport.ray_internals import ActorRecord, Demand, actor_record, waiting_demands
from paxos_ray.wire.reports import Node
from paxos_ray.wire.settings import CITIZEN, COORDINATOR, DEPUTY, HOST

MISSING_AFTER_MS = 30_000
"""How old an attempt must be before a missing node raises an alarm. One may be about to join."""

RESERVATIONS_MS = 10_000
"""How often to ask Ray what the island's own processes reserve, while attempts are waiting."""

_PRECISION: Final = 1e-4  # the precision of Ray's resource amounts


class ShortageWatch:
    """Detects detached step attempts that are waiting for resources.

    Ray reports which resources are in demand, but not who wants them. A process that is just
    starting therefore also counts as waiting if others are waiting for the same resources.
    """

    def __init__(self, processes: RayStepProcesses, ask: Ask, nodes: Nodes) -> None:
        self.blocked: dict[str, str] = {}
        """Maps each group to the needs of a step blocked only by the island's own processes."""
        self._nodes = nodes
        self._reserved: dict[str, Counter[str]] = {}  # the island's own reservations, by node
        self._reserved_ms = 0  # when `_reserved` was read
        self._processes = processes
        self._ask = ask
        self._requests: dict[str, ActorRecord] = {}  # keyed by process name

    async def check(self, attempts: Sequence[Unclaimed], now_ms: int) -> None:
        """Write any changes in these attempts' shortages to their stores."""
        known = self._requests
        self._requests = {}
        demands = await asyncio.to_thread(waiting_demands) if attempts else []
        blocked = {}
        for group, name, record in attempts:
            request = known.get(name.process)
            if request is None and demands:
                request = await self._processes.named(name.process).request()
            shortage = ""
            resources = record.resources
            if request is not None:
                self._requests[name.process] = request
                shortage = shortage_of(request, demands, now_ms - record.since_ms)
                resources = describe_needs(request.resources, request.labels)
                is_old = now_ms - record.since_ms >= MISSING_AFTER_MS
                if shortage == IN_USE and is_old and await self._is_blocked(request, now_ms):
                    blocked[group] = resources
                    resources += ", for which the island's own processes leave no room"
            if shortage != record.shortage or (shortage and resources != record.resources):
                arguments = plain_row(name), shortage, resources
                await self._ask(change_of(group, Store.note_shortage, *arguments))
        self.blocked = blocked

    async def _is_blocked(self, request: ActorRecord, now_ms: int) -> bool:
        if now_ms - self._reserved_ms >= RESERVATIONS_MS:
            self._reserved = await _reservations(self._processes.island)
            self._reserved_ms = now_ms
        return is_blocked(request, self._nodes.all, self._reserved)


async def _reservations(island: str) -> dict[str, Counter[str]]:
    """Return the resources reserved by the island's long-lived processes, by node."""
    reserved: dict[str, Counter[str]] = {}
    for prefix in (CITIZEN, HOST, COORDINATOR, DEPUTY):
        for actor in (await asyncio.to_thread(actors_of, island, prefix)).values():
            record = await actor_record(actor)
            reserved.setdefault(record.node, Counter()).update(record.resources)
    return reserved


def is_blocked(
    request: ActorRecord, nodes: Sequence[Node], reserved: Mapping[str, Mapping[str, float]]
) -> bool:
    """Return whether a process fits on some node, but on none after subtracting `reserved`."""

    def has_room(node: Node) -> bool:
        taken = reserved.get(node.id, {})
        left = {name: amount - taken.get(name, 0.0) for name, amount in node.resources.items()}
        return covers(left, request.resources)

    fitting = Needs(0.0, tuple(request.labels.items()), request.resources).eligible(nodes)
    return bool(fitting) and not any(map(has_room, fitting))


def shortage_of(request: ActorRecord, demands: Sequence[Demand], age_ms: int) -> str:
    """Return the `AttemptRecord.shortage` for an attempt of this age."""
    alike = [demand for demand in demands if _matches_demand(request, demand)]
    if not alike:
        return ""
    is_missing = age_ms >= MISSING_AFTER_MS and not any(each.is_feasible for each in alike)
    return MISSING if is_missing else IN_USE


def _matches_demand(request: ActorRecord, demand: Demand) -> bool:
    names = request.resources.keys() | demand.resources.keys()
    return demand.labels == request.labels.keys() and all(
        abs(request.resources.get(name, 0) - demand.resources.get(name, 0)) < _PRECISION
        for name in names
    )
