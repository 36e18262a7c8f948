"""`IslandStatus`, which `Island.status` returns."""

from collections.abc import Iterable
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any

from paxos_ray.coordinator.health import Health, alarms_in, health_of
from paxos_ray.core.government import Government
from paxos_ray.core.position import Position
from paxos_ray.durable.status import ActorsStatus, status_of
from paxos_ray.machines.operations import REGISTRY
from paxos_ray.released_names import keep_names
from paxos_ray.wire.events import IslandEvent, from_rows
from paxos_ray.wire.reports import CitizenReport, Divergence, IslandReport
from paxos_ray.wire.settings import Autoscale, Limits
from paxos_ray.wire.urls import redacted_repr


@dataclass(frozen=True, slots=True)
class CitizenStatus:
    """The status of one citizen.

    If the citizen did not respond, the fields from `address` to `release` are None.

    Attributes:
        id: The citizen's ID.
        seat: Its seat in the government: `leader`, `majority`, `minority` or `constituent`.
        acclimated: Whether it has caught up and is therefore able to vote.
        alive: Whether it responded. A citizen that did not may just be slow or partitioned.
        node_id: The ID of its Ray node.
        address: Its node's address.
        pid: Its process ID on that node.
        role: Its Legislator's current role: `writer`, `recorder`, `proposer`, `exiled` or
            `retired`.
        top: The last committed position that it knows of.
        minimum: The trim point of its log.
        applied: The last log position applied to its state.
        digest: The SHA-256 of its state, if digests were requested.
        log_entries: The number of entries in its log.
        log_heft: The total size of the log entries' bodies, in bytes.
        log_weight: The memory used by the log, in bytes.
        queued: The number of proposals waiting at the leader.
        queue_weight: The size of the waiting proposals, in bytes.
        stream_from: The earliest position after which a log stream can start.
        stream_weight: The number of bytes retained for streams.
        events_from: The earliest position after which a watch can start.
        event_weight: The number of bytes retained for watches.
        storage_file: The citizen's file on its node, or None if the island is not stored.
        storage_bytes: The file's size, or None if the island is not stored.
        storage_lag: The number of log entries not yet written to the file.
        checkpoint: The position of the state in the file. None if there is no checkpoint yet, in
            which case the file contains the whole log.
        archived: The last archived position. Set only for the citizen that writes the archive. See
            `IslandStatus.archive`.
        archive_lag_s: How far behind the archive is, in seconds. Set only for the archiving
            citizen.
        archive_problem: Why the archive cannot be written. Set only for the archiving citizen.
        sessions: The number of open client sessions.
        reads: The number of reads served without the leader since its process started.
        linearizable_reads: The number of reads served as the leader since its process started.
        writes: The number of write calls applied since its process started, or since its last
            snapshot.
        storage_writes: The number of disk writes since its process started.
        stuck_method: A method that has been running for 5 s or more, such as `Orders.place`, or
            None.
        stuck_object: The stuck method's object, or None.
        stuck_s: How long the stuck method has been running, in seconds, or None.
        memory_bytes: The memory used by its process. None except on Linux.
        free_memory_bytes: The free memory on its node or in its container. None except on Linux.
        disk_bytes: The size of the disk that holds its files, or None if the island is not stored.
        free_disk_bytes: The free space on that disk, or None if the island is not stored.
        state_file_bytes: The part of `storage_bytes` used by its state file. None while its entire
            state is in memory.
        conversion: The fraction completed, while it is moving its tables from memory to the state
            file.
        scanned_at: When it last finished scanning the state file for damage, in seconds since 1970.
        sync_s: The mean duration of its recent log writes, including fsync, in seconds.
        lacks_page_sums: Whether it uses a file from 0.13 or earlier that it could not add checksums
            to.
        scrub_pending_s: How long its files have been waiting for a scrub after an erasure, in
            seconds, counted from no earlier than its last start. None if no scrub is pending.
        scrub_problem: Why the scrub cannot finish yet, or None if nothing is blocking it.
        release: Its paxos_ray version.
        dead: Whether Ray has declared its process or its node dead. If it is neither `alive` nor
            `dead`, it is silent and may still be running. A stored island's dead citizen can return
            from its files.
    """

    id: str
    seat: str
    acclimated: bool
    alive: bool
    node_id: str | None = None
    address: str | None = None
    pid: int | None = None
    role: str | None = None
    top: Position | None = None
    minimum: Position | None = None
    applied: Position | None = None
    digest: str | None = None
    log_entries: int | None = None
    log_heft: int | None = None
    log_weight: int | None = None
    queued: int | None = None
    queue_weight: int | None = None
    stream_weight: int | None = None
    stream_from: Position | None = None
    event_weight: int | None = None
    events_from: Position | None = None
    storage_file: str | None = None
    storage_bytes: int | None = None
    storage_lag: int | None = None
    checkpoint: Position | None = None
    archived: Position | None = None
    archive_lag_s: float | None = None
    archive_problem: str | None = None
    sessions: int | None = None
    reads: int | None = None
    storage_writes: int | None = None
    stuck_object: str | None = None
    stuck_method: str | None = None
    stuck_s: float | None = None
    writes: int | None = None
    linearizable_reads: int | None = None
    memory_bytes: int | None = None
    free_memory_bytes: int | None = None
    state_file_bytes: int | None = None
    disk_bytes: int | None = None
    free_disk_bytes: int | None = None
    conversion: float | None = None
    scanned_at: float | None = None
    sync_s: float | None = None
    lacks_page_sums: bool = False
    scrub_pending_s: float | None = None
    scrub_problem: str | None = None
    release: str | None = None
    dead: bool = False


