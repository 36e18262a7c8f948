"""Derives an island's alarms and health from its coordinator's report.

The status, metrics and events all use these definitions.
"""

import os
import re
import shlex
from collections.abc import Iterable, Iterator, Sequence
from typing import Literal

from paxos_ray.coordinator.outages import (
    advice_to_drain,
    election_alarms,
    head_alarms,
    link_alarms,
    why_no_majority,
    with_caution,
)
from paxos_ray.core.government import Government
from paxos_ray.durable.status import (
    alarms_of,
    describe_lost_environment,
    stalls_of,
    status_of,
)
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.values.reprs import byte_size
from paxos_ray.wire.events import (
    LOST_COORDINATOR,
    Alarm,
    AlarmKind,
    counted,
    disk_alarm_name,
    sentence,
    start_alarm_name,
)
from paxos_ray.wire.fields import from_fields
from paxos_ray.wire.labels import MARKET, selects
from paxos_ray.wire.reports import CitizenReport, IslandReport, SlowCitizen

Health = Literal["healthy", "degraded", "down"]

MAX_ARCHIVE_LAG_S = 10.0
"""The archive lag above which an alarm is raised."""

MAX_SCRUB_S = 600.0
"""How long a scrub can be pending before an alarm is raised."""

MAX_STALL_S = 8.0
"""An island is down if writes wait this long without any commit. Elections take less time."""

QUOTA_ALARM = 0.8
"""The fraction of the quota at which the state size raises an alarm."""

DISK_ALARM = 0.2
"""The fraction of free disk space below which an alarm is raised.

There is no alarm if the free space is still ample for the island: at least the size of its files
plus `DISK_MARGIN` of the disk.
"""

DISK_MARGIN = 0.05

_HARMLESS: frozenset[AlarmKind] = frozenset(
    {"run_failed", "file_unusable", "coordinator_distant", "replica_distant"}
)
_MAX_NAMED = 3  # the most citizens named in one reason


def health_of(island: str, report: IslandReport) -> tuple[Health, str]:
    """Return the island's health and a sentence that explains it."""
    health, reason = _own_health(island, report)
    if report.is_visited:
        stop = "No program is running the island, so its runs and timers are waiting."
        # A command reports immediately, even before it has become the leader.
        if health == "down" and report.progress.government is not None:
            return "down", f"{stop} {reason}"
        why = _alarm_or_loss(island, report)
        return "degraded", f"{stop} {why}" if why else stop
    if not report.head_silent_s:
        return health, reason
    head = "The Ray head is down or unreachable, so no process can be started or replaced."
    return ("down", f"{head} {reason}") if health == "down" else ("degraded", head)


def _own_health(island: str, report: IslandReport) -> tuple[Health, str]:
    government = report.progress.government
    if report.has_lost_all_citizens:
        return "down", why_no_majority(island, report)
    if government is None:
        return "down", "No leader is known, so writes are blocked."
    reports = {citizen.id: citizen for citizen in report.citizen_reports}
    if why := _why_down(island, report, government, reports):
        return "down", why
    if why := _why_degraded(island, report, government, reports):
        return "degraded", why
    if report.is_embedded:
        return "healthy", f"It is embedded in process {report.pid}, with a single copy of its data."
    if len(government.citizens) == 1:
        return "healthy", "Its only replica is responding, but there is no other to fail over to."
    count = len(government.acclimated)
    return "healthy", f"All {count} replicas are responding, and {government.leader} is the leader."


def _why_down(
    island: str, report: IslandReport, government: Government, reports: dict[str, CitizenReport]
) -> str | None:
    voters, leader = government.parliament, reports.get(government.leader)
    missing = sum(id not in reports for id in voters)
    if 2 * missing >= len(voters) and (len(voters) > 1 or voters[0] in report.dead_citizens):
        return why_no_majority(island, report)
    if leader is None:
        return f"The leader {government.leader} is not responding, so writes are blocked."
    if leader.stuck_s is not None:
        method = f"{leader.stuck_method} of {leader.stuck_object!r}"
        return f"Method {method} has not returned, so writes are blocked."
    if report.writes_held:
        return f"The disks are full: {report.writes_held}."
    if report.stalled_s >= MAX_STALL_S:
        return f"Writes are blocked: none has been committed for {report.stalled_s:,.0f} s."
    return None


