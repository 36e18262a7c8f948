"""`IslandStatus`, which `Island.status` returns."""

from __future__ import annotations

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
    """The status of one citizen. The fields from `address` on are None if it did not answer.

    - `seat`: `leader`, `majority`, `minority` or `constituent`, by the government.
    - `acclimated`: whether it has caught up, so that it can vote.
    - `alive`: whether it answered. If not, it can also be slow or cut off.
    - `node_id`, `address`, `pid`: its node, and its process there.
    - `role`: `writer`, `recorder`, `proposer`, `exiled` or `retired`: its Legislator's current
      role.
    - `top`: the last committed position that it knows.
    - `minimum`: the trim point of its log.
    - `applied`: the position up to which its state has applied the log.
    - `digest`: the SHA-256 of that state, if digests were requested.
    - `log_entries`, `log_heft`: the entries in its log, and the bytes of their bodies.
    - `log_weight`: the memory that the log takes, in bytes.
    - `queued`, `queue_weight`: the proposals that wait at the leader, and their bytes.
    - `stream_from`, `stream_weight`: the earliest position after which a log stream can start, and
      the bytes kept for streams.
    - `events_from`, `event_weight`: the same for a watch.
    - `storage_file`, `storage_bytes`: the citizen's file on its node, and its size in bytes; None
      if the island is not stored.
    - `storage_lag`: how many entries of its log are not in the file yet.
    - `checkpoint`: the position of the state that is in the file. None if there is none yet; the
      file then has the whole log.
    - `archived`, `archive_lag_s`, `archive_problem`: set only for the citizen that writes the
      archive; see `IslandStatus.archive`.
    - `sessions`: how many sessions of clients are open.
    - `reads`: how many reads it has answered without the leader, since its process was started.
    - `linearizable_reads`: how many reads it has answered as the leader since then.
    - `writes`: how many calls that write it has applied since then, or since its last snapshot.
    - `storage_writes`: how often it has written to its disk since its process was started.
    - `stuck_object`, `stuck_method`, `stuck_s`: a method that has not returned for 5 s or more,
      such as `Orders.place`, with its object and its seconds so far; None if there is none.
    - `memory_bytes`, `free_memory_bytes`: the memory of its process, and the memory that is left on
      its node or in its container. None on other systems than Linux.
    - `disk_bytes`, `free_disk_bytes`: the size of the disk that has its files, and the room that is
      left there. None if the island is not stored.
    - `state_file_bytes`: the part of `storage_bytes` that its state file takes; None while its
      whole state is in memory.
    - `conversion`: while it moves its tables from memory to that file, the share that is done.
    - `scanned_at`: when it last ended a scan of that file for damage, in seconds since 1970.
    - `sync_s`: the mean time of its latest writes to its log, each with its sync.
    - `lacks_page_sums`: it uses a file of 0.13 or earlier, to which it could not add checksums.
    - `scrub_pending_s`: how long its files have been waiting for a scrub after an erasure, counted
      from its last start at the earliest. None if no scrub is pending.
    - `scrub_problem`: why that scrub cannot finish yet; None if nothing is blocking it.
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


@dataclass(frozen=True, slots=True)
class CoordinatorStatus:
    """The status of the coordinator: its process and node, the number of unanswered `calls`, the
    bytes that the calls of clients take (`weight`), and the number of calls that it has `refused`
    since it started."""

    pid: int
    node_id: str
    calls: int = 0
    weight: int = 0
    refused: int = 0


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """A node of the cluster that is alive or has a citizen.

    `zone` is from Ray's label for the availability zone. `citizens` are the ids of its citizens.
    `coordinator` says whether the coordinator runs there. A node is `vital` if its loss would stop
    writes, because the voters on the other nodes are no majority. If it is `draining`, Ray has
    announced its end, and the island's processes are leaving it. They avoid a node that `is_spot`
    or `has_accelerators`."""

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
    """The archive of an island.

    - `url`: its location. The `repr` hides its credentials.
    - `position`: the log is archived up to this position; None if that is not known.
    - `lag_s`: by how many seconds it is behind; None if no citizen writes it now.
    - `problem`: why it cannot be written; None if it can.
    """

    url: str
    position: Position | None = None
    lag_s: float | None = None
    problem: str | None = None

    __repr__ = redacted_repr


@dataclass(frozen=True, slots=True)
class IslandStatus:
    """The status of an island.

    - `health`: `down` if writes wait: the leader or half of the voters do not answer, a method of a
      replicated class does not return, the disks are full, or no waiting write has been committed
      for 8 s. `degraded` if a citizen does not answer, citizens or hosts are fewer than wanted, a
      large value is lost, or there is an alarm other than those of failed runs, a distant citizen
      and an unusable file. Otherwise `healthy`.
      An embedded island is healthy also while a group has no hosts yet; `underway` names it.
    - `health_reason`: the most important reason, in a sentence.
    - `events`: the last few of `Island.events`.
    - `republic`: the cluster id. A recovery gives the island a new one.
    - `population`: the target number of citizens.
    - `shaped`: whether the island has reached its target, and all its voters have just answered.
    - `governments`: the number and the leader of the last thousand governments that this
      coordinator has seen, the oldest first.
    - `citizens`: by seat, the leader first.
    - `underway`: which citizens are being added or removed, or catch up, and what each waits for.
    - `limits`: the memory limits.
    - `alarms`: a line for each of the problems that are listed below.
    - `divergences`: differences between the states of citizens that audits have found recently, the
      oldest first.
    - `autoscale`: the rules by which `population` follows the rate of reads; None if it does not.
    - `reads_per_s`: that rate, of the reads that any citizen can answer; None without `autoscale`.
    - `storage`: the directory in which the island is stored, as `launch` was given it; None if it
      is not stored.
    - `archive`: the state of the archive; None if there is none.
    - `actors`: each group of durable actors, by name, as the citizen with the latest state has it.
      So this needs no majority, and neither do the numbers of messages.
    - `waiting_messages`, `dead_messages`: the numbers of messages to objects.
    - `held`: whether it was restored with `hold=True`, and is not released yet.
    - `state_bytes`: the estimated size of the state; None until the leader has measured it.
    - `object_bytes`: the sizes of the 100 largest objects and groups by name, the largest first.
    - `quota_bytes`, `full`: the quota, if there is one, and whether growth is refused now.
    - `label_selector`: the nodes on which the island may run; empty for all.

    There is an alarm about runs if:

    - A run has failed or is paused. The alarm lasts as long as any such run is left. A paused run
      blocks its actor, and continues by itself when code that fits is deployed.
    - Parents fill `max_runs`, and each has a descendant that has waited 30 s for that limit. The
      island cannot see whether they wait for these, so start a mere successor last.
    - A step waits for a run that has been queued for 30 s for that step's own limit.
    - A step has shown no progress for 30 s, and has run ten times as long as it has ever needed in
      its host. Until it has succeeded there ten times, it must also have run for an hour. A step
      with a time limit raises no such alarm, nor does one that waits for an actor or another run.
    - A host that is being replaced has waited 30 s for a step. The other runs of that step's slot
      wait, too, until the step ends or has run for `drain_s`.
    - A detached step has waited 30 s, and no node has its resources. The alarm ends when such a
      node joins. A step that only waits its turn raises no alarm.
    - A detached step has waited 30 s for resources of which the island's own processes reserve a
      part, on each node that has them.
    - Three processes of a detached step have died in a row without a changed checkpoint. The alarm
      ends with such a checkpoint, or with the step.

    There is an alarm about durable actors if:

    - Messages are dead, or the waiting and dead ones take half of their limit (`Limits.alarm`).
    - Work has waited 30 s: behind a long turn or a failing message, for a thread of its host, or
      for an answer of the island to its host.
    - A migration has failed.
    - A call has changed a class attribute or a default argument, or a host has imported another
      version of a module than was deployed. The alarm ends with the next deployment.
    - A host cannot start, or its process lives but has not answered for 30 s. If you kill that
      process, its unfinished work runs again in another host.
    - Slots have no host, which is normal for a moment while hosts are replaced. After a first
      deployment, a restart, a restore or a `release`, this alarm waits two minutes.
    - The hosts have lost the environment of the job that deployed them.
    - On an embedded island, a group is missing a variable from its env file, or two groups need
      different values for one variable.
    - A client is waiting for a group whose class the worker has not passed.

    There is an alarm about the island if:

    - A citizen is much slower than the others, because of its disk, its processor or its network.
    - A citizen could not start again from its file. The alarm lasts an hour.
    - A citizen has returned after an absence, and fails to install the state.
    - A citizen has not scrubbed its files ten minutes after an erasure.
    - A node has files of another island with this name, in the same `storage`.
    - The state has reached 80 % of the quota.
    - A node or its container has less memory left than the citizens use there. After you delete
      data, a citizen's process may keep the freed memory until `Island.renew` replaces it.
    - The disk of a citizen is nearly full. Less than a fifth of it is free, and also less than the
      size of the island's files on that node plus a twentieth of the disk.
    - A log, a queue or the calls of clients take half of their limit (`Limits.alarm`).
    - The archive cannot be written, or lacks more than 10 s of writes.
    - A majority of its voters is on spot nodes, and its `label_selector` does not ask for those.
    - The island is held.
    - A method of a replicated class has not returned for 5 s, or replicas have disagreed.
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

    @property
    def leader(self) -> CitizenStatus | None:
        """The leader; None if there is none yet."""
        return self.citizens[0] if self.citizens else None

    @property
    def leader_pid(self) -> int | Any:  # rarely None, so type checkers should not demand a check
        """The process id of the leader; None if there is no leader, or it does not answer."""
        return None if self.leader is None else self.leader.pid

    @property
    def coordinator_pid(self) -> int:
        """The process id of the coordinator."""
        return self.coordinator.pid