@dataclass(frozen=True, slots=True)
class CoordinatorStatus:
    """The coordinator's status.

    While the coordinator is lost, this describes the deputy that acts for it, and an alarm says so.

    Attributes:
        pid: The coordinator's process ID.
        node_id: The ID of its Ray node.
        calls: The number of pending calls.
        weight: The memory used by client calls, in bytes.
        refused: The number of calls rejected since it started.
        release: Its paxos_ray version, or None if unknown.
        deputy_node_id: The ID of its deputy's node, or None if the deputy did not respond.
        deputy_release: The deputy's paxos_ray version, or None if unknown.
        second_deputy_node_id: The ID of the second deputy's node. None if it did not respond, or
            if the island has none, which is usual with fewer than five voters.
        second_deputy_release: The second deputy's paxos_ray version, or None if unknown.
    """

    pid: int
    node_id: str
    calls: int = 0
    weight: int = 0
    refused: int = 0
    release: str | None = None
    deputy_node_id: str | None = None
    deputy_release: str | None = None
    second_deputy_node_id: str | None = None
    second_deputy_release: str | None = None


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """A cluster node that is alive or has a citizen.

    Attributes:
        id: The Ray node ID.
        address: The node's address.
        zone: The availability zone, from Ray's node label.
        alive: Whether the node is alive.
        citizens: The IDs of the citizens on the node.
        coordinator: Whether the coordinator runs on the node.
        vital: Whether losing the node would stop writes, because the voters on other nodes are not
            a majority.
        draining: Whether Ray has announced the node's shutdown, so that the island's processes are
            leaving it.
        is_spot: Whether it is a spot node. The island's processes avoid such nodes.
        has_accelerators: Whether it has accelerators. The island's processes avoid such nodes.
    """

    id: str
    address: str
    zone: str
    alive: bool
    citizens: tuple[str, ...]
    coordinator: bool
    vital: bool
    draining: bool = False
    is_spot: bool = False
    has_accelerators: bool = False


@dataclass(frozen=True, slots=True)
class ArchiveStatus:
    """The status of an island's archive.

    Attributes:
        url: The archive's location. `repr` hides any credentials in it.
        position: The last archived log position, or None if unknown.
        lag_s: How far behind the archive is, in seconds. None if no citizen is currently writing
            it.
        problem: Why the archive cannot be written, or None if it can.
    """

    url: str
    position: Position | None = None
    lag_s: float | None = None
    problem: str | None = None

    __repr__ = redacted_repr


