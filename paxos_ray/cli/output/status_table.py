"""Prints an island's status as JSON or tables."""

import time
from collections.abc import Iterable, Iterator
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Any

from paxos_ray import redact_url
from paxos_ray.cli.commands.targets import key_json
from paxos_ray.cli.output.advice import quoted_command
from paxos_ray.cli.output.render import (
    STYLES,
    beginning,
    cell,
    fields_json,
    government_json,
    print_prose,
    print_table,
    show_event,
    table,
)
from paxos_ray.cli.ui.texts import limit_remarks, limit_texts, retention_texts, state_text
from paxos_ray.island.releases import differences, processes_of
from paxos_ray.machines.values.reprs import byte_size

if TYPE_CHECKING:
    from rich.table import Table

    from paxos_ray import (
        ActorsStatus,
        CitizenStatus,
        HostActivity,
        IslandStatus,
        NodeStatus,
        RunningTurn,
    )

COLUMNS = ("citizen", "seat", "process", "node", "applied")
"""The leading columns of every citizen table. See `cells_of`."""

SIZE_FIELDS = ("state_bytes", "object_bytes", "quota_bytes", "full")

_LARGEST_SHOWN = 5


def status_json(status: IslandStatus) -> dict[str, Any]:
    """Convert a status to JSON. Positions are strings like `7/0`; the leader comes first."""
    government, archive = status.government, status.archive
    return {
        "island": status.name,
        **fields_json(status, "health", "health_reason", "republic", "population"),
        "autoscale": status.autoscale and fields_json(status.autoscale),
        **fields_json(
            status, "reads_per_s", "shaped", "underway", "alarms", "alarm_kinds", "storage"
        ),
        "label_selector": status.label_selector,
        "archive": archive and {**fields_json(archive), "url": redact_url(archive.url)},
        "divergences": [
            {
                "promise": str(divergence.position),
                **fields_json(divergence, "object", "citizens", "decided"),
            }
            for divergence in status.divergences
        ],
        "limits": fields_json(status.limits),
        "leader": government and government.leader,
        "coordinator": fields_json(status.coordinator),
        "government": government and government_json(government),
        "nodes": [fields_json(node) for node in status.nodes],
        "citizens": [fields_json(citizen) for citizen in status.citizens],
        "actors": [actors_json(group) for group in _groups(status)],
        **fields_json(status, "waiting_messages", "dead_messages", "held", *SIZE_FIELDS),
        **fields_json(status, "level", "keeps_level"),
        "events": [fields_json(event) for event in status.events],
    }


def actors_json(group: ActorsStatus) -> dict[str, Any]:
    """Convert an actor group's status to a JSON object."""
    hosts = [
        {**fields_json(host), "activity": host.activity and activity_json(host.activity)}
        for host in group.hosts
    ]
    limits = {
        name: {**fields_json(limit), "each_tenant": limit.each_tenant and asdict(limit.each_tenant)}
        for name, limit in group.limits.items()
    }
    retention = {name: fields_json(each) for name, each in group.retention.items()}
    return {**fields_json(group), "hosts": hosts, "limits": limits, "retention": retention}


def activity_json(activity: HostActivity) -> dict[str, Any]:
    """Convert a host's activity to a JSON object."""
    methods = {name: stats._asdict() for name, stats in activity.methods.items()}
    return {
        **activity._asdict(),
        "turns": list(map(turn_json, activity.turns)),
        "methods": methods,
        "steps": activity.steps,
    }


def turn_json(turn: RunningTurn) -> dict[str, Any]:
    """Convert a running turn to a JSON object."""
    return {**turn._asdict(), **key_json(turn.key)}


def actors_table(groups: Iterable[ActorsStatus]) -> Table:
    """Build a table with one row per actor group."""
    rows = table(
        "group", "class", "hosts", "actors", "waiting", "dead", "timers", right=range(2, 7)
    )
    for group in groups:
        numbers = (f"{n:,}" for n in (group.actors, group.waiting, group.dead, group.timers))
        rows.add_row(*map(cell, (group.name, group.class_name, _hosts(group), *numbers)))
    return rows


def has_stopped(status: IslandStatus) -> bool:
    """Return whether the island is embedded and no program is running it."""
    return status._is_stopped  # noqa: SLF001 - a program never sees a stopped island


def _groups(status: IslandStatus) -> list[ActorsStatus]:
    """Return an island's groups. See `current_group`."""
    return [current_group(group, has_stopped(status)) for group in status.actors]


def current_group(group: ActorsStatus, is_stopped: bool) -> ActorsStatus:
    """Remove the hosts of a stopped island's last program, which the store still lists."""
    return replace(group, hosts=(), settled=False) if is_stopped else group


def runs_text(group: ActorsStatus, is_stopped: bool = False) -> str:
    """Format a group's run counts, such as `2 running, 1 failed`."""
    counts = group.runs.items()
    return ", ".join(f"{count:,} {state_text(state, is_stopped)}" for state, count in counts)


