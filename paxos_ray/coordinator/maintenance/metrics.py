"""Exports an island's metrics through Ray, so Prometheus scrapes them along with Ray's own.

The metrics come from the coordinator's periodic survey (see `polling`). When the coordinator
restarts, the counters that it keeps itself reset to 0. Counters kept by citizens, hosts or the
state continue.
"""

import os
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import asdict
from math import ceil, inf
from typing import NamedTuple, get_args

from ray.util.metrics import Gauge

from paxos_ray.coordinator.health import Health, alarms_in, health_of
from paxos_ray.coordinator.maintenance.samples import QueueMeter
from paxos_ray.coordinator.relaying.leader_queue import LeaderQueue
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.durable.activity import MethodStats
from paxos_ray.durable.status import fill_of, stalls_of, status_of, turns_in
from paxos_ray.machines.actors.schema.answers import group_summary
from paxos_ray.machines.actors.schema.run_rows import STATES
from paxos_ray.machines.standard.backlog import BacklogCounts
from paxos_ray.wire import messages
from paxos_ray.wire.events import AlarmKind
from paxos_ray.wire.reports import Divergence, IslandReport

VARIABLE = "PAXOS_RAY_METRICS"
"""Setting this environment variable to 0 on the nodes disables metrics."""

MIN_EXPORT_INTERVAL_S = 4.5
"""The minimum time between exports.

Keeps the quantile window at five seconds even when citizens are surveyed every second.
"""

PREFIX = "paxos_ray_"

OBJECTS = "(objects)"
"""The `group` tag value for messages sent to objects."""


class Metric(NamedTuple):
    """A metric's tag names, other than `island`, and its description."""

    tags: tuple[str, ...]
    meaning: str


