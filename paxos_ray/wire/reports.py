"""The reports that the processes of an island make about themselves and each other."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import IntEnum
from typing import Any, NamedTuple

from paxos_ray.core import Entry
from paxos_ray.core.government import Government
from paxos_ray.core.log import NOTHING
from paxos_ray.core.messages import Register
from paxos_ray.core.position import Position
from paxos_ray.core.renamed import formerly_promise
from paxos_ray.machines import FIRST
from paxos_ray.machines.actors.schema.answers import Summary, group_summary
from paxos_ray.machines.classes.recorded_failures import FailuresByEntry
from paxos_ray.machines.standard.backlog import BacklogCounts
from paxos_ray.released_names import keep_names
from paxos_ray.wire.events import Rows
from paxos_ray.wire.fields import pickle_by_fields
from paxos_ray.wire.settings import Settings, TargetSize

RayAddress = tuple[str, int]
"""IP address and port at which Ray's own threads answer for a process, even if its interpreter is
busy."""


LineAddress = tuple[str, int, bytes]
"""IP address and port at which a process accepts lines, and the key for them."""


class Identity(NamedTuple):
    """Identifies a citizen: its id, the cluster id (`republic`) and its incarnation id (`cookie`).
    For a founder, these two are equal. `returns` says that it restarts from its file. With
    `accepts_loss`, it starts even if replayed calls have other outcomes than before."""

    id: str
    republic: str
    cookie: str
    founder: bool
    returns: bool = False
    accepts_loss: bool = False


class Holdings(NamedTuple):
    """The log and state that a citizen holds, which it reports for a recovery or a backup.

    - `top`: the end of its log.
    - `register`: the entries it has accepted beyond its committed log.
    - `applied`: the position of its application state.
    - `stateful`: whether its log continues from that state.
    - `seen`: the highest number of a ballot or government that it knows.
    - `retirements`: how often it was asked to retire; it is retired if that is above 0.
    - `in_pieces`: always true; processes of 0.14 still read it.
    - `altered`: how its state differs from the acknowledged one, because a call had another
      outcome in the replay of its log; empty if none had.
    - `restoring`: whether it is the first citizen of an unfinished restore or recovery.
    - `is_held`, `pending`: as in `Replica`; `pending` only while it is `restoring`."""

    identity: Identity
    pid: int
    node: str
    settings: Settings
    target: TargetSize
    government: Government | None
    top: Position
    applied: Position
    stateful: bool
    register: Register | None
    seen: int
    retirements: int
    in_pieces: bool = False
    altered: str = ""
    restoring: bool = False
    is_held: bool = False
    pending: tuple[str, ...] = ()

    @property
    def has_state(self) -> bool:
        """Whether the citizen has an application state, even if its log has restarted since."""
        return self.stateful or self.applied > NOTHING

    @property
    def retired(self) -> bool:
        """Whether the citizen has stopped taking part in the island, for a recovery."""
        return self.retirements > 0


class InitialState(NamedTuple):
    """The state with which the first citizen of a recovered or restored island starts: a pickled
    snapshot as a list of object references, the log entries after it, the number of its first
    government, and the position of the last entry that it must have.

    `outcomes` has the failed calls of those entries, as far as they are known. With `restoring`, it
    gets its large values next, and is complete only after `finish_restore`. With `hold`, it
    calls `Replica.hold` after those entries.

    If it `has_rows`, the parts of a state file come before the snapshot. Pairs of entries and their
    outcomes follow it, and come before `entries`."""

    snapshot: list[Any]
    entries: tuple[Entry, ...]
    number: int
    upto: Position = NOTHING
    outcomes: FailuresByEntry | None = None
    restoring: bool = False
    hold: bool = False
    has_rows: bool = False


class Introduction(NamedTuple):
    """How a citizen introduces itself to a coordinator that does not know it.

    - `number`: that of its government; 0 if it has none.
    - `arrived`: whether it has been added to the island.
    - `level`: the highest feature level that it supports.
    - `ray_address`: the address at which to check whether its process lives.
    - `in_pieces`, `hands_over`: always true; coordinators of 0.14 still read them.
    - `line`: where it accepts lines.
    - `release`: its version of paxos_ray.
    - `has_damage`: see `EventList.has_damage`.
    """

    identity: Identity
    pid: int
    node: str
    number: int
    arrived: bool
    settings: Settings
    target: TargetSize
    level: int = FIRST
    ray_address: RayAddress | None = None
    in_pieces: bool = False
    line: LineAddress | None = None
    hands_over: bool = False
    release: str = ""
    has_damage: bool = False


class DeputyReport(NamedTuple):
    """The report of an idle deputy: the ids of the citizens that it knows and has called, and the
    address at which it accepts lines."""

    citizens: tuple[str, ...]
    line: LineAddress | None


class CitizenReport(NamedTuple):
    """A citizen's part of `Island.status`. `CitizenStatus` explains the fields that it has, too:
    see `REPORTED` in `island.status`. A new field comes last in both. The others are about the
    whole island, and `IslandReport` takes them from the citizen that knows best.

    `stores` has the `summary` of each group of durable actors by its name, and the `backlog` of the
    messages to objects under an empty name. These are plain values, which any release can read.

    `catch_up` has the `doing` and `read_bytes` of its `InstallProgress`, while it reads a kept log
    or waits for or installs a state."""

    id: str
    pid: int
    node: str
    address: str
    role: str
    top: Position | None
    minimum: Position
    applied: Position
    digest: str | None
    entries: int
    heft: int
    log_weight: int
    queued: int
    queue_weight: int
    stream_weight: int
    stream_from: Position
    event_weight: int
    events_from: Position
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
    stores: dict[str, BacklogCounts] | None = None
    writes: int | None = None
    linearizable_reads: int | None = None
    is_held: bool = False
    memory_bytes: int | None = None
    free_memory_bytes: int | None = None
    quota_bytes: int | None = None
    is_full: bool = False
    state_bytes: int | None = None
    object_bytes: dict[str, int] | None = None
    catch_up: tuple[str, int] | None = None
    state_file_bytes: int | None = None
    disk_bytes: int | None = None
    free_disk_bytes: int | None = None
    conversion: float | None = None
    scanned_at: float | None = None
    sync_s: float | None = None
    lacks_page_sums: bool = False
    install_failures: int = 0  # since it lost its state
    install_error: str = ""  # of the last failure
    scrub_pending_s: float | None = None
    scrub_problem: str | None = None


class SlowCitizen(NamedTuple):
    """A citizen that is much slower than the others, and `why`. It `is_distant` if only the network
    delays it. An `IslandReport` has it as a plain tuple."""

    id: str
    node: str
    why: str
    is_distant: bool = False


class StateSize(NamedTuple):
    """The size and the quota of an island's state. `IslandStatus` explains the fields."""

    state_bytes: int | None
    object_bytes: dict[str, int]
    quota_bytes: int | None
    full: bool


