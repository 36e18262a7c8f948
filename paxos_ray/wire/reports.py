"""What the processes of an island report about themselves and each other."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from paxos_ray.core import Entry
from paxos_ray.core.government import Government
from paxos_ray.core.log import NOTHING
from paxos_ray.core.messages import Register
from paxos_ray.core.position import Position
from paxos_ray.core.renamed import formerly_promise
from paxos_ray.machines import FIRST
from paxos_ray.machines.classes.recorded_failures import FailuresByEntry
from paxos_ray.released_names import keep_names
from paxos_ray.wire.fields import versioned
from paxos_ray.wire.settings import Settings, TargetSize

RayAddress = tuple[str, int]
"""IP address and port at which Ray's own threads answer for a process, even if its interpreter is
busy."""


LineAddress = tuple[str, int, bytes]
"""IP address and port at which a process accepts lines, and the key for them."""


class Identity(NamedTuple):
    """Identifies a citizen: its id, the cluster id (`republic`) and its incarnation id (`cookie`).
    For a founder, these two are equal. `returns` says that it has a file to go on with. With
    `accepts_loss`, it starts even if calls in the log have other outcomes than before."""

    id: str
    republic: str
    cookie: str
    founder: bool
    returns: bool = False
    accepts_loss: bool = False


class Holdings(NamedTuple):
    """What a citizen has, as asked for in a recovery.

    - `top`: the end of its log.
    - `register`: the entries it has accepted beyond its committed log.
    - `applied`: the position of its application state.
    - `stateful`: whether its log continues from that state.
    - `seen`: the highest number of a ballot or government that it knows.
    - `retirements`: how often it was asked to retire; it is retired if that is above 0.
    - `in_pieces`: whether it can send and receive snapshots in pieces.
    - `altered`: how its state differs from what was acknowledged, because a call had another
      outcome in the replay of its log; empty if none had.
    - `restoring`: whether it is the first citizen of an unfinished restore or recovery.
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

    @property
    def has_state(self) -> bool:
        """Whether it has an application state, even if its log has restarted since."""
        return self.stateful or self.applied > NOTHING

    @property
    def retired(self) -> bool:
        """Whether it no longer takes part."""
        return self.retirements > 0


class InitialState(NamedTuple):
    """What the first citizen of a recovered island starts with: a pickled snapshot as object
    references in a list, the log entries after it, the number of its first government, and the
    position of the last entry that it must have.

    `outcomes` has the failed calls of those entries, as far as they are known. With `restoring`, it
    gets its large values next, and is complete only after `finish_restore`."""

    snapshot: list[Any]
    entries: tuple[Entry, ...]
    number: int
    upto: Position = NOTHING
    outcomes: FailuresByEntry | None = None
    restoring: bool = False


class Introduction(NamedTuple):
    """How a citizen introduces itself to a coordinator that does not know it.

    - `number`: that of its government; 0 if it has none.
    - `arrived`: whether it has been added to the island.
    - `level`: the highest feature level that it supports.
    - `ray_address`: the address at which to check whether its process lives.
    - `in_pieces`: whether it can send and receive snapshots in pieces.
    - `line`: where it accepts lines.
    - `hands_over`: whether it has the method `hand_over`.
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


class DeputyReport(NamedTuple):
    """What an idle deputy says of itself: the ids of the citizens that it was told of and has
    called, and where it accepts lines."""

    citizens: tuple[str, ...]
    line: LineAddress | None


class CitizenReport(NamedTuple):
    """A citizen's state for `Island.status`. `digest` is that of its application state at
    `applied`.

    Weights are in bytes: `log_weight` of its log, `queue_weight` of its queued proposals,
    `stream_weight` of the latest entries kept for streams, which can start after `stream_from`, and
    `event_weight` of the latest events, kept since `events_from`.

    If the island is stored, `storage_file` is the path of the citizen's file, and `storage_bytes`
    its size. `storage_lag` entries of the log are not in it yet. `checkpoint` is the position of
    the application's state in it.

    The citizen that writes the archive says up to which position it has `archived` the log, by how
    many seconds the archive is behind, and what the problem is, if there is one.

    Since its start, the citizen has answered `reads` without the leader, and has written to its
    disk `storage_writes` times. There are `sessions` open sessions.

    If a method does not return, `stuck_method` has been running on `stuck_object` for `stuck_s`
    seconds.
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


@dataclass(frozen=True, slots=True)
class Progress:
    """How far an island is from its target size; `shaped` if it has reached it.

    `underway` says in words which citizens are being added or removed, and what that waits for.
    `news` is the number to pass for being told of the next change. `line` is where the coordinator
    accepts lines.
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


class Digests(NamedTuple):
    """The digests of the parts of a state at a position, see `Replica.digests`. `took_s` is how
    long they took to compute, in seconds."""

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
        """The same as `position`."""
        return self.position

    def __str__(self) -> str:
        subject = repr(self.object) if self.object else "the answers and timers"
        found = f"the replicas of {subject} disagree as of {self.position}"
        citizens = ", ".join(self.citizens)
        if self.decided:
            return f"{found}; to be replaced: {citizens}"
        return f"{found}, and no majority of {citizens} agrees"


class Node(NamedTuple):
    """A node of the cluster as Ray reports it: its id in hex, address, zone, total number of CPUs,
    and whether Ray is draining it, because it will be gone soon."""

    id: str
    address: str
    zone: str
    cpus: float
    draining: bool = False

    def holds(self, num_cpus: float) -> bool:
        """Whether an actor that requests `num_cpus` CPUs can run on this node when it is empty."""
        return self.cpus + 1e-9 >= num_cpus


class InstallProgress(NamedTuple):
    """A citizen's progress with installing a snapshot: in words, `""` if it installs none; how
    often installing has failed, and the last reason."""

    doing: str
    failures: int
    why: str


versioned(__name__)


def confirmed_progress(report: IslandReport) -> Progress:
    """The progress in this report, which is `shaped` only if every voter has answered for it. Ray
    can take a second to report a death, so the coordinator alone may not know of one yet."""
    progress = report.progress
    if not progress.shaped or progress.government is None:
        return progress
    answered = {citizen.id for citizen in report.citizen_reports}
    voters = progress.government.parliament
    silent = [f"{id} does not answer" for id in voters if id not in answered]
    return replace(progress, shaped=not silent, underway=(*silent, *progress.underway))


keep_names(__name__)