def group_notes(group: ActorsStatus, is_stopped: bool = False) -> list[str]:
    """Return lines describing a group's source, versions, limits and retention."""
    retention = (f"{subject} of {group.name}: {text}" for subject, text in retention_texts(group))
    source = [f"code of {group.name}: from source, version {group.version}"] if group.source else []
    return [*source, *version_notes(group), *limit_notes(group, is_stopped), *retention]


def version_notes(group: ActorsStatus) -> Iterator[str]:
    """Yield a line with run counts by version, if any runs use older code."""
    if group.versions.keys() - {group.version}:
        uses = (
            f"{version}{' (current)' if version == group.version else ''}: {use['open']:,} open"
            + (f", {use['failed']:,} failed" if use["failed"] else "")
            for version, use in group.versions.items()
        )
        yield f"runs of {group.name} by version: {'; '.join(uses)}"


def limit_notes(group: ActorsStatus, is_stopped: bool) -> Iterator[str]:
    """Yield a line for each of a group's limits."""
    for name, limit in group.limits.items():
        running, begun = limit_texts(limit)
        rate = f", {'begun' if limit.rate else 'in the last minute'} {begun}" if begun else ""
        state = state_text("running", is_stopped)
        use = f"limit {name} of {group.name}: {state} {running}{rate}, waiting {limit.waiting:,}"
        yield "; ".join([use, *limit_remarks(limit)])


def _hosts(group: ActorsStatus) -> str:
    """Format the host count, compared with the target if the group has not settled."""
    if group.settled:
        return str(group.wanted_hosts)
    outdated = sum(host.outdated for host in group.hosts)
    running = f"{group.running_hosts} of {group.wanted_hosts}"
    return running + (f" ({outdated} outdated)" if outdated else "")


def show_status(status: IslandStatus) -> None:
    """Print the health, citizen table, notes and recent events."""
    print_prose(f"{status.health}: {status.health_reason}", f"bold {STYLES[status.health]}")
    position = "none yet" if status.government is None else status.government.position
    title = f"{status.name}: {status.population} citizens (target), government {position}"
    print_table(title, _citizens(status), notes(status))
    for event in status.events:
        show_event(event)


def _citizens(status: IslandStatus) -> Table:
    digests = any(citizen.digest for citizen in status.citizens)
    columns = [*COLUMNS, "entries", "bytes"]
    columns += [] if status.storage is None else ["checkpoint", "file bytes", "disk lag"]
    rows = table(*columns, *(["digest"] if digests else []))
    for citizen in status.citizens:
        row = [
            *cells_of(citizen, status),
            f"{citizen.log_entries or 0:,}",
            f"{citizen.log_heft or 0:,}",
        ]
        if status.storage is not None:
            sizes = (citizen.storage_bytes or 0, citizen.storage_lag or 0)
            row += [str(citizen.checkpoint or ""), *(f"{size:,}" for size in sizes)]
        if digests:
            row.append(beginning(citizen.digest or "", 16))
        rows.add_row(*map(cell, row))
    return rows


def cells_of(citizen: CitizenStatus, status: IslandStatus) -> tuple[str, ...]:
    """Return a citizen's cells for `COLUMNS`."""
    nodes = [_address(node) for node in status.nodes if node.id == citizen.node_id]
    process = str(citizen.pid) if citizen.alive else "dead" if citizen.dead else "silent"
    if has_stopped(status):  # the citizen runs in a command, only to answer it
        process = "none"
    return citizen.id, citizen.seat, process, "".join(nodes), str(citizen.applied or "")


def _address(node: NodeStatus) -> str:
    """Format a node's address, with its zone if it has one."""
    return f"{node.address} ({node.zone})" if node.zone else node.address