class Sample(NamedTuple):
    """An island's activity in the second before `time`, in seconds since the epoch.

    The rates are of calls; reads of all consistencies count. The latencies are those of writes,
    from their arrival at the coordinator to their answer; None without any. The maximum includes
    writes that still wait. `lag` is in entries, of the citizen that is furthest behind."""

    time: float
    writes_per_s: float
    reads_per_s: float
    latency_p50_s: float | None
    latency_max_s: float | None
    lag: int


@dataclass(frozen=True, slots=True)
class Progress:
    """How far an island is from its target size; `shaped` if it has reached it.

    `underway` says in words which citizens are being added or removed, and what that waits for.
    `news` numbers the changes: pass it to wait for the next one. `line` is where the coordinator
    accepts lines. `founder_error` is the error with which a new island's first citizen has failed
    to start, if it has. `copied_bytes` says how far the most advanced copy of the state is. Only
    `legacy_requests` uses `samples`, `events` and `environment`.
    """

    republic: str
    settings: Settings
    target: TargetSize
    shaped: bool
    government: Government | None
    living: tuple[str, ...]
    underway: tuple[str, ...]
    news: int
    line: LineAddress | None = None
    samples: tuple[tuple[Any, ...], ...] = ()
    events: Rows = ()
    founder_error: str | None = None
    environment: tuple[Any, ...] = field(default=(), repr=False)
    copied_bytes: int = 0