METRICS = {
    "health": Metric((), "0 if the island is healthy, 1 if it is degraded, 2 if it is down"),
    "alarms": Metric(("kind",), "the number of active alarms of each kind"),
    "shaped": Metric((), "1 if the island has its target size, and all its voters answer"),
    "citizens": Metric((), "citizens that answer"),
    "voters": Metric((), "citizens with a vote"),
    "voters_missing": Metric((), "voters that do not answer; writes wait if half are"),
    "leader_changes_total": Metric((), "changes of the leader"),
    "writes_total": Metric((), "log entries of clients that have an answer"),
    "write_seconds": Metric(
        ("quantile",), "time from the arrival of a write at the coordinator to its answer"
    ),
    "reads_total": Metric(("by",), "groups of reads answered by the leader, reads by any citizen"),
    "calls_waiting": Metric((), "unanswered batches of calls at the coordinator"),
    "calls_refused_total": Metric(
        (), "batches that the coordinator refused because too many had no answer"
    ),
    "sessions": Metric((), "open sessions of clients"),
    "queue_bytes": Metric((), "proposals that wait at the leader"),
    "log_bytes": Metric(("citizen",), "memory that the log takes"),
    "lag_entries": Metric(("citizen",), "committed entries that are not applied yet"),
    "storage_bytes": Metric(("citizen",), "size of the citizen's files, without large values"),
    "state_file_bytes": Metric(("citizen",), "the part of that which its state file takes"),
    "disk_bytes": Metric(("citizen",), "size of the disk that has these files"),
    "free_disk_bytes": Metric(("citizen",), "room that is left on that disk"),
    "storage_lag_entries": Metric(("citizen",), "entries that are not in the file yet"),
    "storage_writes_total": Metric(("citizen",), "transactions written to the file"),
    "sync_seconds": Metric(("citizen",), "mean time of the latest of these, with their syncs"),
    "citizens_slow": Metric((), "citizens that are much slower than the others"),
    "state_bytes": Metric((), "estimated size of the state"),
    "object_bytes": Metric(("object",), "size of each of the 100 largest objects and groups"),
    "quota_bytes": Metric((), "the quota; 0 if there is none"),
    "full": Metric((), "1 while the state has reached its quota, so that growth is refused"),
    "memory_bytes": Metric(("citizen",), "memory of the citizen's process"),
    "free_memory_bytes": Metric(
        ("citizen",), "memory that is left on its node or in its container"
    ),
    "method_stuck_seconds": Metric(
        (), "for how long a replicated class's method has not returned; 0 below 5 s"
    ),
    "divergences_total": Metric((), "differences between replicas that comparisons have found"),
    "archive_lag_seconds": Metric((), "how far the archive is behind"),
    "actors": Metric(("group",), "durable actors that exist"),
    "actor_hosts": Metric(("group",), "hosts that have started"),
    "actor_hosts_missing": Metric(("group",), "hosts that are wanted, but have not started"),
    "actor_slots_without_host": Metric(
        ("group",), "parts of the keys, of 128, whose calls wait for a host"
    ),
    "actor_migrations_failed": Metric(
        ("group",), "migrations that have failed, and are not corrected"
    ),
    "actor_timers": Metric(("group",), "timers and delayed messages"),
    "actor_stalled": Metric(
        ("group",),
        "1 if a host's waiting work has not moved for 30 s, a step takes unusually long, or a "
        "host is silent",
    ),
    "actor_turns_running": Metric(("group",), "methods that run now"),
    "actor_longest_turn_seconds": Metric(
        ("group",), "age of the oldest running turn that the hosts list"
    ),
    "actor_turns_total": Metric(("group", "method"), "turns that have ended"),
    "actor_turn_errors_total": Metric(("group", "method"), "turns that have failed"),
    "actor_turn_seconds_total": Metric(("group", "method"), "time of the turns that have ended"),
    "runs": Metric(("group", "state"), "runs of workflows that the island keeps"),
    "run_failures_total": Metric(("group",), "failures of runs, even if retried or deleted since"),
    "steps_running": Metric(("group",), "steps of workflows that are under way"),
    "limit_running": Metric(("group", "limit"), "attempts or runs that count towards a limit"),
    "limit_at_once": Metric(("group", "limit"), "the most of these that the limit allows"),
    "limit_last_minute": Metric(
        ("group", "limit"), "attempts or runs that count towards a limit's rate"
    ),
    "limit_per_minute": Metric(("group", "limit"), "the most of these that the limit allows"),
    "limit_in_period": Metric(("group", "limit"), "likewise, for a rate with another period"),
    "limit_rate": Metric(("group", "limit"), "the most of these that the limit allows"),
    "limit_is_stopped": Metric(("group", "limit"), "1 while its admission is stopped"),
    "limit_waiting": Metric(("group", "limit"), "steps or runs that wait for a limit"),
    "messages_waiting": Metric(("group",), "messages that are delayed, or wait for an attempt"),
    "messages_dead": Metric(("group",), "messages whose last attempt has failed"),
    "messages_fill_ratio": Metric(("group",), "share of their limit that the messages take"),
}
"""All metrics by name, without `PREFIX`."""

Reading = tuple[str, tuple[str, ...], float]
"""A metric's name, tag values and value."""


_METHOD_METRICS = "actor_turns_total", "actor_turn_errors_total", "actor_turn_seconds_total"
"""The metric for each field of `MethodStats`."""


class Exporter:
    """Exports one island's readings.

    Counters are also exported as gauges. A Ray counter appears only after its first increment, so
    Prometheus would not see that increment as an increase.
    """

    def __init__(self, island: str) -> None:
        self._island = island
        self._metrics: dict[str, Gauge] = {}
        self._last: set[tuple[str, tuple[str, ...]]] = set()

    def export(self, readings: Iterable[Reading]) -> None:
        """Export the readings, zeroing any that disappeared, such as a former citizen's."""
        present = {(name, tags): value for name, tags, value in readings}
        for name, tags in sorted(self._last - set(present)):
            self._set(name, tags, 0.0)
        for (name, tags), value in present.items():
            self._set(name, tags, value)
        self._last = set(present)

    def _set(self, name: str, tags: tuple[str, ...], value: float) -> None:
        metric = METRICS[name]
        if name not in self._metrics:
            labels = ("island", *metric.tags)
            self._metrics[name] = Gauge(PREFIX + name, metric.meaning, labels)
        # Ray accepts only ASCII, but users can give their objects any name.
        escaped = (
            tag.encode("ascii", "backslashreplace").decode() for tag in (self._island, *tags)
        )
        tag_values = dict(zip(("island", *metric.tags), escaped, strict=True))
        self._metrics[name].set(value, tag_values)


