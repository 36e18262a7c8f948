"""Tells the stores which processes of detached steps wait for resources. Only Ray knows that."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from paxos_ray.durable.step_processes import Ask, Unclaimed
from paxos_ray.durable.workflows.step_orders import describe_needs
from paxos_ray.hosting.step_actor import RayStepProcesses
from paxos_ray.machines.actors.step_rows import IN_USE, MISSING
from paxos_ray.transport.ray_internals import ActorRecord, Demand, waiting_demands

MISSING_AFTER_MS = 30_000
"""An attempt is this old before the lack of a node is an alarm. A node may be about to join."""

_PRECISION: Final = 1e-4  # of Ray's amounts


class ShortageWatch:
    """Ray reports what is waited for, but not by whom. So a process also counts as waiting while it
    starts, if others wait for the same resources."""

    def __init__(self, processes: RayStepProcesses, ask: Ask) -> None:
        self._processes = processes
        self._ask = ask
        self._requests: dict[str, ActorRecord] = {}  # by the names of their processes

    async def check(self, attempts: Sequence[Unclaimed], now_ms: int) -> None:
        """Write what has changed for these attempts."""
        known = self._requests
        self._requests = {}
        demands = await asyncio.to_thread(waiting_demands) if attempts else []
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
            if shortage != record.shortage:
                arguments = tuple(name), shortage, resources
                await self._ask((group, "actors.note_shortage", arguments), False)


def shortage_of(request: ActorRecord, demands: Sequence[Demand], age_ms: int) -> str:
    """The `AttemptRecord.shortage` of an attempt of this age."""
    alike = [demand for demand in demands if _is_alike(request, demand)]
    if not alike:
        return ""
    is_missing = age_ms >= MISSING_AFTER_MS and not any(each.is_feasible for each in alike)
    return MISSING if is_missing else IN_USE


def _is_alike(request: ActorRecord, demand: Demand) -> bool:
    names = request.resources.keys() | demand.resources.keys()
    return demand.labels == request.labels.keys() and all(
        abs(request.resources.get(name, 0) - demand.resources.get(name, 0)) < _PRECISION
        for name in names
    )
