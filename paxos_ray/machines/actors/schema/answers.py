"""The actor store's responses and events.

They are sent as plain values, like the rows in `rows`. Types that contain other rows provide
`plain` and `parse` for the conversion.
"""

from collections.abc import Sequence
from typing import (
    TYPE_CHECKING,
    Any,
    Final,
    Literal,
    NamedTuple,
    NotRequired,
    Self,
    TypedDict,
    cast,
)

from paxos_ray.machines.actors.schema.retention_rows import (
    RetentionSummary,
)
from paxos_ray.machines.actors.schema.rows import (
    Mail,
    Plain,
    StoredReplies,
    TurnName,
    fields_of,
    named,
    parser_of,
    plain,
)
from paxos_ray.machines.standard.backlog import BacklogCounts
from paxos_ray.machines.values.paged_snapshot import Fields

if TYPE_CHECKING:  # a starter imports this module, and needs none of these
    from paxos_ray.machines.actors.schema.limit_rows import LimitDetails, LimitUse
    from paxos_ray.machines.actors.schema.run_rows import RunPage, RunRecord, VersionUse
    from paxos_ray.machines.actors.schema.step_rows import AttemptName, AttemptRecord, StepDeaths

# -- for hosts --------------------------------------------------------------------------------

HOSTS_CHANGED: Final = ("hosts",)
"""A keyless event that tells hosts to recheck their slots."""


class MailEvent(NamedTuple):
    """Notifies a slot's owner of message `number`. `mail` is omitted if it is large."""

    slot: int
    number: int
    mail: Mail | None

    def plain(self) -> Fields:
        """Convert to the wire format."""
        return self.slot, self.number, *(self.mail or ())

    @classmethod
    def parse(cls, event: Fields) -> Self:
        """Parse the output of `plain`."""
        slot, number, *mail = event
        return cls(slot, number, Mail._make(mail) if mail else None)


NEW_ACTOR: Final = "new actor"


def new_actors_of(host: str) -> str:
    """Return the key for a host's `NewActorEvent`s. Earlier releases do not watch it."""
    return f"{NEW_ACTOR} {host}"


class NewActorEvent(NamedTuple):
    """The data that a host would otherwise read to start a run on a new actor.

    Follows the start's `MailEvent`, and is prefixed with the marker `NEW_ACTOR`. `commits` is the
    slot's commit count in `epoch` at that point.
    """

    slot: int
    epoch: int
    commits: int
    key: str
    id: str
    method: str
    is_outdated: bool
    admits_runs: bool


class StartHints(NamedTuple):
    """Group-wide flags that a host reads when it starts a run.

    Attributes:
        admits_runs: Whether the group admits runs without a limit.
        has_attributes: Whether any run or message has attributes, such as a tenant.
    """

    admits_runs: bool
    has_attributes: bool


class CommitResult(NamedTuple):
    """The store's response to a commit.

    Attributes:
        accepted: The slots whose commits were accepted.
        ended: The callers whose sessions have ended.
        full: The stores that are full. See `IslandServices.full`.
        overruled: The runs whose early activations were overruled.
        sparse: The slots and keys of the actors whose changed items left a sparse pack.

    The last two fields are omitted if they are empty and last.
    """

    accepted: list[int]
    ended: list[str]
    full: dict[str, int]
    overruled: Sequence[tuple[str, str]] = ()
    sparse: Sequence[tuple[int, str]] = ()


class ClaimedSlot(NamedTuple):
    """A slot that a host has just claimed. See `hosts.Slot`."""

    slot: int
    epoch: int
    last_message: int
    suspicious_until: int
    starts: dict[TurnName, int]
    last_at_crash: int = 0


class LoadedActor(NamedTuple):
    """A `StoredState` plus the ID of the `run` that occupies the actor.

    `has_failed_run` is true if a pinned run is waiting for a retry. Trailing empty fields are not
    sent.
    """

    state: bytes = b""
    version: int = 0
    timers: bytes = b""
    run: str = ""
    has_failed_run: bool = False


