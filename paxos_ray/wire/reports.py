"""The reports that an island's processes make about themselves and each other."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import IntEnum
from typing import Any, NamedTuple

from paxos_ray.core import Entry
from paxos_ray.core.government import Government
from paxos_ray.core.log import NOTHING
from paxos_ray.core.messages import Register
from paxos_ray.core.position import Position
from paxos_ray.machines.actors.schema.answers import Summary, group_summary
from paxos_ray.machines.classes.recorded_failures import FailuresByEntry
from paxos_ray.machines.level import FIRST
from paxos_ray.machines.standard.backlog import BacklogCounts
from paxos_ray.released_names import keep_names
from paxos_ray.wire.events import Rows
from paxos_ray.wire.fields import pickle_by_fields
from paxos_ray.wire.settings import Settings, TargetSize

RayAddress = tuple[str, int]
"""The IP address and port of a process's Ray threads, which respond even if Python is busy."""


LineAddress = tuple[str, int, bytes]
"""The IP address and port where a process accepts lines, and the key that they require."""


class Identity(NamedTuple):
    """A citizen's identity.

    Attributes:
        republic: The cluster ID.
        cookie: The incarnation ID. For a founder, this equals the cluster ID.
        returns: Whether the citizen is restarting from its file.
        accepts_loss: Whether to start even if replayed calls have different outcomes than before.
    """

    id: str
    republic: str
    cookie: str
    founder: bool
    returns: bool = False
    accepts_loss: bool = False


class Holdings(NamedTuple):
    """The log and state that a citizen holds, as reported for a recovery or backup.

    Attributes:
        top: The end of its log.
        applied: The position of its application state.
        stateful: Whether its log continues from that state.
        register: The entries that it has accepted past its committed log.
        seen: The highest ballot or government number that it has seen.
        retirements: How many times it was asked to retire. It is retired if this is above 0.
        in_pieces: Unused. It reserves its position in the message.
        altered: How its state differs from the acknowledged state because a call had a different
            outcome during log replay. Empty if no call did.
        restoring: Whether it is the first citizen of an unfinished restore or recovery.
        is_held: See `Replica`.
        pending: See `Replica`. Set only while `restoring`.
    """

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
        """Whether the citizen has any application state, even if its log has since been reset."""
        return self.stateful or self.applied > NOTHING

    @property
    def retired(self) -> bool:
        """Whether the citizen has stopped participating in the island for a recovery."""
        return self.retirements > 0


class InitialState(NamedTuple):
    """The initial state for the first citizen of a recovered or restored island.

    Attributes:
        snapshot: The pickled snapshot, as a list of object references.
        entries: The log entries after the snapshot.
        number: The number of the first government.
        upto: The position of the last entry that the citizen must have.
        outcomes: The failed calls in those entries, where known.
        restoring: Whether the citizen receives its large values next. If so, it is not complete
            until `finish_restore`.
        hold: Whether the citizen calls `Replica.hold` after applying the entries.
        has_rows: Whether the parts of a state file precede the snapshot. If so, the snapshot is
            followed by pairs of entries and their outcomes, which come before `entries`.
    """

    snapshot: list[Any]
    entries: tuple[Entry, ...]
    number: int
    upto: Position = NOTHING
    outcomes: FailuresByEntry | None = None
    restoring: bool = False
    hold: bool = False
    has_rows: bool = False


class Introduction(NamedTuple):
    """A citizen's introduction to a coordinator that does not know it yet.

    Attributes:
        number: The number of its government, or 0 if it has none.
        arrived: Whether it has been added to the island.
        level: The feature level that a coordinator may raise the island to.
        ray_address: The address to probe to check whether its process is alive.
        in_pieces: Unused. It reserves its position in the message.
        line: Where it accepts lines.
        hands_over: Unused, like `in_pieces`.
        release: Its paxos_ray version.
        has_damage: See `EventList.has_damage`.
        highest_level: The highest feature level that it supports.
        keeps_level: Whether it keeps the island at `level`. See `citizen.kept_level`.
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
    highest_level: int = 0
    keeps_level: bool = False

    @property
    def place(self) -> str:
        """The address of the citizen's node, or its ID if the address is unknown."""
        return self.node if self.ray_address is None else self.ray_address[0]


class DeputyReport(NamedTuple):
    """An idle deputy's report.

    Attributes:
        citizens: The IDs of the citizens that it knows and has called.
        line: Where it accepts lines.
        release: Its paxos_ray version.
    """

    citizens: tuple[str, ...]
    line: LineAddress | None
    release: str | None = None