@dataclass(frozen=True, slots=True)
class IslandStatus:
    """The status of an island, as returned by `Island.status`.

    Attributes:
        name: The island's name.
        health: `healthy`, `degraded` or `down`, as defined below.
        health_reason: The main reason for `health`, in a sentence or a few.
        events: The last few entries of `Island.events`.
        republic: The cluster ID. A recovery assigns a new one.
        population: The target number of citizens.
        shaped: Whether the island has reached its target size, no citizen is about to move, and all
            voters have just responded.
        government: The current government, or None if there is none yet.
        governments: The number and leader of each of the last thousand governments that this
            coordinator has seen, oldest first.
        coordinator: The coordinator's status.
        citizens: Each citizen's status, ordered by seat with the leader first.
        nodes: The nodes that are alive or have a citizen.
        underway: Which citizens are being added, being removed or catching up, and what each is
            waiting for.
        limits: The memory limits.
        alarms: One line for each current problem. The possible alarms are listed below. The wording
            may change.
        alarm_kinds: The kind of each entry in `alarms`, in the same order, such as `run_failed`.
            Kinds are stable, but later releases may add more. The manual's page on running an
            island lists them.
        divergences: Differences between citizens' states found by recent audits, oldest first.
        autoscale: The policy that adjusts `population` to the read rate, or None.
        reads_per_s: The rate of reads that any citizen can serve. None without `autoscale`.
        storage: The storage directory passed to `launch`, or None if the island is not stored.
        archive: The archive's status, or None if there is no archive.
        actors: The status of each durable actor group, by name, according to the citizen with the
            latest state. This field and the message counts are therefore available without a
            majority.
        waiting_messages: The number of waiting messages to objects.
        dead_messages: The number of dead messages to objects.
        held: Whether the island was restored with `hold=True` and has not been released.
        state_bytes: The estimated state size. None until the leader has measured it.
        object_bytes: The sizes of the 100 largest objects and groups, keyed by name, largest first.
        quota_bytes: The quota, if there is one.
        full: Whether growth is currently being rejected.
        label_selector: The nodes that the island may run on. Empty means all nodes.
        level: The island's feature level, or None if no citizen has responded.
        keeps_level: Whether the island stays at `level` until `Island.raise_level` is called. If an
            interrupted `Island.renew` kept the level, the next completed one also raises it.

    #### Health

    - `down`: Writes are blocked. The leader or half of the voters are not responding, a replicated
      class's method is stuck, the disks are full, or no waiting write has been committed for 8 s.
    - `degraded`: A citizen is not responding, there are fewer citizens or hosts than requested, a
      large value is lost, an alarm is active, or no program is running an embedded island. Alarms
      about failed runs, a distant citizen or an unusable file do not count.
    - `healthy`: None of the above applies. An embedded island is healthy even while a group has no
      hosts yet, and `underway` names that group.

    #### Alarms about runs

    - A run has failed or is paused. The alarm lasts as long as any such run remains. A paused run
      blocks its actor and resumes automatically when compatible code is deployed.
    - Parent runs fill `max_runs`, and each has a descendant that has waited 30 s for that limit.
      The island cannot tell whether the parents are waiting for those descendants, so if a run only
      starts a successor, make that its last action.
    - A step is waiting for a run that has been queued for 30 s behind the step's own limit.
    - A step has shown no progress for 30 s and has run ten times as long as it ever needed on its
      host. Until it has succeeded there ten times, it must also have run for an hour. Steps that
      have a timeout, or that are waiting for an actor or another run, do not trigger this alarm.
    - A host that is being replaced has waited 30 s for a step. The other runs in that step's slot
      also wait, until the step finishes or has run for `drain_s`.
    - A detached step has waited 30 s, and no node has the resources it needs. The alarm clears when
      a suitable node joins. A step that is just waiting its turn does not trigger it.
    - A detached step has waited 30 s for resources that the island's own processes partly reserve
      on every node that has them.
    - Three consecutive processes of a detached step have died without changing its checkpoint. The
      alarm clears when the checkpoint changes or the step ends.

    #### Alarms about durable actors

    - There are dead messages, or waiting and dead messages use half of their limit
      (`Limits.alarm`).
    - Work has waited 30 s behind a long turn or a failing message, for a host thread, or for the
      island to respond to its host.
    - A migration has failed.
    - A class attribute or a default argument has a lasting change, or a host has imported a
      different version of a module than the one deployed. The next deployment clears the alarm.
    - A host cannot start, or its process is alive but has not responded for 30 s. If you kill that
      process, its unfinished work runs again on another host.
    - Slots have no host, which is briefly normal while hosts are being replaced. After a first
      deployment, a restart, a restore or a `release`, this alarm is delayed by two minutes.
    - The hosts have lost the environment of the job that deployed them.
    - On an embedded island, a group is missing a variable from its env file.
    - A client is waiting for a group whose class the worker has not passed.

    #### Alarms about the island

    - Ray's head has not responded to the coordinator for 5 s.
    - The coordinator does not respond, and its deputy is acting for it.
    - The coordinator cannot reach a citizen or a deputy that other voters can reach.
    - There were at least ten unplanned elections in the last minute, and they continue.
    - A citizen is much slower than the others because of its disk, CPU or network.
    - A citizen could not restart from its file. The alarm lasts an hour, or until a full or
      unwritable disk on its node recovers.
    - A citizen has returned after an absence and is failing to install the state.
    - A citizen has not scrubbed its files ten minutes after an erasure.
    - A node has files from another island with this name in the same `storage`.
    - The state has reached 80% of the quota.
    - A node or its container has less free memory than the citizens on it use. After you delete
      data, a citizen's process may hold on to the freed memory until `Island.renew` replaces it.
    - A citizen's disk is nearly full: the free space is less than a fifth of the disk, and also
      less than the size of the island's files on that node plus a twentieth of the disk.
    - A node's disk is full, or `storage` cannot be written there. The alarm outlasts the node's
      citizens.
    - A log, a queue or client calls use half of their limit (`Limits.alarm`).
    - The archive cannot be written, or is missing more than 10 s of writes.
    - A majority of the voters are on spot nodes, and `label_selector` does not request spot nodes.
    - The island is held.
    - The citizens run different releases, and no renewal is replacing them.
    - A new citizen was rejected because its node's release is too old for the feature level. The
      alarm lasts ten minutes, or until another citizen joins.
    - A replicated class's method has not returned for 5 s, or replicas have diverged.
    """

    name: str
    republic: str
    population: int
    shaped: bool
    government: Government | None
    governments: tuple[tuple[int, str], ...]
    coordinator: CoordinatorStatus
    citizens: tuple[CitizenStatus, ...]
    underway: tuple[str, ...]
    limits: Limits
    alarms: tuple[str, ...]
    nodes: tuple[NodeStatus, ...]
    divergences: tuple[Divergence, ...] = ()
    autoscale: Autoscale | None = None
    reads_per_s: float | None = None
    storage: str | None = None
    archive: ArchiveStatus | None = None
    actors: tuple[ActorsStatus, ...] = ()
    waiting_messages: int = 0
    dead_messages: int = 0
    health: Health = "healthy"
    health_reason: str = ""
    events: tuple[IslandEvent, ...] = ()
    held: bool = False
    state_bytes: int | None = None
    object_bytes: dict[str, int] = field(default_factory=dict, hash=False)
    quota_bytes: int | None = None
    full: bool = False
    label_selector: dict[str, str] = field(default_factory=dict, hash=False)
    level: int | None = None
    keeps_level: bool = False
    alarm_kinds: tuple[str, ...] = ()
    _is_stopped: bool = field(default=False, repr=False)  # only the commands read it

    @property
    def leader(self) -> CitizenStatus | None:
        """The leader's status, or None if there is no leader yet."""
        return self.citizens[0] if self.citizens else None

    @property
    def leader_pid(self) -> int | Any:  # rarely None, so type checkers should not demand a check
        """The leader's process ID, or None if there is no leader or it is not responding."""
        return None if self.leader is None else self.leader.pid

    @property
    def coordinator_pid(self) -> int:
        """The coordinator's process ID."""
        return self.coordinator.pid


