"""An embedded island's status, events and samples, in the coordinator's format.

A thread performs the coordinator's periodic work. It waits a second after the island starts before
its first round, so it does not delay the program's first result.
"""

import os
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple, Protocol

from paxos_ray.citizen.citizen import Citizen
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.interfaces import Hosts
from paxos_ray.embedding.citizen_thread import CitizenThread
from paxos_ray.embedding.group_starts import GroupStarts
from paxos_ray.embedding.maintenance import CallMeter, Maintenance
from paxos_ray.embedding.opening import NODE
from paxos_ray.local.server import settle
from paxos_ray.machines.actors.schema.answers import Summary, hosts_in
from paxos_ray.machines.operations import REGISTRY, encode_raise
from paxos_ray.system import real_time
from paxos_ray.system.logs import log
from paxos_ray.wire import messages
from paxos_ray.wire.errors import PaxosError
from paxos_ray.wire.events import IslandEvent, Rows, event_now, from_rows, start_alarm_name, to_rows
from paxos_ray.wire.reports import IslandReport, Node, Progress
from paxos_ray.wire.requests import ReadEvents, ReadSamples, ReportActivity
from paxos_ray.wire.version import __version__

TICK_S = 1.0
"""The interval between rounds of periodic work, and the length of a sample."""

_EVENTS_IN_STATUS = 8
_PING_TIMEOUT_S = 1.0
_STOP_TIMEOUT_S = 0.2
_MAX_VALUES_AT_STOP = 10_000  # sweeping more would delay program exit


class LazyHosts(Hosts, Protocol):
    """The part of `EmbeddedHosts` that reports need."""

    starts: GroupStarts

    @property
    def are_resting(self) -> bool:
        """Whether no host is running a turn or a step."""


class _Ping(NamedTuple):
    sent_at: float
    activity: Future[Any]