class CitizenReport(NamedTuple):
    """A citizen's contribution to `Island.status`.

    `CitizenStatus` documents the fields that the two classes share (see `REPORTED` in
    `island.status`). A new field must come last in both. The remaining fields describe the whole
    island, and `IslandReport` takes them from the best-informed citizen.

    Attributes:
        stores: The `summary` of each durable actor group by name, plus the `backlog` of messages to
            objects under the empty name. These are plain values that any release can read.
        catch_up: The `doing` and `read_bytes` of the citizen's `InstallProgress`. Set while it is
            reading a kept log, or waiting for or installing a state.
        level: The feature level of its state.
        offered_level: See `Introduction.level`.
        keeps_level: See `Introduction`.
        unattended_s: How long ago the latest long period began and ended in which no relay gave
            the citizen a turn.
        disk_problem: Why its directory cannot be written, apart from a lack of space.
        python_needs: See `PythonNeeds.found`.
    """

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
    install_error: str = ""  # the most recent failure's error
    scrub_pending_s: float | None = None
    scrub_problem: str | None = None
    release: str | None = None
    level: int | None = None
    offered_level: int | None = None
    keeps_level: bool = False
    unattended_s: tuple[float, float] | None = None
    disk_problem: str = ""
    python_needs: tuple[str, ...] = ()


class SlowCitizen(NamedTuple):
    """A citizen that is much slower than the others, with the reason in `why`.

    `is_distant` means that the network is the only cause. `IslandReport` stores this as a plain
    tuple.
    """

    id: str
    node: str
    why: str
    is_distant: bool = False


class StateSize(NamedTuple):
    """The size and quota of an island's state. `IslandStatus` documents the fields."""

    state_bytes: int | None
    object_bytes: dict[str, int]
    quota_bytes: int | None
    full: bool


class Sample(NamedTuple):
    """One second of an island's activity.

    Write latency is measured from arrival at the coordinator to the response, and is None if there
    were no writes.

    Attributes:
        time: The end of the interval, in seconds since the epoch.
        writes_per_s: The rate of write calls.
        reads_per_s: The rate of read calls, at all consistency levels.
        latency_p50_s: The median write latency.
        latency_max_s: The maximum write latency, including writes that are still pending.
        lag: How many entries the slowest citizen is behind.
    """

    time: float
    writes_per_s: float
    reads_per_s: float
    latency_p50_s: float | None
    latency_max_s: float | None
    lag: int


@dataclass(frozen=True, slots=True)
class Progress:
    """An island's progress toward its target size.

    `samples`, `events` and `environment` are unused. They reserve their positions in the message.

    Attributes:
        shaped: Whether the island has reached its target size.
        underway: Describes which citizens are being added or removed, and what they are waiting
            for.
        news: A change counter. Pass it back to wait for the next change.
        line: Where the coordinator accepts lines.
        founder_error: The error that kept a new island's first citizen from starting, if any.
        copied_bytes: The progress of the state copy that is furthest along.
        to_renew: The citizens that a renewal has yet to replace.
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
    to_renew: tuple[str, ...] | None = None


@dataclass(frozen=True, slots=True)
class IslandReport:
    """The coordinator's part of `Island.status`, including the responding citizens' reports."""

    pid: int
    node: str
    progress: Progress
    leader_history: tuple[tuple[int, str], ...]
    calls: int  # the number of pending calls
    weight: int  # the size of the pending calls, in bytes
    refused: int  # calls rejected since the coordinator started
    citizen_reports: tuple[CitizenReport, ...]
    nodes: tuple[Node, ...]
    divergences: tuple[Divergence, ...] = ()
    reads_per_s: float | None = None  # reads served directly by citizens, if measured
    events: Rows = ()  # the most recent events
    writes_held: str = ""  # why the coordinator is holding back writes
    lost_values: int = 0  # large values that no citizen has a copy of
    lost_environments: dict[str, list[str]] = field(default_factory=dict)  # group -> names
    stalled_s: float = 0.0  # how long writes have been waiting without a commit
    host_activity: dict[str, tuple[Any, ...]] = field(default_factory=dict)  # host -> plain tuple
    silent_hosts: dict[str, float] = field(default_factory=dict)  # host -> seconds of silence
    starting_groups: tuple[str, ...] = ()  # groups whose first hosts are starting
    blocked_steps: dict[str, str] = field(default_factory=dict)  # group -> what a step needs
    slow_citizens: tuple[tuple[Any, ...], ...] = ()  # see `SlowCitizen`
    unusable_files: dict[str, str] = field(default_factory=dict)  # citizen -> where and why
    is_embedded: bool = False
    is_visited: bool = False  # whether the embedded island was opened only by a command
    # The alarms of an embedded island or an acting deputy, by name.
    program_alarms: dict[str, str] = field(default_factory=dict)
    foreign_files: dict[str, str] = field(default_factory=dict)  # node ID -> one path
    distance: str = ""  # see `CoordinatorDistance.report`
    release: str | None = None  # the coordinator's paxos_ray version
    old_package: str = ""  # why a node's release was recently too old for a new citizen
    deputy_node: str | None = None  # None unless the deputy has responded
    deputy_release: str | None = None
    second_deputy_node: str | None = None
    second_deputy_release: str | None = None
    # The IP address of each citizen or deputy that only this relay cannot reach, by ID or name.
    broken_links: dict[str, str] = field(default_factory=dict)
    recent_elections: int = 0  # see `Narrator.recent_elections`
    head_silent_s: float = 0.0  # see `Nodes.head_silent_s`
    dead_citizens: tuple[str, ...] = ()  # the government's citizens that Ray has declared dead
    has_lost_all_citizens: bool = False  # whether a restarted coordinator found none alive
    disk_problems: dict[str, str] = field(default_factory=dict)  # node ID -> `Disks.problems`
    is_growth_planned: bool = False  # whether missing citizens were requested rather than lost

    @property
    def level(self) -> int | None:
        """The island's feature level, or None if no citizen has reported it."""
        return max((each.level for each in self.citizen_reports if each.level), default=None)

    @property
    def keeps_level(self) -> bool:
        """Whether a citizen keeps the island at its current feature level."""
        level = self.level
        return any(
            each.keeps_level and each.offered_level == level for each in self.citizen_reports
        )

    @property
    def stores(self) -> dict[str, BacklogCounts]:
        """The `stores` reported by the most up-to-date citizen."""
        known = {report.applied: report.stores for report in self.citizen_reports if report.stores}
        return known[max(known)] if known else {}

    @property
    def is_held(self) -> bool:
        """Whether the island is held, according to the most up-to-date citizen."""
        known = {report.applied: report.is_held for report in self.citizen_reports}
        return bool(known) and known[max(known)]

    @property
    def size(self) -> StateSize:
        """The latest quota that any citizen knows, and the sizes, which only a leader measures."""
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
    """The digests of a state's parts at one position. See `Replica.digests`.

    `took_s` is how long they took to compute.
    """

    parts: dict[str, str]
    took_s: float