class LoadedStart(NamedTuple):
    """Everything that a host needs to start a run.

    Attributes:
        actor: A `LoadedActor`, or None. True if the host asked for creations and one is waiting.
        run: A `RunPage` without rows, or None.
        is_outdated: Whether the slot's owner runs outdated code.
    """

    actor: Plain[LoadedActor] | Literal[True] | None
    run: Plain[RunPage] | None
    is_outdated: bool


class Owner(NamedTuple):
    """The host that owns a slot (empty if none) and the slot's epoch."""

    host: str
    epoch: int


class SlotView(NamedTuple):
    """A slot that a host owns, or that is `assigned` to it."""

    slot: int
    assigned: str
    owner: str
    epoch: int
    last_message: int


class HostView(NamedTuple):
    """The slots relevant to a host, and the stores that are full."""

    slots: list[SlotView]
    full: dict[str, int]

    def plain(self) -> Fields:
        """Convert to the wire format."""
        return plain(self.slots), self.full

    @classmethod
    def parse(cls, answer: Plain[Any]) -> Self:
        """Parse the output of `plain`."""
        slots, full = fields_of(answer)
        return cls(named(SlotView, slots), full)


class RepliesPage(NamedTuple):
    """A caller's low-water `mark` in a slot and a page of its stored replies."""

    mark: int
    commits: list[StoredReplies]
    is_last: bool

    def plain(self) -> Fields:
        """Convert to the wire format."""
        return self.mark, plain(self.commits), self.is_last

    @classmethod
    def parse(cls, answer: Plain[Any]) -> Self:
        """Parse the output of `plain`."""
        mark, commits, is_last = fields_of(answer)
        return cls(mark, named(StoredReplies, commits), is_last)


class MailPage(NamedTuple):
    """A page of a slot's `messages`, by number.

    On the last page, `last_message` is the highest number that the slot has assigned. Otherwise it
    is None.
    """

    messages: dict[int, Mail]
    last_message: int | None

    def plain(self) -> Fields:
        """Convert to the wire format."""
        return [(number, *mail) for number, mail in self.messages.items()], self.last_message

    @classmethod
    def parse(cls, answer: Plain[Any]) -> Self:
        """Parse the output of `plain`."""
        rows, last_message = fields_of(answer)
        return cls({number: Mail._make(mail) for number, *mail in rows}, last_message)


class StoredResult(NamedTuple):
    """The digest and reply of the call that used an idempotency key."""

    digest: bytes
    reply: bytes


# -- for programs and the coordinator -----------------------------------------------------------


class ListedTimer(NamedTuple):
    """A timer, or a delayed message if `name` is empty.

    `due_ms` is wall-clock time if `is_wall_time` is true, and log time otherwise.
    """

    name: str
    method: str
    is_wall_time: bool
    due_ms: int
    every_ms: int | None


class TimerCall(NamedTuple):
    """A timer's call to the actor `key`, or a delayed message if `name` is empty."""

    key: str
    id: int
    name: str
    method: str
    payload: bytes


class ListedMessage(NamedTuple):
    """A waiting message and its number of failed `attempts`."""

    method: str
    attempts: int
    payload: bytes


class Inspection(TypedDict):
    """The result of inspecting an actor.

    `state` and `version` are None if the actor does not exist. `clock` is wall time minus log time,
    if known.
    """

    state: bytes | None
    version: int | None
    host: str
    timers: list[Plain[ListedTimer]]
    clock: int | None
    messages: list[Plain[ListedMessage]]
    ids: NotRequired[list[str]]  # the message IDs; since 0.8
    collections: NotRequired[dict[int, int]]  # size in bytes, by number; since 0.9
    run: NotRequired[str]  # see `LoadedActor`; since 0.9
    crons: NotRequired[list[bytes | None]]  # each timer's packed cron expression; since 0.12
    skipped: NotRequired[dict[str, bytes]]  # from `pack_times`, by timer name; omitted if empty


class HostSummary(NamedTuple):
    """A host, and how many `slots` it owns. Its `node` is empty until it has joined."""

    id: str
    version: int
    node: str
    pid: int
    slots: int


