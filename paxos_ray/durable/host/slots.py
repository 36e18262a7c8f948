"""What a host keeps in memory about its slots. It may lose all of it at any moment."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Any, NamedTuple

from paxos_ray.durable.collections.table import ItemChanges
from paxos_ray.durable.effects import Outgoing, TimerOrder
from paxos_ray.durable.protocol import HostResponse, Keyed, Origin, WireCall
from paxos_ray.durable.workflows.journal import Entry
from paxos_ray.durable.workflows.steps import Attempt, Event
from paxos_ray.machines.actors.items import ItemsRow
from paxos_ray.machines.actors.rows import (
    NO_CALLER,
    AttemptRow,
    ResultRow,
    SentRow,
    StartRow,
    StateRow,
    TimerRow,
    TurnName,
)
from paxos_ray.machines.actors.run_rows import RunPage, RunRow


class ActiveTimer(NamedTuple):
    """A timer of an actor. Each time that its name is set, it gets a new `id`."""

    id: int
    repeats: bool


class FiredTimer(NamedTuple):
    """The timer that has added a message."""

    id: int
    name: str


class RunUpdate(NamedTuple):
    """What a turn does to a run: see `RunRow` and `Effects`. A run that `is_put_off` is
    unloaded, and gets the message of this turn after its next replay."""

    state: str
    note: str = ""
    reply: bytes = b""
    wake_ms: int = 0
    steps: int = 0
    entries: Sequence[bytes] = ()
    output: Sequence[bytes] = ()
    spent_keys: Sequence[tuple[str, str]] = ()
    begin: Sequence[Attempt] = ()
    stop: Sequence[Attempt] = ()
    is_put_off: bool = False


class Outcome(NamedTuple):
    """The result of a turn.

    - `reply`: for the caller, see `protocol`.
    - `error`: the text of the method's error, if it has failed. Nothing else is set then.
    - `state`: the new state, of this `version`; None if it is unchanged, and empty if the actor is
      deleted.
    - `timers`, `messages`: those that the method has set or cancelled, and sent.
    - `is_query`: whether it has changed nothing, and need not be committed.
    - `retry`: whether a message that has failed is tried again; None for up to its last attempt.
    - `items`: the changes of its collections, of the same `version`.
    - `run`: what it does to a run, even if it has an error.
    """

    reply: bytes
    error: str | None = None
    state: bytes | None = None
    version: int = 0
    timers: Sequence[TimerOrder] = ()
    messages: Sequence[Outgoing] = ()
    is_query: bool = False
    retry: bool | None = None
    items: Sequence[ItemChanges] = ()
    run: RunUpdate | None = None


@dataclass(slots=True)
class MethodTotals:
    """See `MethodStats`."""

    turns: int = 0
    errors: int = 0
    time_s: float = 0.0


@dataclass(slots=True, eq=False)
class Batch:
    """The outcomes in one commit of a slot; see `Commit`. `then` is called when it has been
    accepted."""

    number: int
    size: int = 0
    deleted: dict[str, StateRow] = field(default_factory=dict)  # applied before all else
    items: dict[str, list[ItemsRow]] = field(default_factory=dict)  # by actor
    states: dict[str, StateRow] = field(default_factory=dict)  # only the last of each actor
    replies: dict[Stream, dict[int, bytes]] = field(default_factory=dict)  # by number
    handled: list[AttemptRow] = field(default_factory=list)
    timers: list[TimerRow] = field(default_factory=list)
    messages: list[SentRow] = field(default_factory=list)
    starts: list[StartRow] = field(default_factory=list)
    results: list[ResultRow] = field(default_factory=list)
    runs: list[RunRow] = field(default_factory=list)
    then: list[Callable[[], None]] = field(default_factory=list)


@dataclass(slots=True, eq=False)
class Slot:
    """A slot in one epoch. Another claim makes another instance.

    The host has seen its messages up to the number `cursor`, and admits no call before that has
    reached `needed`. `suspicious_until` and `starts` are from the store: see
    `actors.hosts.Slot`."""

    index: int
    epoch: int
    needed: int
    suspicious_until: int
    starts: dict[TurnName, int]
    cursor: int = 0
    fetching: bool = False
    forgotten: bool = False
    actors: dict[str, Actor] = field(default_factory=dict)
    streams: dict[str, Stream] = field(default_factory=dict)
    running: dict[Turn, None] = field(default_factory=dict)  # the oldest first
    steps: dict[Attempt, None] = field(default_factory=dict)  # those that a handover waits for
    batches: deque[Batch] = field(default_factory=deque)  # those that are not accepted yet
    sent: int = 0  # the number of the last commit that was sent
    committed: int = 0
    last_timer: int = 0
    draining: bool = False  # no turns begin, so that it can be released


@dataclass(slots=True, eq=False)
class Caller:
    """A process that calls this host: its request that is held, and what it is to be told."""

    id: str
    seen_at: float
    respond: Callable[[HostResponse], None] | None = None
    serial: int = 0
    replies: dict[tuple[int, int], bytes] = field(default_factory=dict)  # by slot and number
    reply_bytes: int = 0  # of these, and the `pending_bytes` of its streams
    moved: list[int] = field(default_factory=list)
    has_ended: bool = False


@dataclass(slots=True, eq=False)
class Stream:
    """The calls of one caller to one slot. Those below `next` have been admitted, and `open` of
    them are not answered. `replies` has those above the low-water `mark`."""

    caller: Caller
    slot: Slot
    loaded: bool = False
    mark: int = 0
    next: int = 1
    open: int = 0
    pending_bytes: int = 0  # of the replies that may not leave yet
    stored_mark: int = 0  # the mark that the store has, or is about to get
    last_stored: int = 0  # the highest number of a reply there
    arrived: dict[int, WireCall] = field(default_factory=dict)
    replies: dict[int, bytes] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class ActiveRun:
    """The run that occupies an actor. It `is_nested` if another actor's method has called it. Its
    `mail` and `events` wait for activations, and its `journal` for the one that replays it."""

    id: str
    method: str = ""
    is_nested: bool = False
    is_paused: bool = False
    journal: RunPage | None = None
    mail: deque[Turn] = field(default_factory=deque)
    events: deque[Event] = field(default_factory=deque)
    attempts: dict[Attempt, None] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class Actor:
    """An actor. `state` is None until it is loaded, and empty if it does not exist. `instance`
    belongs to whoever runs its turns. One that `is_copy` only serves one query, beside the turns of
    the real one."""

    key: str
    slot: Slot
    state: bytes | None = None
    version: int = 0
    timers: dict[str, ActiveTimer] = field(default_factory=dict)  # by name
    instance: Any = None
    queue: deque[Turn] = field(default_factory=deque)
    turn: Turn | None = None
    calls: int = 0  # in its queue
    nested: int = 0  # those of them that other actors' methods have made
    dropped_until: int = 0  # the number of the last message that a forced deletion covers
    has_concurrent: bool = False  # whether its queue may have queries that need not wait
    is_copy: bool = False
    waiting: bool = False  # for the island, or for another actor's suspicious turn
    paused: list[Turn] | None = None  # a message that has failed, and those behind it
    commit: int = 0  # the number of the last commit with one of its turns
    size: int = 0
    item_bytes: int = 0  # the part of its size that the collections of its instance take
    used_at: float = 0.0
    was_loaded: bool = False
    run: ActiveRun | None = None
    run_mail: list[Turn] = field(default_factory=list)  # not passed on to its run yet

    @property
    def is_busy(self) -> bool:
        """Whether anything is under way that needs its state or its instance."""
        run = self.run
        has_work = run is not None and (run.attempts or run.events or run.mail)
        return bool(self.turn or self.waiting or self.run_mail or has_work)

    def after_commits(self, then: Callable[[], Any]) -> None:
        """Call `then` when all its earlier turns are committed."""
        slot = self.slot
        if self.commit > slot.committed:
            slot.batches[self.commit - slot.committed - 1].then.append(then)
        else:
            then()


@dataclass(slots=True, eq=False)
class Turn:
    """A call of an actor, or a message if it has no `stream`. It is `suspicious` if it may have
    killed hosts, and `counted` once the store knows that it starts.

    While it runs, it has the actor's `instance`, so that a cancelled turn shares nothing with the
    next one."""

    actor: Actor
    stream: Stream | None
    number: int
    method: str
    payload: bytes
    suspicious: bool = False
    keyed: Keyed | None = None
    origin: Origin | None = None
    message_id: str = ""
    timer: FiredTimer | None = None
    attempts: int = 0
    suspected_losses: int = 0  # the hosts that its caller has lost since it became suspicious
    key_checked: bool = False
    counted: bool = False
    began: float = 0.0  # to be ready, and then to run
    instance: Any = None
    item_bytes: int = 0  # see `Actor`
    was_overtaken: bool = False  # see `item_reads`
    is_cancelled: bool = False
    thread: int = 0
    task: Any = None  # that of its coroutine
    run: ActiveRun | None = None  # if it is an activation
    entry: Entry | None = None  # that its message brings to that run
    journal: RunPage | None = None  # of the run that it starts or replays
    early_mail: tuple[Turn, ...] = ()  # the signals for the run that it starts

    @property
    def run_id(self) -> str:
        """The id of the run that it starts or activates."""
        if self.run is not None:
            return self.run.id
        if self.keyed is None:
            return self.id
        return blake2b(
            self.keyed.digest + self.keyed.key.encode("utf-8", "surrogatepass"), digest_size=16
        ).hexdigest()

    @property
    def name(self) -> TurnName:
        """Its caller and number, as in `Slot.starts`."""
        return NO_CALLER if self.stream is None else self.stream.caller.id, self.number

    @property
    def id(self) -> str:
        """An id that it has in every run, and that nothing else has."""
        if self.stream is None:
            return self.message_id
        return f"{self.stream.caller.id}-{self.actor.slot.index}-{self.number}"