def metrics_listener(router: Router, meter: QueueMeter) -> Callable[[IslandReport], None]:
    """Return a `Poller` listener that exports the metrics, unless they are disabled."""
    exporter, totals = Exporter(router.island), Totals()
    due = inf if os.environ.get(VARIABLE) == "0" else time.monotonic() + MIN_EXPORT_INTERVAL_S

    def export(report: IslandReport) -> None:
        nonlocal due
        if (now := time.monotonic()) >= due:
            due = now + MIN_EXPORT_INTERVAL_S
            exporter.export(readings(report, router.queue, meter, totals))

    return export


class Totals:
    """Counters that the coordinator must accumulate because citizens and hosts come and go."""

    def __init__(self) -> None:
        self.leader_changes = 0
        self.reads = 0
        """The number of reads that citizens served without the leader."""
        self.divergences = 0
        self._divergences: tuple[Divergence, ...] = ()  # in the last report
        self._leader: tuple[int, str] | None = None  # the latest government, and its leader
        self._reads: dict[str, int] = {}
        self.methods: dict[str, dict[tuple[str, str], float]] = {}
        """For each group, the totals by metric and method."""
        self._hosts: dict[str, dict[str, MethodStats]] = {}  # per-host stats already counted
        self.failures: dict[str, int] = {}
        """Each group's last known failure count.

        A gap would be exported as 0, and the count's reappearance would then look like an increase.
        """

    def add(self, report: IslandReport) -> None:
        """Add the changes since the last report."""
        for government in report.leader_history:
            if self._leader is None or government[0] > self._leader[0]:
                self.leader_changes += self._leader is not None and government[1] != self._leader[1]
                self._leader = government
        self.divergences += len(set(report.divergences) - set(self._divergences))
        self._divergences = report.divergences
        for citizen in report.citizen_reports:
            count = citizen.reads or 0
            self.reads += max(0, count - self._reads.get(citizen.id, 0))
            self._reads[citizen.id] = count

    def add_turns(self, report: IslandReport) -> None:
        """Add the durable actor turns that finished since the last report."""
        if not report.citizen_reports:  # the groups are unknown
            return
        self.methods = {name: self.methods.get(name, defaultdict(float)) for name in report.groups}
        self.failures = {name: each.get("failures", 0) for name, each in report.groups.items()}
        earlier, self._hosts = self._hosts, {}
        for name, summary in report.groups.items():
            for host in status_of(name, summary, report.host_activity).hosts:
                self._hosts[host.id] = host.activity.methods if host.activity else {}
                for method, stats in self._hosts[host.id].items():
                    before = earlier.get(host.id, {}).get(method, MethodStats(0, 0, 0.0))
                    for metric, new, old in zip(_METHOD_METRICS, stats, before, strict=True):
                        self.methods[name][metric, method] += new - old


def readings(
    report: IslandReport, queue: LeaderQueue, meter: QueueMeter, totals: Totals
) -> Iterator[Reading]:
    """Yield the current value of each metric that applies to the island."""
    totals.add(report)
    government = report.progress.government
    reports = {citizen.id: citizen for citizen in report.citizen_reports}
    leader = None if government is None else reports.get(government.leader)
    yield "health", (), get_args(Health).index(health_of("", report)[0])
    alarms = Counter(alarm.kind for alarm in alarms_in("", report))
    for kind in get_args(AlarmKind):
        yield "alarms", (kind,), alarms[kind]
    yield "shaped", (), float(report.progress.shaped)
    yield "citizens", (), len(reports)
    yield "citizens_slow", (), len(report.slow_citizens)
    if government is not None:
        voters = government.parliament
        yield "voters", (), len(voters)
        yield "voters_missing", (), sum(id not in reports for id in voters)
    yield "leader_changes_total", (), totals.leader_changes
    yield "writes_total", (), queue.answered[messages.WRITE]
    yield "reads_total", ("leader",), queue.answered[messages.READ]
    yield "reads_total", ("citizen",), totals.reads
    times = sorted(meter.write_s)
    meter.write_s.clear()
    for quantile in (0.5, 0.99):
        if times:
            yield "write_seconds", (str(quantile),), times[ceil(quantile * len(times)) - 1]
    yield "calls_waiting", (), report.calls
    yield "calls_refused_total", (), report.refused
    yield "method_stuck_seconds", (), max((e.stuck_s or 0 for e in reports.values()), default=0)
    yield "divergences_total", (), totals.divergences
    if leader is not None:
        yield "sessions", (), leader.sessions or 0
        yield "queue_bytes", (), leader.queue_weight
    for id, citizen in reports.items():
        yield "log_bytes", (id,), citizen.log_weight
        if leader is not None:
            yield "lag_entries", (id,), citizen.applied.entries_to(leader.top)
        if citizen.storage_file is not None:
            yield "storage_bytes", (id,), citizen.storage_bytes or 0
            yield "state_file_bytes", (id,), citizen.state_file_bytes or 0
            yield "storage_lag_entries", (id,), citizen.storage_lag or 0
            yield "storage_writes_total", (id,), citizen.storage_writes or 0
            yield "sync_seconds", (id,), citizen.sync_s or 0
        if citizen.archive_lag_s is not None:
            yield "archive_lag_seconds", (), citizen.archive_lag_s
    for name, backlog in report.stores.items():
        yield from _store_readings(name, backlog)
    yield from turn_readings(report, totals)
    yield from _size_readings(report)