def _why_degraded(
    island: str, report: IslandReport, government: Government, reports: dict[str, CitizenReport]
) -> str | None:
    ready = government.acclimated
    # A replica behind a broken link is healthy, and an alarm names the link.
    if silent := [id for id in ready if id not in reports and id not in report.broken_links]:
        if len(silent) == 1 and silent[0] in report.dead_citizens:
            return f"Replica {silent[0]} is dead, but the others are serving."
        if len(silent) == 1:
            return f"Replica {silent[0]} is not responding, but the others are serving."
        names = ", ".join(silent[:_MAX_NAMED]) + (", …" if len(silent) > _MAX_NAMED else "")
        return f"{len(silent)} replicas are not responding ({names}), but the others are serving."
    too_small = why_too_small(report)
    if why := _alarm_or_loss(island, report) or (None if report.is_growth_planned else too_small):
        return why
    if report.is_embedded:  # its hosts start on demand or raise an alarm
        return None
    for name, summary in report.groups.items():
        if (group := status_of(name, summary)).running_hosts < group.wanted_hosts:
            wanted_hosts = counted(group.wanted_hosts, "host")
            return f"Group {name!r} is running on {group.running_hosts} of {wanted_hosts}."
    return too_small  # planned growth hides no other reason


def _alarm_or_loss(island: str, report: IslandReport) -> str | None:
    if alarms := degrading_alarms_in(island, report):
        more = f" There are {len(alarms)} alarms." if len(alarms) > 1 else ""
        return sentence(alarms[0].text.partition(". ")[0]) + more
    if report.lost_values:
        return f"It has lost {counted(report.lost_values, 'large value')}."
    return None


def why_too_small(report: IslandReport) -> str | None:
    """Say how many replicas are ready, if they are fewer than the target."""
    government = report.progress.government
    wanted = report.progress.target.citizens
    ready = len(government.acclimated) if government else 0
    if ready >= wanted:
        return None
    opening = "It is growing as planned:" if report.is_growth_planned else "Only"
    return f"{opening} {ready} of {wanted} replicas are ready."


def degrading_alarms_in(island: str, report: IslandReport) -> list[Alarm]:
    """Return the alarms from `alarms_in` that count against the island's health.

    Alarms about failed runs are excluded. A failed run blocks nothing, and a busy service always
    has some, so they would mask changes in the island's own health. Also excluded are a distant
    citizen or coordinator, which may be intentional, and an unusable file, whose citizen is
    replaced.
    """
    return [alarm for alarm in alarms_in(island, report) if alarm.kind not in _HARMLESS]


def alarms_in(island: str, report: IslandReport) -> list[Alarm]:
    """Return the current alarms, one for each name."""
    government, limits = report.progress.government, report.progress.settings.limits
    order = () if government is None else (*government.parliament, *government.constituents)
    reports = {citizen.id: citizen for citizen in report.citizen_reports}
    citizens = [reports[id] for id in order if id in reports]
    may_lack_hosts = report.groups if report.is_embedded else report.starting_groups
    alarms = (
        *head_alarms(report),
        *link_alarms(report),
        *election_alarms(report),
        *_foreign_file_alarms(report),
        *_stuck_alarms(citizens),
        *_install_alarms(report),
        *_slow_alarms(report),
        *_divergence_alarms(report),
        *_quota_alarms(island, report),
        *_disk_alarms(citizens, report.is_embedded),
        *_unusable_disk_alarms(report),  # these replace the ones above for the same disks
        *_file_alarms(report),
        # An embedded citizen's memory usage is the whole program's.
        *(() if report.is_embedded else _node_memory_alarms(citizens)),
        *_memory_alarms(citizens, report),
        *_archive_alarms(citizens),
        *_scrub_alarms(citizens),
        *_hold_alarms(island, report),
        *_release_alarms(island, report),
        *_python_alarms(report),
        *_program_alarms(report),
        *_spot_alarms(report),
        *_group_stall_alarms(report),
        *_blocked_step_alarms(report),
        *(
            each
            for name, store in report.stores.items()
            for each in alarms_of(island, name, store, limits.alarm, name in may_lack_hosts)
        ),
        *_environment_alarms(report),
    )
    distinct = {alarm.name: with_caution(alarm, report) for alarm in alarms}.values()
    return [alarm._replace(text=with_address(alarm.text, report)) for alarm in distinct]


