"""Checks whether the nodes' disks can hold the citizens of a stored island.

Ray does not track disks, so a task queries each node. A node that does not respond is assumed to
have space, since the check exists only to avoid copies that would fail.

A disk that is found full or unwritable is *alarmed*. Its citizens may be unable to report, so tasks
probe it until it recovers.
"""

import asyncio
import math
from collections.abc import Callable, Iterable
from concurrent.futures import wait
from contextlib import suppress
from typing import NamedTuple

from ray.exceptions import RayError

from paxos_ray.coordinator.membership.nodes import living_nodes
from paxos_ray.coordinator.membership.placement import Needs
from paxos_ray.coordinator.membership.stored_files import run_on_node
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.machines.values.reprs import byte_size
from paxos_ray.retry import spawn
from paxos_ray.storage.disk_space import TRIAL_BYTES, DiskState, probe_disk, usable_bytes_for
from paxos_ray.wire.errors import ClusterTooSmall
from paxos_ray.wire.events import IslandEvent, counted, disk_alarm_name
from paxos_ray.wire.fields import from_fields
from paxos_ray.wire.reports import CitizenReport, IslandReport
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

PROBE_INTERVAL_S = 3.0
"""The minimum time between periodic probes of an alarmed disk."""

PROBE_WAIT_S = 5.0
"""How long a launch waits for a probe."""

_MAX_LISTED = 5  # the most nodes listed in an error


def needed_bytes(report: IslandReport) -> int:
    """Return the disk space that a new citizen needs, or 0 if it is too small to check."""
    needed = _copy_bytes(report)
    return needed if needed >= MIN_CHECKED_BYTES else 0


def _copy_bytes(report: IslandReport) -> int:
    needed = max((each.storage_bytes or 0 for each in report.citizen_reports), default=0)
    if report.size.state_bytes is not None:
        needed = min(needed, int(FILES_OVER_STATE * report.size.state_bytes))
    return needed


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