class Divergence(NamedTuple):
    """A disagreement between citizens about an object's state.

    Attributes:
        position: The log position at which the states differ.
        object: The object's name, or `""` for the state that is outside all objects.
        citizens: If `decided`, the citizens whose copies lost, which are replaced one at a time.
            Otherwise, all citizens that were compared, none of which is replaced.
        decided: Whether one copy won: the copy that most citizens have or, failing that, the
            leader's. False if there is no majority and the leader did not respond.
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
        subject = repr(self.object) if self.object else "method results and timers"
        problem = f"the replicas of {subject} disagree as of {self.position}"
        citizens = ", ".join(self.citizens)
        if self.decided:
            return f"{problem}; to be replaced: {citizens}"
        return f"{problem}, and no majority of {citizens} agrees"


class NodeClass(IntEnum):
    """How suitable a node is for a long-running process, from best to worst."""

    PLAIN = 0
    ACCELERATOR = 1
    """An accelerator node. These are expensive, so the autoscaler should be able to release one
    when its own work is done.
    """
    SPOT = 2
    """A spot node. It can be reclaimed at any time, along with all other nodes of its kind."""


class Node(NamedTuple):
    """A cluster node, as reported by Ray.

    `IslandReport` omits the last three fields.

    Attributes:
        id: The node ID, in hex.
        cpus: The total number of CPUs.
        draining: Whether Ray is draining the node because it is about to be removed.
        free: The part of `resources` that is not reserved.
    """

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
        """The node's class. Not a field, because earlier releases could not unpickle it."""
        if self.is_spot:
            return NodeClass.SPOT
        return NodeClass.ACCELERATOR if self.has_accelerators else NodeClass.PLAIN

    def brief(self) -> Node:
        """Return a trimmed copy for an `IslandReport`."""
        return self._replace(labels={}, resources={}, free={})

    def holds(self, num_cpus: float) -> bool:
        """Return whether an actor that requests `num_cpus` CPUs fits on this node when empty."""
        return self.cpus + 1e-9 >= num_cpus


class InstallProgress(NamedTuple):
    """A citizen's progress in installing a snapshot.

    Attributes:
        doing: Describes the current step, or is `""` if no snapshot is being installed.
        failures: The number of failed attempts.
        why: The reason for the most recent failure.
        read_bytes: Increases as long as the copy is making progress.
    """

    doing: str
    failures: int
    why: str
    read_bytes: int = 0


pickle_by_fields(__name__)


def _with_returning_citizens(report: IslandReport) -> Progress:
    """Return the report's progress, including citizens that are catching up after an absence.

    The government still lists these citizens as caught up, so only they know that they are not.
    """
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
    """Return the report's progress, with `shaped` set only if every voter responded.

    Ray can take a second to report a death, so the coordinator may not know about one yet.
    """
    progress = _with_returning_citizens(report)
    if not progress.shaped or progress.government is None:
        return progress
    answered = {citizen.id for citizen in report.citizen_reports}
    voters = progress.government.parliament
    silent = [f"{id} is not responding" for id in voters if id not in answered]
    return replace(progress, shaped=not silent, underway=(*silent, *progress.underway))


keep_names(__name__)