def with_address(line: str, report: IslandReport) -> str:
    """Add `--address` to the commands in a line if they need it to find an embedded island."""
    if not (report.is_embedded and (directory := report.progress.settings.storage)):
        return line
    folder = os.path.dirname(directory)

    def complete(command: re.Match[str]) -> str:
        options, separator, rest = command[1].partition(" -- ")
        return f"`{options} --address {shlex.quote(folder)}{separator}{rest}`"

    return re.sub("`(paxos-ray [^`]+)`", complete, line)


def _program_alarms(report: IslandReport) -> Iterator[Alarm]:
    """Yield the alarms that an embedded island or an acting deputy has raised itself."""
    for name, line in report.program_alarms.items():
        kind: AlarmKind = "other"
        if name == LOST_COORDINATOR:
            kind = "coordinator_lost"
        elif name in map(start_alarm_name, report.groups):
            kind = "group_not_started"
        yield Alarm(kind, name, line)


def _environment_alarms(report: IslandReport) -> Iterator[Alarm]:
    """Yield an alarm for each group that has lost its deploying job's environment."""
    for name, lost in report.lost_environments.items():
        if lost:
            line = describe_lost_environment(name, lost)
            yield Alarm("environment_lost", f"the lost environment of the actors {name!r}", line)


def _foreign_file_alarms(report: IslandReport) -> Iterator[Alarm]:
    """Yield an alarm for each node with files from another island of the same name."""
    for node in report.nodes:
        if node.id in report.foreign_files:
            line = (
                f"the node at {node.address} has files from another island with the same name, "
                f"such as {report.foreign_files[node.id]}. This island may have been created "
                "without that data while the node was offline. Move the unwanted island's files "
                "out of the directory, or the next launch will fail. If this island is the "
                "unwanted one, shut it down first"
            )
            yield Alarm(
                "foreign_files", f"the files of another island on the node at {node.address}", line
            )


def _install_alarms(report: IslandReport) -> Iterator[Alarm]:
    """Yield an alarm for each returning citizen that fails to install the state.

    Unlike a newcomer, a returning citizen still counts as a replica.
    """
    government = report.progress.government
    acclimated = () if government is None else government.acclimated
    for citizen in report.citizen_reports:
        if citizen.install_failures and citizen.id in acclimated:
            line = (
                f"replica {citizen.id} is back but cannot install the state: "
                f"{citizen.install_error}. It will be replaced if this continues. Check the disk "
                f"and memory of the node at {citizen.address}"
            )
            yield Alarm("install_failed", f"the missing state of {citizen.id}", line)


def _stuck_alarms(citizens: Iterable[CitizenReport]) -> Iterator[Alarm]:
    """Yield an alarm for each citizen that is stuck in a method."""
    for citizen in citizens:
        if citizen.stuck_s is not None:
            line = (
                f"method {citizen.stuck_method} of {citizen.stuck_object!r} has not returned for "
                f"{citizen.stuck_s:,.0f} s on {citizen.id}, at log position {citizen.applied}, and "
                "is blocking other calls. See the citizen's log for its stack trace"
            )
            yield Alarm("method_stuck", f"a method that does not return on {citizen.id}", line)