@dataclass(frozen=True, slots=True)
class IslandReport:
    """The coordinator's part of `Island.status`, with the reports of the citizens that answered."""

    pid: int
    node: str
    progress: Progress
    leader_history: tuple[tuple[int, str], ...]
    calls: int  # unanswered
    weight: int  # of the unanswered calls, in bytes
    refused: int  # calls rejected since it started
    citizen_reports: tuple[CitizenReport, ...]
    nodes: tuple[Node, ...]
    divergences: tuple[Divergence, ...] = ()
    reads_per_s: float | None = None  # reads answered by the citizens directly, if measured
    events: Rows = ()  # the last ones
    writes_held: str = ""  # why the coordinator holds writes back
    lost_values: int = 0  # large values of which no citizen has a copy
    lost_environments: dict[str, list[str]] = field(default_factory=dict)  # names, by the group
    stalled_s: float = 0.0  # for how long writes have waited while none was committed
    host_activity: dict[str, tuple[Any, ...]] = field(default_factory=dict)  # plain, by the host
    silent_hosts: dict[str, float] = field(default_factory=dict)  # for how many seconds
    starting_groups: tuple[str, ...] = ()  # those whose first hosts are starting
    blocked_steps: dict[str, str] = field(default_factory=dict)  # what one needs, by the group
    slow_citizens: tuple[tuple[Any, ...], ...] = ()  # see `SlowCitizen`
    unusable_files: dict[str, str] = field(default_factory=dict)  # where and why, by the citizen
    is_embedded: bool = False
    is_visited: bool = False  # whether only a command has opened the embedded island
    program_alarms: dict[str, str] = field(default_factory=dict)  # of an embedded island, by name
    foreign_files: dict[str, str] = field(default_factory=dict)  # one path, by node id
    distance: str = ""  # see `CoordinatorDistance.report`

    @property
    def stores(self) -> dict[str, BacklogCounts]:
        """The `stores` of the citizen that has applied the most."""
        known = {report.applied: report.stores for report in self.citizen_reports if report.stores}
        return known[max(known)] if known else {}

    @property
    def is_held(self) -> bool:
        """Whether the island is held, according to the citizen that has applied the most."""
        known = {report.applied: report.is_held for report in self.citizen_reports}
        return bool(known) and known[max(known)]

    @property
    def size(self) -> StateSize:
        """The latest quota that a citizen knows, and the sizes, which only a leader measures."""
        size = StateSize(None, {}, None, False)
        for each in sorted(self.citizen_reports, key=lambda report: report.applied):
            size = size._replace(quota_bytes=each.quota_bytes, full=each.is_full)
            if each.object_bytes is not None:
                size = size._replace(state_bytes=each.state_bytes, object_bytes=each.object_bytes)
        return size

    @property
    def groups(self) -> dict[str, Summary]:
        """The `stores` that are groups of durable actors."""
        found = {name: group_summary(name, backlog) for name, backlog in self.stores.items()}
        return {name: summary for name, summary in found.items() if summary is not None}


class Digests(NamedTuple):
    """The digests of the parts of a state at a position, see `Replica.digests`. `took_s` is the
    time that computing them took."""

    parts: dict[str, str]
    took_s: float


