"""The rows that hosts commit to the actor store, and the rows that it keeps.

Each row is a named tuple in code and a plain tuple when sent or stored. The log and snapshots hold
only plain values, which every release can read, and the garbage collector skips only plain tuples.
The type checker sees such a tuple as a `Plain` row. Field order and types are part of the format
and change only with a feature level.
"""

from collections.abc import Callable, Container, Iterable
from itertools import repeat
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, Self
from zlib import crc32

from paxos_ray.machines.operations import Operation
from paxos_ray.machines.values.argument_kinds import PLAIN, ArgumentKind, rows_of
from paxos_ray.machines.values.paged_snapshot import Fields

HANDLED: Final = 0
FAILED: Final = 1
DEAD: Final = 2
UNREADABLE: Final = 3
"""The outcomes of an attempt at a message.

A `FAILED` message is retried. An `UNREADABLE` signal becomes a dead message, whereas a `DEAD`
signal is stored with its run, which has ended.
"""

CANCEL: Final = 0
AFTER: Final = 1
AT: Final = 2
"""Timer actions in a commit.

The time is a delay in ms of log time for `AFTER`, and ms since 1970 for `AT`.
"""

CRON: Final = 3
NEXT: Final = 4
"""Actions on a timer that was set with `AT` (see `cron_timers`).

Both set the timer's next time. `CRON` also makes it follow the expression in the row's payload, and
uses `every_ms` for the clock reading that the time is based on, or 0.
"""

SKIPPED: Final = 7
"""Records the times that a schedule skipped. The row's payload is from `pack_times`."""

CATCH_UP: Final = 8
"""Replaces a schedule's packed form with the row's payload, which differs only in `catch_up`."""

USED: Final = 5
IDLE: Final = 6
"""Pseudo-actions with timer ID 0 (see `idle_actors`).

`USED` reports that the actor was used, and `IDLE` that its host consents to deleting it.
"""

TurnName = tuple[str, int]
"""A caller ID and call number, or `NO_CALLER` and a message number."""

NO_CALLER: Final = ""

CREATE: Final = "<create>"
GET_OR_CREATE: Final = "<get or create>"
CREATIONS: Final = frozenset((CREATE, GET_OR_CREATE))
"""The pseudo-methods that pass their arguments to the constructor. See `Actors.create`."""

NO_TIMER: Final = ""
"""The timer name in the `Delivery` of a message that does not come from a timer."""


if TYPE_CHECKING:

    class _Describes[Row: Fields](Protocol):
        def _row(self) -> Row: ...

    class Plain[Row: Fields](_Describes[Row]):
        """The plain tuple that is sent or stored for a `Row`.

        It does not look like a tuple to the checker, which would otherwise let any row's `_make`
        take it. A row class with its own `plain` or `parse` must be converted with those methods.
        """

        def __len__(self) -> int: ...

        def _row(self) -> Row: ...

    def plain_row[Row: Fields](row: Row, /) -> Plain[Row]:
        """Convert a row to a plain tuple."""

    def parser_of[Row: Fields](shape: type[Row], /) -> Callable[[Plain[Row]], Row]:
        """Return the `_make` of a row class, which then accepts only that class's plain rows."""

    def fields_of[*Ts](row: _Describes[tuple[*Ts]], /) -> tuple[*Ts]:
        """Expose a plain row's fields, to unpack them or to let a constructor add its defaults."""

    def unchecked(fields: Fields, /) -> Plain[Any]:
        """Pass off a tuple as a plain row, for formats that omit or flatten fields."""

else:  # built-ins, so that the types cost no Python calls
    Plain = plain_row = fields_of = unchecked = tuple
    parser_of = attrgetter("_make")

OMITTED: Final = unchecked(())
"""The plain form of a row that was not given."""


def named[Row: Fields](shape: type[Row], rows: Iterable[Plain[Row]]) -> list[Row]:
    """Convert plain rows to named tuples.

    Faster than `_make` because it runs no Python code per row and does not check lengths.
    """
    return list(map(tuple.__new__, repeat(shape), rows))  # type: ignore[arg-type]


def plain[Row: Fields](rows: Iterable[Row]) -> list[Plain[Row]]:
    """Convert rows to plain tuples."""
    return list(map(plain_row, rows))


# -- commit rows ------------------------------------------------------------------------------