def _slow_alarms(report: IslandReport) -> Iterator[Alarm]:
    """Yield alarms for a distant coordinator and for citizens much slower than the rest."""
    government = report.progress.government
    addresses = {node.id: node.address for node in report.nodes}
    if report.distance:
        line = (
            f"the coordinator on the node at {addresses.get(report.node, report.node)} is far from "
            f"the voters: {report.distance}. All writes pass through it. Check that node's "
            f"network. {advice_to_drain(report, report.node)}"
        )
        yield Alarm("coordinator_distant", "the distant coordinator", line)
    for fields in report.slow_citizens:
        slow = from_fields(SlowCitizen, fields)
        effect = "Writes do not wait for it unless another replica fails"
        if government is not None and slow.id in government.majority:
            effect = "Writes wait for it until a faster voter can take its place"
        line = (
            f"replica {slow.id} on the node at {addresses.get(slow.node, slow.node)} is slow: "
            f"{slow.why}. {effect}. Reduce the load on that node, or repair it. "
            f"{advice_to_drain(report, slow.node)}"
        )
        if slow.is_distant:
            yield Alarm("replica_distant", f"the distant replica {slow.id}", line)
        else:
            yield Alarm("replica_slow", f"the slow replica {slow.id}", line)


def _file_alarms(report: IslandReport) -> Iterator[Alarm]:
    """Yield an alarm for each citizen that recently exited because of its files."""
    for id, cause in report.unusable_files.items():
        line = f"replica {id} could not restart from {cause}. Check that node's disk"
        yield Alarm("file_unusable", f"an unusable file of {id}", line)


def _divergence_alarms(report: IslandReport) -> Iterator[Alarm]:
    """Yield an alarm for each object whose replicas have diverged."""
    latest = {divergence.object: divergence for divergence in report.divergences}
    if len(latest) > 1:
        latest.pop("", None)  # sessions store method results, so they diverge with any object
    has_only_groups = all(name in report.groups for name in latest)
    for name, (position, _, citizens, _) in latest.items():
        if has_only_groups:  # citizens do not run durable actor methods
            line = (
                f"the copy of {name!r} on {', '.join(citizens)} is damaged: it differed from the "
                f"other copies at {position}, so acknowledged calls may be lost. Check that node's "
                "disk and memory"
            )
            yield Alarm("replica_damaged", f"a damaged copy of {name!r}", line)
            continue
        method = f"a method of {name!r}" if name else "the answer or timer of a method"
        line = (
            f"{method} is not deterministic: replicas disagreed at {position}, so acknowledged "
            "data may be lost. Find it with paxos_ray.testing.twice, fix it, and upgrade the object"
        )
        yield Alarm("replicas_diverged", f"replicas that disagree on {method}", line)


def _archive_alarms(citizens: Iterable[CitizenReport]) -> Iterator[Alarm]:
    """Yield an alarm if the archive is lagging or cannot be written."""
    for citizen in citizens:
        problem, lag_s = citizen.archive_problem, citizen.archive_lag_s
        if lag_s is not None:
            if problem is not None:
                yield Alarm(
                    "archive_failed",
                    "writing the archive",
                    f"the archive cannot be written: {problem}",
                )
            if lag_s > MAX_ARCHIVE_LAG_S:
                line = f"the archive is {lag_s:,.0f} s behind and is missing the latest writes"
                yield Alarm("archive_behind", "the lag of the archive", line)
            return


def _scrub_alarms(citizens: Iterable[CitizenReport]) -> Iterator[Alarm]:
    """Yield an alarm for each citizen whose scrub is overdue."""
    for citizen in citizens:
        if citizen.scrub_pending_s is not None and citizen.scrub_pending_s > MAX_SCRUB_S:
            line = (
                f"the files of {citizen.id} may still contain erased data after "
                f"{citizen.scrub_pending_s:,.0f} s: "
                f"{citizen.scrub_problem or 'its scrub is still running'}"
            )
            yield Alarm("scrub_overdue", f"the overdue scrub of {citizen.id}", line)