_NAMES_IN_REPORT = {"node_id": "node", "log_entries": "entries", "log_heft": "heft"}
_FROM_COORDINATOR = ("seat", "acclimated", "alive", "dead")

REPORTED = {
    each.name: _NAMES_IN_REPORT.get(each.name, each.name)
    for each in fields(CitizenStatus)
    if each.name not in _FROM_COORDINATOR
}
"""Maps each field that a citizen reports itself to its name in `CitizenReport`.

`CitizenStatus` alone defines what users see: this mapping and the `--json` keys are derived from
it. The report needs its own declaration because its fields are sent positionally, in a different
order.
"""


def seat(government: Government, id: str) -> str:
    """Return a citizen's seat: `leader`, `majority`, `minority`, `constituent` or `none`."""
    if id == government.leader:
        return "leader"
    if id in government.majority:
        return "majority"
    if id in government.minority:
        return "minority"
    return "constituent" if id in government.constituents else "none"


def status_from_report(name: str, report: IslandReport) -> IslandStatus:
    """Build the status of the island `name` from its coordinator's report."""
    progress = report.progress
    government = progress.government
    answered = {citizen.id: citizen for citizen in report.citizen_reports}
    citizens: tuple[CitizenStatus, ...] = ()
    if government is not None:
        order = (*government.parliament, *government.constituents)
        dead = report.dead_citizens
        citizens = tuple(_citizen(government, id, answered.get(id), id in dead) for id in order)
    coordinator = CoordinatorStatus(
        report.pid,
        report.node,
        report.calls,
        report.weight,
        report.refused,
        report.release,
        report.deputy_node,
        report.deputy_release,
        report.second_deputy_node,
        report.second_deputy_release,
    )
    limits, directory = progress.settings.limits, progress.settings.storage
    archive = _archive(progress.settings.archive, citizens)
    backlog = report.stores.get(REGISTRY)
    health, health_reason = health_of(name, report)
    alarms = alarms_in(name, report)
    return IslandStatus(
        name=name,
        republic=progress.republic,
        population=progress.target.citizens,
        shaped=progress.shaped,
        government=government,
        governments=report.leader_history,
        coordinator=coordinator,
        citizens=citizens,
        underway=progress.underway,
        limits=limits,
        alarms=tuple(alarm.text for alarm in alarms),
        alarm_kinds=tuple(alarm.kind for alarm in alarms),
        nodes=_nodes(report, citizens),
        divergences=report.divergences,
        autoscale=progress.target.autoscale,
        reads_per_s=report.reads_per_s,
        storage=None if directory is None else str(Path(directory).parent),
        archive=archive,
        actors=tuple(
            status_of(group, summary, report.host_activity)
            for group, summary in report.groups.items()
        ),
        waiting_messages=backlog["waiting"] if backlog else 0,
        dead_messages=backlog["dead"] if backlog else 0,
        health=health,
        health_reason=health_reason,
        events=from_rows(report.events),
        held=report.is_held,
        label_selector=dict(progress.settings.label_selector),
        level=report.level,
        keeps_level=report.keeps_level,
        _is_stopped=report.is_visited,
        **report.size._asdict(),
    )