class SlotCommit(NamedTuple):
    """Identifies a commit by its `number` within a slot's epoch.

    All of the slot's rows are accepted or rejected together.
    """

    slot: int
    epoch: int
    number: int


class SlotReads(NamedTuple):
    """The rows that a slot's host has read since its last commit.

    Each replica compares them with its own before accepting the next commit (see `commit_methods`).
    `loaded` has these keys and values:

    - An actor key: the `checksum_of` its state.
    - `("items", key, collection, start, end)`: the `checksum_of_items` in that range.
    - `("replies", caller, after, last)`: the number of commits with such replies.
    - `("entries", key, id, start, most)`: the `checksum_of` that part of a run's journal.
    - `("start", key, id)`: 1 if the run that the commit starts has entries, otherwise 0.
    - `("no start", key, id)`: 0, if the host drops a start because its run is not queued.
    - `("no pin", key, id)`: the version of a run that the host believes is unpinned.
    - `("open run", key)`: the `checksum_of_id` of the run that occupies the actor.
    - `("signal", number)`: the `checksum_of` the payload of a signal that a run receives.
    - `("result", key)`: the `checksum_of` the digest of a call whose idempotency key was new.
    - `("mail", after, last, signals)`: the number of such messages, excluding those signals.
    - `("message", number)`: the `checksum_of_mail` for the latest message and for each one with a
      `KEYED_MARK`. If only one replica added a message, all later messages have different numbers
      on that replica.
    """

    slot: int
    loaded: dict[str | Fields, int]


KEYED_MARK: Final = "-key"
"""Marks the ID of a message with an idempotency key. The key's checksum follows.

If only a corrupt replica accepts a duplicate, the duplicate therefore differs from the next message
on the other replicas.
"""

ABSENT: Final = -1
"""The sentinel checksum for an actor that does not exist."""


def checksum_of(state: bytes, timers: bytes = b"") -> int:
    """Checksum a `StoredState` or joined entries. Fixed by `Feature.CHECKED_STATES`."""
    return crc32(timers, crc32(state)) if state else ABSENT


def checksum_of_id(id: str) -> int:
    """Checksum a run ID or idempotency key. Fixed by `Feature.CHECKED_STATES`."""
    return crc32(id.encode(errors="surrogatepass"))


def checksum_of_mail(mail: Mail) -> int:
    """Checksum a message. Fixed by `Feature.CHECKED_STATES`.

    Excludes the payload, whose pickle may differ between healthy citizens.
    """
    text = f"{mail.key} {mail.method} {mail.id} {mail.size}"
    return crc32(text.encode(errors="surrogatepass"))


class StateRow(NamedTuple):
    """The new state of an actor. See `StoredState`. An empty `state` deletes the actor."""

    slot: int
    key: str
    state: bytes
    version: int
    timers: bytes


class RepliesRow(NamedTuple):
    """The `replies` to a caller's calls with these `numbers`, and its low-water `mark`."""

    slot: int
    caller: str
    mark: int
    numbers: tuple[int, ...]
    replies: tuple[bytes, ...]


class AttemptRow(NamedTuple):
    """The `outcome` of an attempt at message `number`, with an `error` if it is dead."""

    slot: int
    number: int
    outcome: int
    error: str = ""


class TimerRow(NamedTuple):
    """Sets or cancels an actor's timer `id`. `every_ms` is 0 for a one-shot timer."""

    slot: int
    key: str
    id: int
    action: int
    time_ms: int = 0
    every_ms: int = 0
    name: str = ""
    method: str = ""
    payload: bytes = b""

    @property
    def successor_id(self) -> int:
        """For `CANCEL`, the ID of the schedule that replaces the timer, or 0."""
        return self.time_ms


class SentRow(NamedTuple):
    """A message that a method sent to the object or group `target`."""

    slot: int
    target: str
    method: str
    arguments: tuple[Any, ...]
    delay_ms: int
    size: int

    @property
    def operation(self) -> Operation:
        """The operation that delivers the message."""
        return self.target, self.method, self.arguments


class StartRow(NamedTuple):
    """Announces the start of a turn that may have crashed hosts. See `TurnName`."""

    slot: int
    caller: str
    number: int


