"""The answers and events of the store of durable actors.

They are sent as plain values, as the rows of `rows` are. Those that contain other rows have
`plain` and `parse` for that.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple, NotRequired, Self, TypedDict, cast

from paxos_ray.machines.actors.schema.retention_rows import (
    RetentionSummary,
)
from paxos_ray.machines.actors.schema.rows import Mail, StoredReplies, TurnName, named, plain
from paxos_ray.machines.standard.backlog import BacklogCounts
from paxos_ray.machines.values.paged_snapshot import Fields

# -- for hosts --------------------------------------------------------------------------------

HOSTS_CHANGED: Final = ("hosts",)
"""The event, without a key, after which hosts should look at their slots again."""


class MailEvent(NamedTuple):
    """Tells the owner of a slot of its message with this `number`. A large `mail` is left out."""

    slot: int
    number: int
    mail: Mail | None

    def plain(self) -> Fields:
        """The event as it is published."""
        return self.slot, self.number, *(self.mail or ())

    @classmethod
    def parse(cls, event: Fields) -> Self:
        """The inverse of `plain`."""
        slot, number, *mail = event
        return cls(slot, number, Mail._make(mail) if mail else None)


NEW_ACTOR: Final = "new actor"


def new_actors_of(host: str) -> str:
    """The key of a host's `NewActorEvent`s. Hosts of earlier releases do not watch it."""
    return f"{NEW_ACTOR} {host}"


class NewActorEvent(NamedTuple):
    """Follows the `MailEvent` of a start whose actor does not exist, and has what the host would
    read for that run. The slot had had this many `commits` in its `epoch`. The event is sent after
    the mark `NEW_ACTOR`."""

    slot: int
    epoch: int
    commits: int
    key: str
    id: str
    method: str
    is_outdated: bool
    admits_runs: bool


class StartHints(NamedTuple):
    """What a host reads with the start of a run: whether the group `admits_runs` without a limit,
    and whether any run or message in it `has_attributes`, such as a tenant."""

    admits_runs: bool
    has_attributes: bool


class CommitResult(NamedTuple):
    """The slots whose commits were `accepted`, the callers whose sessions have `ended`, and the
    stores that are `full`: see `IslandServices.full`. The runs whose early activations were
    `overruled` are only sent if there are any."""

    accepted: list[int]
    ended: list[str]
    full: dict[str, int]
    overruled: Sequence[tuple[str, str]] = ()


class ClaimedSlot(NamedTuple):
    """A slot that a host has just claimed: see `hosts.Slot`."""

    slot: int
    epoch: int
    last_message: int
    suspicious_until: int
    starts: dict[TurnName, int]
    last_at_crash: int = 0


class LoadedActor(NamedTuple):
    """A `StoredState`, and the id of the `run` that occupies the actor. It `has_failed_run` if a
    pinned one waits for a retry. Empty fields at the end are not sent."""

    state: bytes = b""
    version: int = 0
    timers: bytes = b""
    run: str = ""
    has_failed_run: bool = False


class LoadedStart(NamedTuple):
    """All that a host needs to start a run: a `LoadedActor` or None, a `RunPage` without rows or
    None, and whether the code of the slot's owner `is_outdated`."""

    actor: Fields | None
    run: Fields | None
    is_outdated: bool


class Owner(NamedTuple):
    """The host that owns a slot, or an empty text, and the slot's epoch."""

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
    """The slots that concern a host, and the stores that are `full`."""

    slots: list[SlotView]
    full: dict[str, int]

    def plain(self) -> Fields:
        """The answer as it is sent."""
        return plain(self.slots), self.full

    @classmethod
    def parse(cls, answer: Fields) -> Self:
        """The inverse of `plain`."""
        slots, full = answer
        return cls(named(SlotView, slots), full)


class RepliesPage(NamedTuple):
    """A caller's low-water `mark` in a slot, and the next of its stored replies there."""

    mark: int
    commits: list[StoredReplies]
    is_last: bool

    def plain(self) -> Fields:
        """The answer as it is sent."""
        return self.mark, plain(self.commits), self.is_last

    @classmethod
    def parse(cls, answer: Fields) -> Self:
        """The inverse of `plain`."""
        mark, commits, is_last = answer
        return cls(mark, named(StoredReplies, commits), is_last)


class MailPage(NamedTuple):
    """The next `messages` of a slot, by their numbers. If no others wait, `last_message` is the
    highest number that the slot has given; else it is None."""

    messages: dict[int, Mail]
    last_message: int | None

    def plain(self) -> Fields:
        """The answer as it is sent."""
        return [(number, *mail) for number, mail in self.messages.items()], self.last_message

    @classmethod
    def parse(cls, answer: Fields) -> Self:
        """The inverse of `plain`."""
        rows, last_message = answer
        return cls({number: Mail._make(mail) for number, *mail in rows}, last_message)


class StoredResult(NamedTuple):
    """The digest of the call that has used an idempotency key, and its reply."""

    digest: bytes
    reply: bytes


# -- for programs and the coordinator -----------------------------------------------------------