def _group_stall_alarms(report: IslandReport) -> Iterator[Alarm]:
    """Yield alarms for durable actors whose pending work has stalled."""
    for name, summary in report.groups.items():
        group = status_of(name, summary, report.host_activity)
        yield from stalls_of(group, report.silent_hosts, is_head_down=bool(report.head_silent_s))


def _blocked_step_alarms(report: IslandReport) -> Iterator[Alarm]:
    """Yield an alarm for each group with a detached step blocked only by this island."""
    for name in sorted(report.blocked_steps.keys() & report.groups.keys()):
        line = (
            f"a detached step in group {name!r} is waiting for {report.blocked_steps[name]}, but "
            "the island's own citizens or hosts reserve part of that on every node that could run "
            "it. Request less, add a node, or lower their num_cpus or ray_options"
        )
        yield Alarm("step_blocked", f"a step of the actors {name!r} that the island blocks", line)


def _spot_alarms(report: IslandReport) -> Iterator[Alarm]:
    """Yield an alarm if most voters are on spot nodes, unless the user asked for that."""
    government, settings = report.progress.government, report.progress.settings
    market = tuple(each for each in settings.label_selector if each[0] == MARKET)
    if government is None or not selects(market, {MARKET: "on-demand"}):
        return
    spot = {node.id for node in report.nodes if node.is_spot}
    homes = [each.node for each in report.citizen_reports if each.id in government.parliament]
    on_spot, voters = sum(home in spot for home in homes), len(government.parliament)
    if 2 * on_spot > voters:
        line = (
            f"{on_spot} of {voters} voters are on spot nodes, which can all be preempted at the "
            "same time. That would block writes and could lose data. Add on-demand nodes, and the "
            "voters will move there"
        )
        yield Alarm("spot_majority", "the majority on spot nodes", line)


def _hold_alarms(island: str, report: IslandReport) -> Iterator[Alarm]:
    """Yield an alarm while the island is held."""
    if report.is_held:
        line = (
            "the island is held after a restore: hosts, timers and message delivery are stopped. "
            f"Run `paxos-ray release {shlex.quote(island)}` to start them"
        )
        yield Alarm("island_held", "the hold of the island", line)


def _release_alarms(island: str, report: IslandReport) -> Iterator[Alarm]:
    """Yield alarms for a node with too old a release, and for a mix that no renewal is ending."""
    if report.old_package:
        yield Alarm("release_too_old", "the old package on a node", report.old_package)
    nodes: dict[str, set[str]] = {}
    for citizen in report.citizen_reports:
        if citizen.release:
            nodes.setdefault(citizen.release, set()).add(citizen.address)
    if len(nodes) > 1 and report.progress.shaped:
        places = (f"{release} on {', '.join(sorted(nodes[release]))}" for release in sorted(nodes))
        line = (
            f"the replicas run different releases of paxos_ray: {'; '.join(places)}. Install the "
            f"same release on every node, and run `paxos-ray renew {shlex.quote(island)}`"
        )
        yield Alarm("mixed_releases", "the different releases", line)


def _python_alarms(report: IslandReport) -> Iterator[Alarm]:
    """Yield an alarm for each piece of stored code that needs another Python version."""
    latest = max(report.citizen_reports, key=lambda each: each.applied, default=None)
    if latest is not None:
        is_kept = latest.level is not None and latest.level < LEVEL
        kept = f". Until then, the island keeps feature level {latest.level}" if is_kept else ""
        for need in latest.python_needs:
            yield Alarm("python_needed", need.partition(":")[0], need + kept)


