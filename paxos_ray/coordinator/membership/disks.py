"""Checks whether nodes have enough disk space for more citizens of a stored island.

Ray does not track disks, so a task queries each node. A node that does not respond is assumed to
have space, since the check exists only to avoid copies that would fail.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from concurrent.futures import wait
from contextlib import suppress
from typing import NamedTuple

from ray.exceptions import RayError

from paxos_ray.coordinator.membership.nodes import living_nodes
from paxos_ray.coordinator.membership.placement import Needs
from paxos_ray.coordinator.membership.stored_files import run_on_node
from paxos_ray.machines.values.reprs import byte_size
from paxos_ray.storage.disk_space import usable_bytes_for
from paxos_ray.wire.errors import ClusterTooSmall
from paxos_ray.wire.events import counted
from paxos_ray.wire.reports import IslandReport
from paxos_ray.wire.settings import Settings

MIN_CHECKED_BYTES = 64 << 20
"""The smallest state worth a check. Copying a smaller one is about as fast as querying a node."""

FILES_OVER_STATE = 1.5
"""The expected maximum size of new files, as a multiple of the state size.

Existing files can be far larger if data has been deleted.
"""

ANSWER_TIMEOUT_S = 20.0
"""How long to wait for a node. The task may need to start a new process on a busy node."""

RECHECK_INTERVAL_S = 30.0

_MAX_LISTED = 5  # the most nodes listed in an error


def needed_bytes(report: IslandReport) -> int:
    """Return the disk space that a new citizen needs, or 0 if it is too small to check."""
    needed = max((each.storage_bytes or 0 for each in report.citizen_reports), default=0)
    if report.size.state_bytes is not None:
        needed = min(needed, int(FILES_OVER_STATE * report.size.state_bytes))
    return needed if needed >= MIN_CHECKED_BYTES else 0


def room_on(nodes: Iterable[str], directory: str) -> dict[str, int]:
    """Return how many bytes can be written to `directory` on each node that responds."""
    tasks = {node: run_on_node(node, usable_bytes_for, directory).future() for node in nodes}
    done, _ = wait(tasks.values(), ANSWER_TIMEOUT_S)
    room = {}
    for node, task in tasks.items():
        with suppress(RayError):  # the node is lost
            if task in done:
                room[node] = max(0, task.result())
    return room


def check_disks(report: IslandReport, citizens: int) -> None:
    """Raise `ClusterTooSmall` if there is not enough disk space to grow to this size."""
    settings, government = report.progress.settings, report.progress.government
    if government is not None:
        check_room(settings, needed_bytes(report), citizens - len(government.citizens))


def check_room(settings: Settings, needed: int, new: int) -> None:
    """Raise `ClusterTooSmall` unless `new` more citizens of `needed` bytes each will fit."""
    if settings.storage is None or needed < MIN_CHECKED_BYTES or new <= 0:
        return
    nodes = {node.id: node for node in Needs.of_citizen(settings).eligible(living_nodes())}
    room = room_on(nodes, settings.storage) if nodes else {}
    if room and len(room) == len(nodes) and sum(free // needed for free in room.values()) < new:
        most = sorted(room, key=room.__getitem__, reverse=True)[:_MAX_LISTED]
        listed = ", ".join(f"{byte_size(room[id])} on {nodes[id].address}" for id in most)
        raise ClusterTooSmall(
            f"not enough disk space for {counted(new, 'new citizen')}: each needs "
            f"{byte_size(needed)} in {settings.storage}, but there is only {listed}. Enlarge the "
            "disks or add nodes"
        )


class _Shortage(NamedTuple):
    """The insufficient space found on a node, and when it was measured."""

    room_bytes: int
    time: float


class Disks:
    """Tracks the nodes that recently had too little disk space for a new citizen."""

    def __init__(self, directory: str | None, clock: Callable[[], float]) -> None:
        self._directory = directory
        self._clock = clock
        self._needed_bytes = 0
        self._shortages: dict[str, _Shortage] = {}

    def on_report(self, report: IslandReport) -> None:
        """Update the space that a new citizen needs from the state size."""
        if report.citizen_reports:
            self._needed_bytes = needed_bytes(report)

    def too_small(self) -> list[str]:
        """Return the IDs of the nodes that recently had too little space."""
        since = self._clock() - RECHECK_INTERVAL_S
        return [node for node, shortage in self._shortages.items() if shortage.time > since]

    async def has_room(self, node: str, joining: int) -> bool:
        """Return whether a new citizen fits on a node, on top of those already joining there."""
        if self._directory is None or not self._needed_bytes:
            return True
        room = (await asyncio.to_thread(room_on, [node], self._directory)).get(node)
        if room is None or room >= (joining + 1) * self._needed_bytes:
            return True
        self._shortages = {id: self._shortages[id] for id in self.too_small()}
        left = max(0, room - joining * self._needed_bytes)
        self._shortages[node] = _Shortage(left, self._clock())
        return False

    def describe(self) -> str:
        """Explain why no citizen can be launched."""
        most = max(shortage.room_bytes for shortage in self._shortages.values())
        return (
            f"no disk has enough space for a new replica: it needs {byte_size(self._needed_bytes)} "
            f"in {self._directory}, but no node has more than {byte_size(most)}. Expand a disk or "
            "add a node"
        )