async def read_disk(node: str, directory: str, with_margin: bool) -> DiskState:
    """Probe a directory's disk on a node, without a timeout. Ray errors propagate."""
    task = await asyncio.to_thread(run_on_node, node, probe_disk, directory, with_margin)
    return from_fields(DiskState, await task)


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
    """Tracks the nodes whose disks are full, unwritable or too small for a new citizen."""

    def __init__(self, directory: str | None, clock: Callable[[], float]) -> None:
        self.alarmed: dict[str, DiskState] = {}
        """The last state of each disk that was unusable and has not recovered, by node ID."""
        self.on_recovered: Callable[[str, set[str]], None] = lambda node, citizens: None
        """Called with a node whose disk has recovered, and the citizens that failed there."""
        self._directory = directory
        self._clock = clock
        self._needed_bytes = 0
        self._file_bytes = 0  # the size of the largest citizen's files
        self._occupied: set[str] = set()  # the nodes of the citizens in the last report
        self._full: set[str] = set()  # the citizens whose last turn reported a full disk
        self._shortages: dict[str, _Shortage] = {}
        self._failed: dict[str, set[str]] = {}  # node -> the citizens that failed there
        self._probes: dict[str, asyncio.Task[DiskState | None]] = {}  # the latest, by node
        self._probed_at = -math.inf

    def on_report(self, report: IslandReport, events: Iterable[IslandEvent] = ()) -> None:
        """Record the state size, and probe the alarmed disks again.

        `events` reveal the alarms that an earlier coordinator left active.
        """
        if self._directory is None:
            return
        citizens = report.citizen_reports
        if citizens:
            self._needed_bytes = _copy_bytes(report)
            self._file_bytes = max(each.storage_bytes or 0 for each in citizens)
        self._occupied = {each.node for each in citizens}
        for node in {*self.alarmed, *self._probes} - {node.id for node in report.nodes}:
            for by_node in (self.alarmed, self._failed, self._probes):
                by_node.pop(node, None)
        if self._clock() - self._probed_at >= PROBE_INTERVAL_S:
            self._probed_at = self._clock()
            latest = {event.subject: event.kind for event in events}
            for id, address in ((node.id, node.address) for node in report.nodes):
                was_alarmed = latest.get(disk_alarm_name(address)) == "alarm"
                if id in self.alarmed or (was_alarmed and id not in self._occupied):
                    self._probe(id, was_alarmed=True)

    def note_unusable(self, citizens: Iterable[CitizenReport]) -> None:
        """Raise the alarm for the unusable disks in these reports. Only a probe clears it."""
        for each in citizens:
            if each.disk_bytes is not None and each.free_disk_bytes is not None:
                state = DiskState(each.disk_bytes, each.free_disk_bytes, each.disk_problem)
                if state.is_unusable:
                    self.alarmed[each.node] = state

    def note_full(self, members: Iterable[Member]) -> None:
        """Raise the alarm for the citizens whose turns have started to report a full disk.

        That may be the last news from a node, because a probe can crash if Ray's logs are on the
        full disk too.
        """
        full = {member.id: member.node for member in members if member.disk_full and member.node}
        for id in full.keys() - self._full:
            self.alarmed.setdefault(full[id], DiskState(0, 0, "it is full"))
            self._probe(full[id])
        self._full = set(full)

    def on_failure(self, node: str, citizen: str) -> None:
        """Find out whether its node's disk is the reason why a citizen failed."""
        if node:
            self._failed.setdefault(node, set()).add(citizen)
            self._probe(node)

    def too_small(self) -> list[str]:
        """Return the IDs of the nodes that are unusable or recently had too little space."""
        unusable = [node for node, state in self.alarmed.items() if state.is_unusable]
        return [*{*unusable, *self._recent_shortages()}]

    def is_exhausted(self, node: str) -> bool:
        """Return whether a citizen's next write on this node is likely to fail."""
        state = self.alarmed.get(node)
        return state is not None and (state.free_bytes < TRIAL_BYTES or bool(state.problem))

    async def has_room(self, node: str, joining: int, is_optional: bool = False) -> bool:
        """Return whether a new citizen fits on a node, on top of those already joining there.

        A small state is checked only if a disk is in doubt or the citizen `is_optional`. While a
        disk is alarmed, an optional citizen needs space for the current files, or it might soon
        have to move again.
        """
        if self._directory is None:
            return True
        room = None
        if is_optional or self.alarmed or node in self._failed:
            done, _ = await asyncio.wait([self._probe(node)], timeout=PROBE_WAIT_S)
            state = done.pop().result() if done else None
            room = None if state is None else state.usable_bytes
        if node in self.alarmed and self.alarmed[node].is_unusable:
            return False
        if room is None and self._needed_bytes >= MIN_CHECKED_BYTES:
            room = (await asyncio.to_thread(room_on, [node], self._directory)).get(node)
        needed = self._file_bytes if is_optional and self.alarmed else self._needed_bytes
        if room is None or room >= (joining + 1) * needed:
            return True
        self._shortages = self._recent_shortages()
        self._shortages[node] = _Shortage(max(0, room - joining * needed), self._clock())
        return False

    def describe(self) -> str:
        """Explain why no citizen can be launched."""
        if any(state.problem for state in self.alarmed.values()):
            return (
                f"every disk is too full for a new replica or cannot be written in "
                f"{self._directory}. Fix a disk or add a node"
            )
        most = max((each.room_bytes for each in self._recent_shortages().values()), default=0)
        return (
            f"no disk has enough space for a new replica: it needs {byte_size(self._needed_bytes)} "
            f"in {self._directory}, but no node has more than {byte_size(most)}. Expand a disk or "
            "add a node"
        )

    def problems(self) -> dict[str, str]:
        """Describe each alarmed disk, by node ID. The text follows the disk's name in an alarm."""
        problems = {}
        for node, state in self.alarmed.items():
            problem = f"cannot be written in {self._directory}: {state.problem}. Fix that"
            if not state.problem:
                wanted = state.reserve_bytes + self._margin_bytes(node, state)
                problem = (
                    f"is {'full' if state.is_unusable else 'nearly full'}: only "
                    f"{byte_size(state.free_bytes)} of {byte_size(state.total_bytes)} is free in "
                    f"{self._directory}. Expand the disk or delete other files until "
                    f"{byte_size(wanted)} is free"
                )
            problems[node] = f"{problem}, but keep the island's files"
        return problems

    # -- internals ----------------------------------------------------------------------------

    def _recent_shortages(self) -> dict[str, _Shortage]:
        since = self._clock() - RECHECK_INTERVAL_S
        return {node: each for node, each in self._shortages.items() if each.time > since}

    def _margin_bytes(self, node: str, state: DiskState) -> int:
        """Return the usable space at which an alarmed disk has recovered.

        Deleting a departed citizen's files must not be enough, or a citizen would move back.
        """
        return state.reserve_bytes + (0 if node in self._occupied else self._file_bytes)

    def _probe(self, node: str, was_alarmed: bool = False) -> asyncio.Task[DiskState | None]:
        """Start a probe unless one is pending, so that a hung disk ties up only one process.

        A disk that `was_alarmed` needs the margin, even if another relay raised that alarm.
        """
        if node not in self._probes or self._probes[node].done():
            self._probes[node] = spawn(self._run_probe(node, was_alarmed))
        return self._probes[node]

    async def _run_probe(self, node: str, was_alarmed: bool) -> DiskState | None:
        assert self._directory is not None
        try:
            state = await read_disk(node, self._directory, was_alarmed or node in self.alarmed)
        except RayError, OSError, RuntimeError:  # the last known state still applies
            return None
        needs_margin = was_alarmed or node in self.alarmed
        is_tight = needs_margin and state.usable_bytes < self._margin_bytes(node, state)
        if state.is_unusable or is_tight:
            self.alarmed[node] = state
            return state
        failed = self._failed.pop(node, set())
        if self.alarmed.pop(node, None) is not None:
            self._shortages.pop(node, None)
            self.on_recovered(node, failed)
        return state