class ListedTimer(NamedTuple):
    """A timer, or a delayed message if it has no `name`. It is due at `due_ms` of the wall clock if
    it `is_wall_time`, and else of log time."""

    name: str
    method: str
    is_wall_time: bool
    due_ms: int
    every_ms: int | None


class TimerCall(NamedTuple):
    """The call of a timer of the actor `key`, or a delayed message if it has no `name`."""

    key: str
    id: int
    name: str
    method: str
    payload: bytes


class ListedMessage(NamedTuple):
    """A message that waits, after this many failed `attempts`."""

    method: str
    attempts: int
    payload: bytes


class Inspection(TypedDict):
    """One actor. `state` and `version` are None if it does not exist. `clock` is the wall time
    minus the log time, if that is known."""

    state: bytes | None
    version: int | None
    host: str
    timers: list[Fields]  # of `ListedTimer`
    clock: int | None
    messages: list[Fields]  # of `ListedMessage`
    ids: NotRequired[list[str]]  # of these messages, from release 0.8 on
    collections: NotRequired[dict[int, int]]  # their bytes by number, from release 0.9 on
    run: NotRequired[str]  # see `LoadedActor`; likewise
    crons: NotRequired[list[bytes | None]]  # of the timers, packed; from release 0.12 on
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
        "declared": int,  # the number of hosts that a program has last passed with the class
        "hosts": list[Fields],  # see `hosts_in`
        "settled": bool,
        "error": Fields | None,  # see `start_error_in`
        "source": NotRequired[str],  # the digest of the files, if the code is from source
        "is_refused": NotRequired[bool],  # there is an `error`, and no host has ever served
    },
)
_Contents = TypedDict(
    "_Contents", {"actors": int, "timers": int, "failed migrations": dict[str, str]}
)


class _Hold(TypedDict, total=False):
    held: bool  # whether the island is held; releases up to 0.7 leave it out


class Blockage(NamedTuple):
    """A number of `parents` fill `max_runs`, and each has had a descendant that waits for this
    limit since `since_ms` of the wall clock, or longer. The `examples` have the key and the id of a
    parent, and those of its descendant."""

    parents: int
    examples: list[tuple[str, str, str, str]]
    since_ms: int


class LimitsSummary(TypedDict, total=False):
    """The part of `Summary` about limits; from release 0.12 on."""

    max_runs: Fields  # its `LimitUse`, if the group has that limit
    limits: dict[str, Fields]  # likewise, by name
    blockage: Fields  # a `Blockage`, if there is one; from release 0.13 on
    blocked_tenant: str  # if that concerns only the bound of this tenant; likewise
    limit_details: dict[str, Fields]  # the `LimitDetails` of those that need them; likewise
    departed: list[str]  # the hosts with permits that are not among its `hosts`


class VersionsSummary(TypedDict, total=False):
    """The part of `Summary` about the code of runs; from release 0.13 on."""

    versions: dict[int, Fields]  # the `VersionUse` of each that has runs
    is_paused_pinned: bool  # whether the latest paused run is pinned
    unshared_models: list[str]  # if a run is paused, the modules that pinned code cannot import


class Summary(HostsSummary, BacklogCounts, LimitsSummary, VersionsSummary, _Contents, _Hold):
    """A group of actors: `ActorsStatus` describes its fields."""

    alarms: NotRequired[list[str]]  # from release 0.8 on
    dismissed: NotRequired[list[str]]  # likewise
    size: NotRequired[int]  # see `ActorStore.size_bytes`; from release 0.9 on
    runs: NotRequired[dict[str, int]]  # by state; likewise
    stuck: NotRequired[list[Fields]]  # the `RunRecord` of the latest paused and failed run
    failures: NotRequired[int]  # how often a run has failed, if ever; from release 0.13 on
    retention: NotRequired[dict[str, Fields]]  # see `retention_in`; from release 0.14 on
    delivered: NotRequired[int]  # the failed runs whose errors steps have got; from release 0.14 on
    detached: NotRequired[int]  # the number of attempts at detached steps, if there are any
    without_node: NotRequired[tuple[int, Fields, Fields] | None]  # see `ActorSteps.without_node`
    dying: NotRequired[tuple[int, str, str, Fields] | None]  # see `ActorSteps.dying`


def group_summary(name: str, backlog: BacklogCounts) -> Summary | None:
    """A report has the whole summary for each store with a `name`, which is a group of actors."""
    return cast(Summary, backlog) if name else None


def retention_in(summary: Summary) -> dict[str, RetentionSummary]:
    """The times of retention by their names; empty if the citizen is of an earlier release."""
    times = summary.get("retention", {})
    return {name: RetentionSummary._make(fields) for name, fields in times.items()}


def hosts_in(summary: HostsSummary) -> list[HostSummary]:
    """The hosts of a group."""
    return named(HostSummary, summary["hosts"])


def start_error_in(summary: HostsSummary) -> StartError | None:
    """Why the last host of a group could not start, if so."""
    return None if summary["error"] is None else StartError._make(summary["error"])