_NAMES_IN_REPORT = {"node_id": "node", "log_entries": "entries", "log_heft": "heft"}
_FROM_COORDINATOR = ("seat", "acclimated", "alive")

REPORTED = {
    each.name: _NAMES_IN_REPORT.get(each.name, each.name)
    for each in fields(CitizenStatus)
    if each.name not in _FROM_COORDINATOR
}
"""The fields that a citizen reports itself, each with its name in `CitizenReport`.

`CitizenStatus` alone says what users get: this copy and the keys of `--json` follow from it. The
report needs a declaration of its own, because it is sent by position, in another order."""


def seat(government: Government, id: str) -> str:
    """The seat of the citizen `id`: `leader`, `majority`, `minority`, `constituent` or `none`."""
    if id == government.leader:
        return "leader"
    if id in government.majority:
        return "majority"
    if id in government.minority:
        return "minority"
    return "constituent" if id in government.constituents else "none"


def status_from_report(name: str, report: IslandReport) -> IslandStatus:
    """The status of the island `name`, from the report of its coordinator."""
    progress = report.progress
    government = progress.government
    answered = {citizen.id: citizen for citizen in report.citizen_reports}
    citizens: tuple[CitizenStatus, ...] = ()
    if government is not None:
        order = (*government.parliament, *government.constituents)
        citizens = tuple(_citizen(government, id, answered.get(id)) for id in order)
    coordinator = CoordinatorStatus(
        report.pid, report.node, report.calls, report.weight, report.refused
    )
    limits, directory = progress.settings.limits, progress.settings.storage
    archive = _archive(progress.settings.archive, citizens)
    backlog = report.stores.get(REGISTRY)
    health, health_reason = health_of(name, report)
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
        alarms=tuple(alarms_in(name, report).values()),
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
    addresses = {citizen.node_id or "": citizen.address or "" for citizen in citizens}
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


def _citizen(government: Government, id: str, report: CitizenReport | None) -> CitizenStatus:
    own_seat, acclimated = seat(government, id), id in government.acclimated
    if report is None:
        node_id = government.citizens[id].properties.get("node")
        return CitizenStatus(id, own_seat, acclimated, alive=False, node_id=node_id)
    reported = {name: getattr(report, source) for name, source in REPORTED.items()}
    return CitizenStatus(seat=own_seat, acclimated=acclimated, alive=True, **reported)


keep_names(__name__)