def _quota_alarms(island: str, report: IslandReport) -> Iterator[Alarm]:
    """Yield an alarm if the state is at or near its quota."""
    size = report.size
    if size.quota_bytes is None:
        return
    quota = f"its quota of {byte_size(size.quota_bytes)}"
    advice = f"Delete data, or raise the quota with `paxos-ray quota {shlex.quote(island)} SIZE`"
    if size.full:
        line = (
            f"the island is full: its state has reached {quota}, so calls that add data are "
            "rejected"
        )
        yield Alarm("island_full", "the full island", f"{line}. {advice}")
    elif size.state_bytes is not None and size.state_bytes >= QUOTA_ALARM * size.quota_bytes:
        line = (
            f"the island is nearly full: its state uses {byte_size(size.state_bytes)} of {quota}. "
            "Once it is full, calls that add data will be rejected"
        )
        yield Alarm("island_nearly_full", "the nearly full island", f"{line}. {advice}")


def _disk_alarms(citizens: Sequence[CitizenReport], is_embedded: bool) -> Iterator[Alarm]:
    """Yield an alarm for each node whose disk is nearly full."""
    for citizen in citizens:
        total, free = citizen.disk_bytes, citizen.free_disk_bytes
        if total is None or free is None:
            continue
        files = sum(each.storage_bytes or 0 for each in citizens if each.node == citizen.node)
        if free < min(DISK_ALARM * total, files + DISK_MARGIN * total):
            disk = "the disk" if is_embedded else disk_alarm_name(citizen.address)
            line = (
                f"{disk} is nearly full: only {byte_size(free)} of {byte_size(total)} is free, and "
                f"the island's files use {byte_size(files)}. Expand the disk or free some space. "
                "Deleting data lets the files reuse that space but does not shrink them"
            )
            yield Alarm("disk_low", disk, line)


def _unusable_disk_alarms(report: IslandReport) -> Iterator[Alarm]:
    """Yield an alarm for each disk that is full or unwritable, even if its citizens are gone."""
    for node in report.nodes:
        if node.id in report.disk_problems:
            disk = disk_alarm_name(node.address)
            yield Alarm("disk_low", disk, f"{disk} {report.disk_problems[node.id]}")


def _node_memory_alarms(citizens: Sequence[CitizenReport]) -> Iterator[Alarm]:
    """Yield an alarm for each node without enough memory for its citizens to double in size.

    A snapshot can take that much memory.
    """
    for node, citizen in {each.node: each for each in citizens}.items():
        used = sum(each.memory_bytes or 0 for each in citizens if each.node == node)
        if citizen.free_memory_bytes is not None and citizen.free_memory_bytes < used:
            advice = "Delete data or add memory, and limit the state with `paxos-ray quota`"
            if citizen.state_file_bytes is not None:
                advice = (
                    "Durable actors and runs are stored on disk, so deleting them will not help. "
                    "Add memory, delete data from other objects, or lower Limits.cache_bytes"
                )
            line = (
                f"the node at {citizen.address} is low on memory: its citizens use "
                f"{byte_size(used)}, and only {byte_size(citizen.free_memory_bytes)} is free. "
                f"{advice}"
            )
            yield Alarm("memory_low", f"the memory of the node at {citizen.address}", line)


def _memory_alarms(citizens: Sequence[CitizenReport], report: IslandReport) -> Iterator[Alarm]:
    """Yield an alarm for each memory limit that is nearly reached."""
    limits = report.progress.settings.limits
    usage = [("the calls of clients at the coordinator", report.weight, limits.coordinator_bytes)]
    for citizen in citizens:
        usage.append((f"the log of {citizen.id}", citizen.log_weight, limits.log_bytes))
        usage.append((f"the queue of {citizen.id}", citizen.queue_weight, limits.queue_bytes))
    for subject, weight, limit in usage:
        if weight >= limits.alarm * limit:
            line = f"memory use is high for {subject}: {weight:,} bytes, with a limit of {limit:,}"
            yield Alarm("buffer_filling", f"the memory for {subject}", line)