@formerly_promise
class Divergence(NamedTuple):
    """Citizens whose state of an object differs from that of the others at `position`. For `object`
    `""`, it is the state outside all objects.

    If `decided`, one copy has won: that of most citizens, or else the leader's. `citizens` have
    another one, and are replaced one by one. Otherwise there is no majority and the leader did not
    answer: `citizens` are all that were compared, and none is replaced.
    """

    position: Position
    object: str
    citizens: tuple[str, ...]
    decided: bool

    @property
    def promise(self) -> Position:
        """An alias of `position`."""
        return self.position

    def __str__(self) -> str:
        subject = repr(self.object) if self.object else "the answers and timers"
        problem = f"the replicas of {subject} disagree as of {self.position}"
        citizens = ", ".join(self.citizens)
        if self.decided:
            return f"{problem}; to be replaced: {citizens}"
        return f"{problem}, and no majority of {citizens} agrees"


class NodeClass(IntEnum):
    """How well a node suits a process that runs for good, the best first."""

    PLAIN = 0
    ACCELERATOR = 1
    """A node with an accelerator. It is expensive, so the autoscaler should release it when its own
    work is done."""
    SPOT = 2
    """A spot node. It can be taken away at any time, together with all others of its kind."""


class Node(NamedTuple):
    """A node of the cluster as Ray reports it: its id in hex, address, zone, total number of CPUs,
    and whether Ray is draining it, because it will be gone soon. Of its `resources`, those in
    `free` are not reserved. An `IslandReport` leaves out the last three fields."""

    id: str
    address: str
    zone: str
    cpus: float
    draining: bool = False
    is_spot: bool = False
    has_accelerators: bool = False
    is_head: bool = False
    labels: Mapping[str, str] = {}
    resources: Mapping[str, float] = {}
    free: Mapping[str, float] = {}

    def __hash__(self) -> int:
        return hash(self.id)

    @property
    def node_class(self) -> NodeClass:
        """The node's class. This is no field, because earlier releases could not load one."""
        if self.is_spot:
            return NodeClass.SPOT
        return NodeClass.ACCELERATOR if self.has_accelerators else NodeClass.PLAIN

    def brief(self) -> Node:
        """A copy for an `IslandReport`."""
        return self._replace(labels={}, resources={}, free={})

    def holds(self, num_cpus: float) -> bool:
        """Whether an actor that requests `num_cpus` CPUs can run on this node when it is empty."""
        return self.cpus + 1e-9 >= num_cpus


class InstallProgress(NamedTuple):
    """A citizen's progress in installing a snapshot. `doing` describes the current step; `""` if it
    installs none. `failures` counts the failed attempts, and `why` is the reason for the last.
    `read_bytes` grows as long as the copy advances."""

    doing: str
    failures: int
    why: str
    read_bytes: int = 0


pickle_by_fields(__name__)


def _with_returning_citizens(report: IslandReport) -> Progress:
    """The progress in this report, with that of the citizens that catch up after an absence. The
    government still lists them as caught up, so only they know."""
    progress = report.progress
    acclimated = () if progress.government is None else progress.government.acclimated
    for citizen in report.citizen_reports:
        if citizen.catch_up is not None and citizen.id in acclimated:
            doing, read_bytes = citizen.catch_up
            line = f"{citizen.id} {doing}"
            progress = replace(
                progress,
                shaped=False,
                underway=tuple(dict.fromkeys((*progress.underway, line))),
                copied_bytes=max(progress.copied_bytes, read_bytes),
            )
    return progress


def confirmed_progress(report: IslandReport) -> Progress:
    """The progress in this report, but `shaped` only if every voter has contributed to the report.
    Ray can take a second to report a death, so the coordinator alone may not know of one yet."""
    progress = _with_returning_citizens(report)
    if not progress.shaped or progress.government is None:
        return progress
    answered = {citizen.id for citizen in report.citizen_reports}
    voters = progress.government.parliament
    silent = [f"{id} does not answer" for id in voters if id not in answered]
    return replace(progress, shaped=not silent, underway=(*silent, *progress.underway))


keep_names(__name__)