def notes(status: IslandStatus) -> Iterator[str]:
    """Yield one-line notes: problems first, then ongoing changes, actors and settings."""
    yield from status.alarms
    yield from map(str, status.divergences)
    ready = 0 if status.government is None else len(status.government.acclimated)
    if not status.shaped and (ready < status.population or not status.underway):
        yield "the island has not reached its target yet"
    yield from status.underway
    for citizen in status.citizens:
        if citizen.conversion is not None:
            yield f"{citizen.id} is moving its tables to a state file: {citizen.conversion:.0%}"
    is_stopped = has_stopped(status)
    for group in _groups(status):
        yield (
            f"{group.name} ({group.class_name}): actors {group.actors:,}, hosts {_hosts(group)}, "
            f"messages waiting {group.waiting:,}, dead {group.dead:,}, timers {group.timers:,}"
        )
        if group.runs:
            steps = sum(host.activity.steps for host in group.hosts if host.activity)
            runs = runs_text(group, is_stopped)
            yield f"runs of {group.name}: {runs}; steps in progress {steps:,}"
        yield from group_notes(group, is_stopped)
    if status.waiting_messages or status.dead_messages:
        yield (
            f"messages to objects: waiting {status.waiting_messages:,}, "
            f"dead {status.dead_messages:,}"
        )
    if status.object_bytes or status.quota_bytes:
        yield state_size(status)
    if largest := list(status.object_bytes.items())[:_LARGEST_SHOWN]:
        sizes = (f"{beginning(name, 40)} {byte_size(size)}" for name, size in largest)
        yield f"largest: {', '.join(sizes)}"
    if status.autoscale is not None:
        yield f"autoscale: {status.autoscale}; now {status.reads_per_s or 0:,.0f} reads a second"
    if status.storage is not None:
        yield f"stored in {status.storage} on the nodes of its citizens"
        for node in status.nodes:
            yield from (f"{node.address}: {line}" for line in usage_of(status, node.id))
    if status.archive is not None:
        lag_s, upto = status.archive.lag_s, status.archive.position
        behind = "" if upto is None or lag_s is None else f" up to {upto}, {lag_s:.1f} s behind"
        if upto is None and lag_s is not None:
            behind = ", but not protected yet: the state has not been uploaded"
        yield f"archived in {redact_url(status.archive.url)}{behind}"
    if selector := status.label_selector:
        yield f"only on nodes with {', '.join(f'{name}={selector[name]}' for name in selector)}"
    yield from release_notes(status)
    if len(status.nodes) > 1:
        yield _placement(status)


def release_notes(status: IslandStatus) -> list[str]:
    """Return lines with the feature level and the release, or each process's if they differ."""
    processes = processes_of(status)
    different = differences(processes)
    parts = [f"paxos_ray {processes[0].release}"] if processes and not different else []
    if status.level is not None:
        parts.append(f"feature level {status.level}")
    if status.keeps_level:
        parts.append(f"kept until {quoted_command('raise-level', status.name)}")
    return [", ".join(parts), *different] if parts else different


def state_size(status: IslandStatus) -> str:
    """Summarize the state size and quota."""
    size = "not measured yet" if status.state_bytes is None else byte_size(status.state_bytes)
    quota = "no quota" if status.quota_bytes is None else f"quota {byte_size(status.quota_bytes)}"
    return f"state {size}, {quota}{', full' if status.full else ''}"


def usage_of(status: IslandStatus, node_id: str) -> Iterator[str]:
    """Yield lines describing the memory and disk usage of a node's citizens."""
    citizens = [each for each in status.citizens if each.node_id == node_id]
    free_memory = [
        each.free_memory_bytes for each in citizens if each.free_memory_bytes is not None
    ]
    if free_memory:
        used = sum(each.memory_bytes or 0 for each in citizens)
        yield f"memory {byte_size(used)} used, {byte_size(min(free_memory))} free"
    if files := sum(each.storage_bytes or 0 for each in citizens):
        room = [
            f", {byte_size(each.free_disk_bytes or 0)} of {byte_size(each.disk_bytes)} free"
            for each in citizens
            if each.disk_bytes is not None
        ]
        state_files = sum(each.state_file_bytes or 0 for each in citizens)
        part = f" ({byte_size(state_files)} by state files)" if state_files else ""
        yield f"disk {byte_size(files)} used{part}{room[0] if room else ''}"
    scans = [each.scanned_at or 0 for each in citizens if each.state_file_bytes]
    if oldest := min(scans, default=0):
        ended = time.strftime("%Y-%m-%d %H:%M", time.localtime(oldest))
        yield f"the last corruption scan ended at {ended}"
    if any(each.lacks_page_sums for each in citizens):
        when = "" if status.health == "healthy" else " once the island is healthy"
        yield f"some files lack checksums: run `paxos-ray renew`{when}"
    for citizen in citizens:
        if citizen.scrub_pending_s is not None:
            problem = f": {citizen.scrub_problem}" if citizen.scrub_problem else ""
            yield f"a scrub of erased data is pending on {citizen.id}{problem}"


def _placement(status: IslandStatus) -> str:
    """Describe where the coordinator runs and whether losing a node would stop writes."""
    coordinator_nodes = [node.address for node in status.nodes if node.coordinator]
    place = f"coordinator on {', '.join(coordinator_nodes) or 'a lost node'}"
    vital = [node.address for node in status.nodes if node.vital]
    if not vital and any(not each.alive and each.seat != "constituent" for each in status.citizens):
        return place  # `vital` assumes that all voters are alive
    loss = f"of {' or '.join(vital)} would stop" if vital else "of any one node would not stop"
    text = f"{place}; the loss {loss} writes"
    is_shared = any(node.vital and len(node.citizens) > 1 for node in status.nodes)
    unused = [node for node in status.nodes if not node.citizens and not node.draining]
    if (
        is_shared
        and not status.label_selector
        and any(node.is_spot or node.has_accelerators for node in unused)
    ):
        text += (
            ". Citizens do not move to spot or accelerator nodes: add plain nodes, or launch the "
            "island with a label_selector that selects those nodes"
        )
    return text