class StartError(NamedTuple):
    """Why a host with this `version` of the code could not start."""

    version: int
    error: str


HostsSummary = TypedDict(
    "HostsSummary",
    {
        "class": str,
        "version": int,
        "wanted": int,
        "declared": int,  # the host count that a program last declared with the class
        "hosts": list[Plain[HostSummary]],
        "settled": bool,
        "error": Plain[StartError] | None,
        "source": NotRequired[str],  # the digest of the files, if the code is from source
        "is_refused": NotRequired[bool],  # there is an `error`, and no host has ever served
    },
)
_Contents = TypedDict(
    "_Contents", {"actors": int, "timers": int, "failed migrations": dict[str, str]}
)


class Blockage(NamedTuple):
    """Parent runs that fill `max_runs` while their descendants wait for it.

    Attributes:
        parents: The number of such parents.
        examples: Tuples of a parent's key and ID and its descendant's key and ID.
        since_ms: Every parent has had a waiting descendant since at least this wall-clock time.
    """

    parents: int
    examples: list[tuple[str, str, str, str]]
    since_ms: int


class LimitsSummary(TypedDict, total=False):
    """The limit fields of `Summary` (since 0.12)."""

    max_runs: Plain[LimitUse]  # if the group has that limit
    limits: dict[str, Plain[LimitUse]]
    blockage: Plain[Blockage]  # if there is one; since 0.13
    blocked_tenant: str  # set if the blockage affects only this tenant's bound; since 0.13
    limit_details: dict[str, Plain[LimitDetails]]  # for limits that need them; since 0.13
    departed: list[str]  # hosts that hold permits but are not in `hosts`


class VersionsSummary(TypedDict, total=False):
    """The run version fields of `Summary` (since 0.13)."""

    versions: dict[int, Plain[VersionUse]]  # for each version that has runs
    is_paused_pinned: bool  # whether the latest paused run is pinned
    unshared_models: list[str]  # if a run is paused, the modules that pinned code cannot import


class Summary(HostsSummary, BacklogCounts, LimitsSummary, VersionsSummary, _Contents):
    """A summary of an actor group. `ActorsStatus` documents the fields."""

    held: NotRequired[bool]  # whether the island is held; since 0.8
    alarms: NotRequired[list[str]]  # since 0.8
    dismissed: NotRequired[list[str]]  # since 0.8
    size: NotRequired[int]  # see `ActorStore.size_bytes`; since 0.9
    runs: NotRequired[dict[str, int]]  # keyed by state; since 0.9
    stuck: NotRequired[list[Plain[RunRecord]]]  # the latest paused and failed run
    failures: NotRequired[int]  # total run failures, if any; since 0.13
    retention: NotRequired[dict[str, Plain[RetentionSummary]]]  # since 0.14
    delivered: NotRequired[int]  # failed runs whose errors steps received; since 0.14
    detached: NotRequired[int]  # the number of attempts at detached steps, if there are any
    # The `ActorSteps` methods with the same names describe these two fields.
    without_node: NotRequired[tuple[int, Plain[AttemptName], Plain[AttemptRecord]] | None]
    dying: NotRequired[tuple[int, str, str, Plain[StepDeaths]] | None]


def group_summary(name: str, backlog: BacklogCounts) -> Summary | None:
    """Return a report entry as a full summary if it has a `name` and so is a group."""
    return cast(Summary, backlog) if name else None


def retention_in(summary: Summary) -> dict[str, RetentionSummary]:
    """Return the retention periods by name; empty if an earlier release sent `summary`."""
    times = summary.get("retention", {})
    return {name: parser_of(RetentionSummary)(fields) for name, fields in times.items()}


def hosts_in(summary: HostsSummary) -> list[HostSummary]:
    """Return a group's hosts."""
    return named(HostSummary, summary["hosts"])


def start_error_in(summary: HostsSummary) -> StartError | None:
    """Return the error that kept a group's last host from starting, if any."""
    return None if summary["error"] is None else parser_of(StartError)(summary["error"])