def _archive(url: str | None, citizens: Iterable[CitizenStatus]) -> ArchiveStatus | None:
    if url is None:
        return None
    for citizen in citizens:
        if citizen.archive_lag_s is not None:
            return ArchiveStatus(
                url, citizen.archived, citizen.archive_lag_s, citizen.archive_problem
            )
    return ArchiveStatus(url)


def _nodes(report: IslandReport, citizens: tuple[CitizenStatus, ...]) -> tuple[NodeStatus, ...]:
    known = {node.id: node for node in report.nodes}
    addresses = {c.node_id or "": c.address or _joined_at(report, c.id) for c in citizens}
    voters = {c.id: c.node_id for c in citizens if c.seat != "constituent"}
    statuses = []
    for id in sorted({*known, *addresses}, key=lambda id: (addresses.get(id) is None, id)):
        other_voters = [voter for voter, node_id in voters.items() if node_id != id]
        node = known.get(id)
        statuses.append(
            NodeStatus(
                id=id,
                address=addresses.get(id, "") if node is None else node.address,
                zone="" if node is None else node.zone,
                alive=node is not None,
                citizens=tuple(citizen.id for citizen in citizens if citizen.node_id == id),
                coordinator=id == report.node,
                vital=len(other_voters) <= len(voters) // 2,
                draining=node is not None and node.draining,
                is_spot=node is not None and node.is_spot,
                has_accelerators=node is not None and node.has_accelerators,
            )
        )
    return tuple(statuses)


def _joined_at(report: IslandReport, id: str) -> str:
    """Return the address of the node on which a citizen joined, or ""."""
    government = report.progress.government
    return "" if government is None else str(government.citizens[id].properties.get("address", ""))


def _citizen(
    government: Government, id: str, report: CitizenReport | None, is_dead: bool
) -> CitizenStatus:
    own_seat, acclimated = seat(government, id), id in government.acclimated
    if report is None:
        node_id = government.citizens[id].properties.get("node")
        return CitizenStatus(id, own_seat, acclimated, alive=False, node_id=node_id, dead=is_dead)
    reported = {name: getattr(report, source) for name, source in REPORTED.items()}
    return CitizenStatus(seat=own_seat, acclimated=acclimated, alive=True, **reported)


keep_names(__name__)