def _size_readings(report: IslandReport) -> Iterator[Reading]:
    """Yield the readings for state size and for the citizens' memory and disks."""
    size = report.size
    yield "quota_bytes", (), size.quota_bytes or 0
    yield "full", (), float(size.full)
    if size.state_bytes is not None:
        yield "state_bytes", (), size.state_bytes
    for name, size_bytes in size.object_bytes.items():
        yield "object_bytes", (name[:200].encode(errors="backslashreplace").decode(),), size_bytes
    for citizen in report.citizen_reports:
        if citizen.memory_bytes is not None and citizen.free_memory_bytes is not None:
            yield "memory_bytes", (citizen.id,), citizen.memory_bytes
            yield "free_memory_bytes", (citizen.id,), citizen.free_memory_bytes
        if citizen.disk_bytes is not None and citizen.free_disk_bytes is not None:
            yield "disk_bytes", (citizen.id,), citizen.disk_bytes
            yield "free_disk_bytes", (citizen.id,), citizen.free_disk_bytes


def turn_readings(report: IslandReport, totals: Totals) -> Iterator[Reading]:
    """Yield the readings reported by durable actor hosts."""
    totals.add_turns(report)
    for name, counters in totals.methods.items():
        for (metric, method), total in counters.items():
            yield metric, (name, method), total
    for name, failures in totals.failures.items():
        yield "run_failures_total", (name,), failures
    for name, summary in report.groups.items():
        group = status_of(name, summary, report.host_activity)
        hosts = [host.activity for host in group.hosts if host.activity]
        longest_s = max((turn.age_s for turn in turns_in(hosts)), default=0)
        yield "actor_stalled", (name,), float(any(stalls_of(group, report.silent_hosts)))
        yield "actor_turns_running", (name,), sum(host.running for host in hosts)
        yield "actor_longest_turn_seconds", (name,), longest_s
        yield "steps_running", (name,), sum(host.steps for host in hosts)


def _store_readings(name: str, backlog: BacklogCounts) -> Iterator[Reading]:
    """Yield the readings for group `name`, or for messages to objects if `name` is empty."""
    tags = (name or OBJECTS,)
    yield "messages_waiting", tags, backlog["waiting"]
    yield "messages_dead", tags, backlog["dead"]
    yield "messages_fill_ratio", tags, fill_of(backlog)
    if (summary := group_summary(name, backlog)) is not None:
        group = status_of(name, summary)
        yield "actors", tags, group.actors
        yield "actor_hosts", tags, group.running_hosts
        yield "actor_hosts_missing", tags, max(0, group.wanted_hosts - group.running_hosts)
        yield "actor_slots_without_host", tags, group.slots_without_host
        yield "actor_migrations_failed", tags, len(group.failed_migrations)
        yield "actor_timers", tags, group.timers
        for state in STATES:
            yield "runs", (name, state), group.runs.get(state, 0)
        for limit, use in group.limits.items():
            for figure, value in asdict(use).items():
                if value is not None and f"limit_{figure}" in METRICS:
                    yield f"limit_{figure}", (name, limit), float(value)