class ResultRow(NamedTuple):
    """The reply to a call with an idempotency key, and the digest of that call."""

    slot: int
    key: str
    ttl_ms: int
    digest: bytes
    reply: bytes


class Commit(NamedTuple):
    """The outcomes of a host's turns in one or more slots.

    Contains the arguments of `ActorStore.commit_turns` that cover actors, callers and messages.
    """

    host: str
    slots: list[SlotCommit]
    states: list[StateRow]
    replies: list[RepliesRow]
    handled: list[AttemptRow]
    timers: list[TimerRow]
    messages: list[SentRow]
    starts: list[StartRow]
    results: list[ResultRow]

    @classmethod
    def parse(cls, arguments: Fields, accepted: Container[int]) -> Self:
        """Convert plain rows to named tuples, keeping only those in `accepted` slots."""
        fields = list(arguments)
        for index, shape in enumerate(_SHAPES, start=1):
            if fields[index]:
                fields[index] = named(shape, [row for row in fields[index] if row[0] in accepted])
        return cls(*fields)


_SHAPES: Final[tuple[type[Fields], ...]] = (
    *(SlotCommit, StateRow, RepliesRow, AttemptRow),
    *(TimerRow, SentRow, StartRow, ResultRow),
)
"""The row type for each list in a `Commit`. The first field of each is its slot."""


def _are_replies(row: RepliesRow) -> bool:
    return (
        len(row.numbers) == len(row.replies)
        and {int}.issuperset(map(type, row.numbers))
        and {bytes}.issuperset(map(type, row.replies))
    )


def _is_message(row: SentRow) -> bool:
    return PLAIN.fits(row.arguments) and row.delay_ms >= 0 and row.size >= 0


def _are_reads(rows: Any) -> bool:
    return _READS_ROWS.fits(rows) and {(str, int), (tuple, int)}.issuperset(
        [(type(read), type(seen)) for _, loaded in rows for read, seen in loaded.items()]
    )


_READS_ROWS = rows_of(SlotReads)
SLOT_READS: Final = ArgumentKind("a list of slots with their reads", _are_reads)

_REPLIES_ROWS = rows_of(RepliesRow)
_SENT_ROWS = rows_of(SentRow)
REPLIES: Final = ArgumentKind(
    "a list of replies",
    lambda rows: _REPLIES_ROWS.fits(rows) and all(map(_are_replies, named(RepliesRow, rows))),
)
SENT: Final = ArgumentKind(
    "a list of messages",
    lambda rows: _SENT_ROWS.fits(rows) and all(map(_is_message, named(SentRow, rows))),
)


# -- stored rows --------------------------------------------------------------------------------


class StoredState(NamedTuple):
    """An actor's stored state. The store never unpickles any of it.

    Attributes:
        state: The pickled state.
        version: The version of the code that wrote it.
        timers: The pickled IDs of the actor's timers.
    """

    state: bytes
    version: int
    timers: bytes


class StoredReplies(NamedTuple):
    """The replies of one commit to one caller, and the numbers of their calls."""

    numbers: tuple[int, ...]
    replies: tuple[bytes, ...]


class Mail(NamedTuple):
    """A waiting message for the actor `key`, with its number of failed `attempts`.

    `id` is preserved when the message is revived. `timer_id` is 0 unless a timer added it.
    """

    key: str
    method: str
    id: str
    timer_id: int
    timer_name: str
    attempts: int
    size: int
    payload: bytes


class DeadMail(NamedTuple):
    """The `content` of a dead message to an actor. See `backlog.DeadLetter`."""

    id: str
    payload: bytes


class Delivery(NamedTuple):
    """The call that a message makes. `name` identifies the timer that sent it, if any."""

    name: str
    method: str
    size: int
    payload: bytes


class StoredTimer(NamedTuple):
    """A timer or delayed message: `Schedule` fields followed by `Delivery` fields."""

    number: int
    due: int
    every: int | None
    name: str
    method: str
    size: int
    payload: bytes

    @property
    def call(self) -> Delivery:
        """The call that the timer makes."""
        return Delivery(self.name, self.method, self.size, self.payload)


class Number(NamedTuple):
    """A row that holds a single number."""

    value: int


class Text(NamedTuple):
    """A row that holds a single string."""

    value: str


PRESENT: Final = Number(0)
"""The placeholder row for tables that are used as sets."""
