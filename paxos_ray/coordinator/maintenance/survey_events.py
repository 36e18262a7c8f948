"""Records the events that the coordinator's regular survey shows: alarms, changes of health,
restarted citizens, lost nodes and failed runs. Also records the start of the coordinator."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from functools import partial

import ray

from paxos_ray.coordinator.health import Health, degrading_alarms_in, health_of
from paxos_ray.coordinator.maintenance.failure_events import RUNS_FAILED, FailureEvents
from paxos_ray.coordinator.relaying.event_log import EventLog
from paxos_ray.transport.worker_process import was_restarted
from paxos_ray.wire.events import IslandEvent, Severity, sentence
from paxos_ray.wire.reports import IslandReport
from paxos_ray.wire.version import __version__

ALARM_AFTER_S = 5.0
"""A shorter alarm is no event: slots have no host for a moment whenever hosts change."""

ALARM_OVER_AFTER_S = 10.0
"""An alarm that returns within this time has not ended."""

UNHEALTHY_AFTER_S = 10.0
"""A shorter time without health is no event: its cause has one."""

PLANNED_CHANGE_S = 60.0
"""The value that replaces `UNHEALTHY_AFTER_S` for an island that is being launched or scaled, and
has had no failure."""

CALM_S = 2.0
"""A survey may have begun this long ago, so it does not show the effects of later failures."""

_LEAVING = "planned restart"
"""The subject of the event with which a coordinator announces its restart."""

_SEVERITIES: dict[str, Severity] = {"healthy": "info", "degraded": "warning", "down": "error"}
_CHANGES = frozenset({"launched", "resumed", "scaling", "renewal", "joined", "left"})
"""These events, and all warnings and errors, are followed by `healthy` when all is well."""

_BEGINNINGS = frozenset(
    {"launched", "resumed", "restored", "recovered", "data_loss", "coordinator"}
)


class SurveyEvents:
    """Records in `events` what the reports on `island` show. `hurry` asks for the next report."""

    def __init__(
        self,
        island: str,
        events: EventLog,
        hurry: Callable[[], None],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.ready = asyncio.Event()
        """Set when the events of earlier coordinators have been fetched."""
        self._island = island
        self._events = events
        self._hurry = hurry
        self._clock = clock
        self._alarms: dict[str, float] = {}  # those that were recorded: when each was last seen
        self._new_alarms: dict[str, float] = {}  # the others: when each was first seen
        self._health: tuple[Health, float] = "healthy", clock()  # and since when
        self._pids: dict[str, int] = {}  # of the citizens
        self._addresses: dict[str, str] = {}  # of the nodes that have had a citizen
        self._failures = FailureEvents(island, events)

    async def run(self) -> None:
        """Fetch the events, and then have the citizens surveyed after each event."""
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
        """Record that this process is restarted as planned, so that its successor knows."""
        text = f"The coordinator is being restarted {why}. Its deputy serves the clients."
        self._events.record("coordinator", "info", text, subject=_LEAVING, **fields)
        await self._events.share()

    def resume(self) -> None:
        """Take over the alarms that have not ended according to the events."""
        kinds = {event.subject: event.kind for event in self._events.known.events}
        self._alarms = {name: self._clock() for name, kind in kinds.items() if kind == "alarm"}

    def on_report(self, report: IslandReport) -> None:
        """Record the changes since the previous report."""
        if self.ready.is_set():
            self._check_processes(report)
            self._check_nodes(report)
            self._check_alarms(report)
            self._check_health(report)
            if report.citizen_reports:  # else the groups are not known
                self._failures.on_summaries(report.groups, self._clock())

    def _record_restart(self) -> None:
        recorded = self._events.known.events
        beginnings = [event for event in recorded if event.kind in _BEGINNINGS]
        address = ray.util.get_node_ip_address()
        node = str(ray.get_runtime_context().get_node_id())
        record = partial(self._events.record, "coordinator", node_id=node, address=address)
        if beginnings and beginnings[-1].subject != _LEAVING:
            title = f"The coordinator stopped answering, and Ray has started another on {address}."
            detail = "It only passes messages on, and holds no data."
            record("warning", f"{title} {detail}", title=title, detail=detail)
        else:
            text = f"A new coordinator runs on {address}, with paxos_ray {__version__}."
            text += "" if beginnings else " It knows of no earlier events."
            record("info", text, lacks_past=not beginnings)

    def _check_processes(self, report: IslandReport) -> None:
        government, record = report.progress.government, self._events.record
        for citizen in report.citizen_reports:
            id, node = citizen.id, citizen.node
            if self._pids.setdefault(id, citizen.pid) != citizen.pid:
                self._pids[id] = citizen.pid
                text = f"The process of {id} had ended. A new one has resumed from its file."
                record("restarted", "info", text, citizen=id, node_id=node, subject=id)
        if government is not None:
            self._pids = {id: pid for id, pid in self._pids.items() if id in government.citizens}

    def _check_nodes(self, report: IslandReport) -> None:
        government, recorded = report.progress.government, self._events.known.events
        self._addresses |= {citizen.node: citizen.address for citizen in report.citizen_reports}
        if government is not None:  # the dead may never have reported to this coordinator
            untold = {event.node_id for event in recorded if event.kind == "died"}
            untold -= {event.node_id for event in recorded if event.kind == "node_lost"}
            for place in (citizen.properties for citizen in government.citizens.values()):
                if "address" in place and place.get("node", "") in untold:
                    self._addresses[place["node"]] = place["address"]
        living = {node.id for node in report.nodes} | {c.node for c in report.citizen_reports}
        for node in [node for node in self._addresses if node not in living and report.nodes]:
            text = f"The node {self._addresses.pop(node)} has left the Ray cluster."
            self._events.record("node_lost", "warning", text, node_id=node, id=f"node_lost {node}")

    def _check_alarms(self, report: IslandReport) -> None:
        now, alarms = self._clock(), degrading_alarms_in(self._island, report)
        self._new_alarms = {
            name: self._new_alarms.get(name, now) for name in alarms if name not in self._alarms
        }
        for name, line in alarms.items():
            if name in self._alarms:
                self._alarms[name] = now
            elif now - self._new_alarms[name] >= ALARM_AFTER_S:
                self._alarms[name] = now
                fields = {
                    "subject": name,
                    "title": f"Alarm about {name}.",
                    "detail": sentence(line),
                }
                self._events.record("alarm", "warning", sentence(f"Alarm: {line}"), **fields)
            else:
                self._hurry()
        for name, seen_at in list(self._alarms.items()):
            if not report.citizen_reports:  # so nothing is known
                self._alarms[name] = now
            elif now - seen_at >= ALARM_OVER_AFTER_S:
                del self._alarms[name]
                text = f"The alarm about {name} has ended."
                self._events.record("alarm_ended", "info", text, subject=name)

    def _check_health(self, report: IslandReport) -> None:
        now, (health, reason) = self._clock(), health_of(self._island, report)
        if health != self._health[0]:
            self._health = health, now
        wall_time = time.time()  # another node's clock may be ahead
        recorded, later = _last_health(
            [e for e in self._events.known.events if e.time <= wall_time and e.kind != RUNS_FAILED]
        )
        causes = [event for event in later if event.severity != "info" or event.kind in _CHANGES]
        if health == "healthy":
            if (recorded == health and not causes) or self._alarms:
                return
            is_due = report.progress.shaped and all(
                e.severity == "info" or wall_time - e.time > CALM_S for e in causes
            )
        elif recorded == health or (health == "degraded" and report.starting_groups):
            return
        else:
            is_planned = {event.severity for event in causes} == {"info"}
            is_due = now - self._health[1] >= (
                PLANNED_CHANGE_S if is_planned else UNHEALTHY_AFTER_S
            )
        if is_due:
            self._events.record(health, _SEVERITIES[health], f"The island is {health}. {reason}")
        elif health == "healthy" or now - self._health[1] < UNHEALTHY_AFTER_S:
            self._hurry()


def _last_health(recorded: list[IslandEvent]) -> tuple[str | None, list[IslandEvent]]:
    """The health that was recorded last, and the events after that."""
    for index in reversed(range(len(recorded))):
        if recorded[index].kind in _SEVERITIES:
            return recorded[index].kind, recorded[index + 1 :]
    return None, recorded