class Reporter:
    """Reports on an embedded citizen. Until `begin` is called, it only serves requests."""

    def __init__(self, thread: CitizenThread, citizen: Citizen) -> None:
        self.meter = CallMeter()
        self._thread = thread
        self._citizen = citizen
        self._hosts: LazyHosts | None = None
        self._pings: dict[str, _Ping] = {}  # the latest ping per host
        self._start_event: IslandEvent | None = None
        self._groups_at_start: dict[str, Summary] | None = None
        self._leftovers_sweep: Callable[[], None] | None = None
        self._surveyed_token: object = None
        self._made: Maintenance | None = None
        self._lock = threading.RLock()  # guards `_maintenance`
        self._has_ended = threading.Event()

    def begin(self, hosts: LazyHosts, was_orderly: bool) -> None:
        """Record the island's start and begin the periodic work.

        `was_orderly` is whether the previous process stopped on request.
        """
        self._hosts = hosts
        self._groups_at_start = self._groups()
        state, values = self._citizen.state, self._citizen.large_values
        # An archive may still be missing some of the values.
        if values.store.count and state.settings.archive is None:
            with state.lock:
                self._leftovers_sweep = partial(values.delete_leftovers, values.note_references())
        persistence = self._citizen.persistence
        was_synced = persistence is not None and persistence.was_synced
        self._start_event = _start_event(state.identity.returns, was_orderly, was_synced)
        threading.Thread(target=self._run, name="paxos_ray maintenance", daemon=True).start()

    def end(self) -> None:
        """Record the shutdown and stop the periodic work. Call before closing the citizen."""
        if self._has_ended.is_set() or self._start_event is None:
            return
        self._has_ended.set()
        if not self._lock.acquire(timeout=_STOP_TIMEOUT_S):
            return
        try:
            if self._thread.error is None:  # otherwise another process may now own the files
                if self._citizen.state.lock.wait_until_free(_STOP_TIMEOUT_S):
                    self._maintenance.check_groups(self._groups())
                    if self._citizen.large_values.store.count <= _MAX_VALUES_AT_STOP:
                        self._delete_leftovers()
                self._maintenance.events.record("shutdown", "info", "The island was stopped.")
        except (OSError, PaxosError) as error:  # must not prevent shutdown
            log.warning("an embedded island's final checks failed: %s", error)
        finally:
            self._lock.release()

    def record(self, event: IslandEvent) -> None:
        """Add an event to the island's history."""
        with self._lock:
            self._maintenance.events.merge([event])

    def progress(self, news: int = -1, limit_s: float = 0.0) -> Progress:
        """See `Coordinator.progress`. The shape of this island never changes."""
        if news == 0:
            self._has_ended.wait(limit_s)
        state = self._citizen.state
        return Progress(
            republic=state.identity.republic,
            settings=state.settings,
            target=state.target,
            shaped=True,
            government=self._thread.government,
            living=(state.identity.id,),
            underway=(),
            news=0,
        )

    def read_events(self, request: ReadEvents) -> Rows:
        """Serve a `ReadEvents` request as a coordinator would."""
        lock = self._citizen.state.lock
        can_read = lock.wait_until_free(_PING_TIMEOUT_S)  # false if a method is stuck
        with self._lock:
            if can_read:
                self._maintenance.check_groups(self._groups())
            self._maintenance.events.merge(from_rows(request.new))
            return to_rows(self._maintenance.events.known.events)

    def read_samples(self, request: ReadSamples) -> tuple[tuple[Any, ...], ...]:
        """Serve a `ReadSamples` request as a coordinator would."""
        with self._lock:
            return tuple(map(tuple, self._maintenance.samples(request.since)))

    def survey(self, digest: bool, limit_s: float) -> IslandReport:
        """See `Coordinator.survey`."""
        progress = self.progress()
        government = progress.government
        report = IslandReport(
            pid=os.getpid(),
            node=NODE,
            progress=progress,
            leader_history=() if government is None else ((government.number, government.leader),),
            calls=self._thread.open_calls,
            weight=0,
            refused=0,
            citizen_reports=(self._citizen.status.report_status(digest),),
            nodes=(Node(NODE, NODE, "", os.cpu_count() or 1),),
            writes_held=self._why_writes_wait(),
            stalled_s=self.meter.stalled_s,
            is_embedded=True,
            release=__version__,
            is_visited=self._citizen.is_passive,
        )
        report = self._with_hosts(report, min(limit_s, _PING_TIMEOUT_S))
        with self._lock:
            maintenance = self._maintenance
            maintenance.check_groups(report.groups)
            underway = (*self._describe_dormant(report), *maintenance.describe())
            return replace(
                report,
                progress=replace(progress, underway=underway),
                events=to_rows(maintenance.events.known.events[-_EVENTS_IN_STATUS:]),
                lost_values=len(maintenance.lost_values),
            )

    @property
    def _maintenance(self) -> Maintenance:
        """The lazily created `Maintenance`. The caller must hold the lock."""
        if self._made is None:
            self._made = Maintenance(self._citizen, self.meter)
        if self._groups_at_start is not None and self._start_event is not None:
            self._made.begin(self._start_event, self._groups_at_start)
            self._groups_at_start = None
        return self._made

    def _delete_leftovers(self) -> None:
        """Delete large values left over from earlier processes.

        A script may exit before any value has been unused long enough for a regular sweep.
        """
        sweep, self._leftovers_sweep = self._leftovers_sweep, None
        if sweep is not None:
            sweep()

    def _groups(self) -> dict[str, Summary]:
        state = self._citizen.state
        with state.lock:
            groups: dict[str, Summary] = state.applied_log.replica.query(REGISTRY, "actors")
        return groups

    def _describe_dormant(self, report: IslandReport) -> list[str]:
        hosts = self._hosts
        return [
            f"group {name!r} has no hosts yet: they start when the program uses it"
            for name, group in report.groups.items()
            if not group.get("held") and (hosts is None or hosts.starts.is_dormant(name))
            if start_alarm_name(name) not in report.program_alarms
        ]

    def _why_writes_wait(self) -> str:
        persistence = self._citizen.persistence
        if persistence is None or not persistence.disk.full:
            return ""
        return (
            "writes are blocked until there is more space in "
            f"{self._citizen.state.settings.storage}"
        )

    def _with_hosts(self, report: IslandReport, limit_s: float) -> IslandReport:
        """Add host alarms to the report, plus the activity of hosts that respond in time."""
        from paxos_ray.durable.activity import STALL_S

        if self._hosts is None:
            return report
        ids = [host.id for group in report.groups.values() for host in hosts_in(group) if host.node]
        pings = self._pings = {id: self._ping(self._hosts, id) for id in ids}
        wait([ping.activity for ping in pings.values()], limit_s)
        now = real_time.monotonic()
        activity = {}
        silent = {}
        for id, ping in pings.items():
            if not ping.activity.done():
                if now - ping.sent_at >= STALL_S:
                    silent[id] = now - ping.sent_at
            elif ping.activity.exception() is None:
                activity[id] = ping.activity.result()
        alarms = self._hosts.starts.alarms(report.groups)
        return replace(report, host_activity=activity, silent_hosts=silent, program_alarms=alarms)

    def _ping(self, hosts: LazyHosts, id: str) -> _Ping:
        ping = self._pings.get(id)
        if ping is None or ping.activity.done():
            ping = _Ping(real_time.monotonic(), Future())
            done = partial(settle, ping.activity)
            shared_loop().call_soon_threadsafe(ReportActivity().send, partial(hosts.ask, id), done)
        return ping

    def _run(self) -> None:
        while not self._has_ended.wait(TICK_S) and self._thread.error is None:
            try:
                self._tick()
            except Exception:
                if not self._has_ended.is_set() and self._thread.error is None:
                    island = self._citizen.state.settings.island
                    log.exception("island %s: periodic checks failed", island)

    def _tick(self) -> None:
        with self._lock:
            maintenance = self._maintenance
            maintenance.check_disk(self._why_writes_wait())
            maintenance.end_second()
        token = self._citizen.state.applied_log.replica.change_token
        if self._hosts is None or not self._hosts.are_resting or self._thread.open_calls:
            token = object()
        if not maintenance.is_survey_due(is_idle=token == self._surveyed_token):
            return
        self._surveyed_token = token
        report = self.survey(False, _PING_TIMEOUT_S)
        (citizen,) = report.citizen_reports
        if (level := citizen.offered_level or 0) > (citizen.level or 0) and not report.is_visited:
            # The last code that needed another Python version is gone.
            self._thread.submit(messages.WRITE, encode_raise(level, (citizen.id,)), lambda *_: None)
        is_stuck = citizen.stuck_s is not None  # the lock would never be free
        lacking = None
        if not is_stuck:
            self._delete_leftovers()
            lacking = maintenance.sweep_values()
        with self._lock:
            if not self._has_ended.is_set():
                maintenance.on_report(report, lacking)


def _start_event(has_run_before: bool, was_orderly: bool, was_synced: bool) -> IslandEvent:
    process = f"in process {os.getpid()}, running paxos_ray {__version__}"
    if not has_run_before:
        return event_now("launched", "info", f"The island was embedded {process}.", id="launched")
    text = f"The island restarted from its files {process}."
    if not was_synced:
        text += " They were not synced, so a power failure may have lost the last writes."
    if not was_orderly:
        text += " Its previous process did not shut it down cleanly."
    return event_now("resumed", "info" if was_orderly else "warning", text, nothing_lost=was_synced)
