"""Records events from the coordinator's periodic survey.

The events cover alarms, health changes, restarted citizens, lost nodes and failed runs, as well as
the start of the coordinator itself.
"""

import asyncio
import time
from collections.abc import Callable
from functools import partial
from typing import override

import ray

from paxos_ray.coordinator.maintenance.health_events import HealthEvents
from paxos_ray.coordinator.relaying.event_log import EventLog
from paxos_ray.coordinator.relaying.event_recorder import EventRecorder
from paxos_ray.transport.worker_process import was_restarted
from paxos_ray.wire.events import IslandEvent, duration
from paxos_ray.wire.reports import IslandReport
from paxos_ray.wire.version import __version__

_LEAVING = "planned restart"
"""The subject of the event in which a coordinator announces its restart."""

_START_EVENT_KINDS = frozenset(
    {"launched", "resumed", "restored", "recovered", "data_loss", "coordinator"}
)

MIN_PAUSE_S = 4.0

MAX_AGE_S = 600.0
"""An older pause is ignored, since its event may have been dropped from the list."""

_MARGIN_S = 5.0  # a relay's own measurement starts and ends at slightly different times


class SurveyEvents(HealthEvents):
    """Extends `HealthEvents` with process and node events, for an island on Ray."""

    _events: EventLog

    def __init__(
        self,
        island: str,
        events: EventLog,
        hurry: Callable[[], None],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        super().__init__(island, events, hurry, clock)
        self.ready = asyncio.Event()
        """Set once earlier coordinators' events have been fetched."""
        self._pids: dict[str, int] = {}  # keyed by citizen ID
        self._addresses: dict[str, str] = {}  # for nodes that have run a citizen

    async def run(self) -> None:
        """Fetch past events, then trigger a survey after each new event."""
        try:
            await self._events.share()
            if was_restarted():
                self._record_restart()
            self.resume()
        finally:
            self.ready.set()
        seen = -1
        while True:
            before, seen = seen, await self._events.changed.wait(seen, 60.0)
            if seen != before:
                self._hurry()

    async def announce_restart(self, why: str, **fields: str) -> None:
        """Record that this restart is planned, so that the next coordinator knows."""
        text = f"The coordinator is restarting {why}. Its deputy is serving the clients."
        self._events.record("coordinator", "info", text, subject=_LEAVING, **fields)
        await self._events.share()

    @override
    def on_report(self, report: IslandReport) -> None:
        if self.ready.is_set():
            self._check_processes(report)
            self._check_nodes(report)
            record_unattended_pause(self._events, report)
            super().on_report(report)

    def _record_restart(self) -> None:
        recorded = self._events.known.events
        beginnings = [event for event in recorded if event.kind in _START_EVENT_KINDS]
        address = ray.util.get_node_ip_address()
        node = str(ray.get_runtime_context().get_node_id())
        record = partial(self._events.record, "coordinator", node_id=node, address=address)
        if beginnings and beginnings[-1].subject != _LEAVING:
            title = f"The coordinator stopped responding, and Ray started a new one on {address}."
            detail = "The coordinator only forwards messages and stores no data."
            record("warning", f"{title} {detail}", title=title, detail=detail)
        else:
            text = f"A new coordinator started on {address}, running paxos_ray {__version__}."
            text += "" if beginnings else " It has no record of earlier events."
            record("info", text, lacks_past=not beginnings)

    def _check_processes(self, report: IslandReport) -> None:
        government, record = report.progress.government, self._events.record
        for citizen in report.citizen_reports:
            id, node = citizen.id, citizen.node
            if self._pids.setdefault(id, citizen.pid) != citizen.pid:
                self._pids[id] = citizen.pid
                text = f"The process of replica {id} exited. A new one resumed from its file."
                record("restarted", "info", text, citizen=id, node_id=node, subject=id)
        if government is not None:
            self._pids = {id: pid for id, pid in self._pids.items() if id in government.citizens}

    def _check_nodes(self, report: IslandReport) -> None:
        government, recorded = report.progress.government, self._events.known.events
        self._addresses |= {citizen.node: citizen.address for citizen in report.citizen_reports}
        if government is not None:  # dead citizens may never have reported to this coordinator
            untold = {event.node_id for event in recorded if event.kind == "died"}
            untold -= {event.node_id for event in recorded if event.kind == "node_lost"}
            for place in (citizen.properties for citizen in government.citizens.values()):
                if "address" in place and place.get("node", "") in untold:
                    self._addresses[place["node"]] = place["address"]
        living = {node.id for node in report.nodes} | {c.node for c in report.citizen_reports}
        is_listed = report.nodes and not report.head_silent_s
        for node in [node for node in self._addresses if node not in living and is_listed]:
            text = f"Node {self._addresses.pop(node)} left the Ray cluster."
            self._events.record("node_lost", "warning", text, node_id=node, id=f"node_lost {node}")


def record_unattended_pause(events: EventRecorder, report: IslandReport) -> None:
    """Record the latest unattended pause, unless an event already covers it.

    No relay could measure such a pause, because none was running or reached the voters.

    Each citizen remembers its latest long period without a turn. A commit needs a majority of the
    voters, so nothing was committed while the periods of a majority overlapped.
    """
    government = report.progress.government
    if government is None:
        return
    voters = (each for each in report.citizen_reports if each.id in government.parliament)
    periods = [voter.unattended_s for voter in voters if voter.unattended_s is not None]
    for began_s in sorted((began_s for began_s, _ in periods), reverse=True):
        ends_s = sorted(ended_s for since_s, ended_s in periods if since_s >= began_s)
        if len(ends_s) >= government.quorum:
            ended_s = ends_s[government.quorum - 1]
            if began_s - ended_s >= MIN_PAUSE_S and ended_s < MAX_AGE_S:
                _record(events, time.time() - ended_s, began_s - ended_s)
                return


def _record(events: EventRecorder, ended_at: float, pause_s: float) -> None:
    middle = ended_at - pause_s / 2
    for event in events.known.events:
        if event.kind == "pause" and event.pause_s:
            if event.time - event.pause_s <= middle <= event.time:
                return
        elif event.kind == "quorum_lost" and event.severity == "error":
            if ended_at - pause_s - _MARGIN_S <= event.time <= middle:
                return
    title = f"Writes paused for {duration(pause_s)}."
    text = f"{title} Neither the coordinator nor a deputy reached a majority of the voters."
    events.publish(IslandEvent(ended_at, "pause", "warning", text, pause_s=pause_s, title=title))
