"""The rows that hosts commit to the store of durable actors, and those that it keeps.

Each is a named tuple while code works with it, and a plain tuple where it is sent or stored: the
log and snapshots hold only plain values, which every release can read, and the garbage collector
skips only plain tuples. `plain` and `named` convert lists of them. The order and the types of
the fields are a format, and change only with a feature level.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from itertools import repeat
from typing import Any, Final, NamedTuple, Self, TypeVar
from zlib import crc32

from paxos_ray.machines.operations import Operation
from paxos_ray.machines.values.argument_kinds import PLAIN, ArgumentKind, rows_of
from paxos_ray.machines.values.paged_snapshot import Fields

HANDLED: Final = 0
FAILED: Final = 1
DEAD: Final = 2
UNREADABLE: Final = 3
"""The outcomes of an attempt at a message. After `FAILED` it is tried again. A signal that is
`UNREADABLE` becomes a dead message, while one that is `DEAD` goes to its run, which has ended."""

CANCEL: Final = 0
AFTER: Final = 1
AT: Final = 2
"""What a commit does with a timer. Its time is a delay in ms of log time for `AFTER`, and in ms
since 1970 for `AT`."""

CRON: Final = 3
NEXT: Final = 4
"""What a commit does with a timer that was set with `AT`: see `cron_timers`. `CRON` makes it follow
the expression in the row's payload. Both give it its next time. In `every_ms`, `CRON` has the clock
reading on which that time is based, or 0."""

SKIPPED: Final = 7
"""Records the times that a schedule skipped. The row's payload is from `pack_times`."""

CATCH_UP: Final = 8
"""Replaces a schedule's packed form with the row's payload, which differs only in `catch_up`."""

USED: Final = 5
IDLE: Final = 6
"""In place of these, with the id 0: the actor was used, or its host consents to its deletion. See
`idle_actors`."""

TurnName = tuple[str, int]
"""The id of a caller and the number of its call; or `NO_CALLER` and the number of a message."""

NO_CALLER: Final = ""

NO_TIMER: Final = ""
"""In place of the name of a timer, in the `Delivery` of a message that no timer sends."""

Row = TypeVar("Row", bound=Fields)


def named(shape: type[Row], rows: Iterable[Fields]) -> list[Row]:
    """Give plain rows the names of their fields. It is faster than `_make`, since it runs no Python
    code for a row, and does not check its length."""
    return list(map(tuple.__new__, repeat(shape), rows))


def plain(rows: Iterable[Fields]) -> list[Fields]:
    """Convert rows to plain tuples."""
    return list(map(tuple, rows))


# -- the rows of a commit ---------------------------------------------------------------------


class SlotCommit(NamedTuple):
    """The commit with this `number` in one epoch of a slot. It is accepted or refused as a whole,
    with all rows of that slot."""

    slot: int
    epoch: int
    number: int


class SlotReads(NamedTuple):
    """The rows of a slot that its host has `loaded` since its last commit. Each replica compares
    them with its own before it accepts the next one: see `read_checks`.

    `loaded` has:

    - under an actor's key, the `checksum_of` its state;
    - under `("items", key, collection, start, end)`, the `checksum_of_items` in that range;
    - under `("replies", caller, after, last)`, the number of commits with such replies;
    - under `("entries", key, id, start, most)`, the `checksum_of` that part of a run's journal;
    - under `("start", key, id)`, 1 if the run that the commit starts has entries, and else 0;
    - under `("no start", key, id)`, 0, if the host drops a start because its run is not queued;
    - under `("no pin", key, id)`, the version of a run that the host takes for unpinned;
    - under `("open run", key)`, the `checksum_of_id` of the run that occupies the actor;
    - under `("signal", number)`, the `checksum_of` the payload of a signal that a run gets;
    - under `("result", key)`, the `checksum_of` the digest of a call whose idempotency key was new;
    - under `("mail", after, last, signals)`, the number of such messages besides those signals;
    - under `("message", number)`, the `checksum_of_mail` for the latest message, and for each with
      a `KEYED_MARK`. If one replica alone has added a message, all later ones have other numbers
      there."""

    slot: int
    loaded: dict[str | Fields, int]


KEYED_MARK: Final = "-key"
"""The id of a message with an idempotency key has this text, and the checksum of that key. So a
repetition that only a damaged replica has accepted differs from the others' next message."""

ABSENT: Final = -1
"""In place of the checksum of an actor that does not exist."""


def checksum_of(state: bytes, timers: bytes = b"") -> int:
    """The checksum of a `StoredState` or of joined entries, fixed by `Feature.CHECKED_STATES`."""
    return crc32(timers, crc32(state)) if state else ABSENT


def checksum_of_id(id: str) -> int:
    """The checksum of a run's id or an idempotency key, fixed by `Feature.CHECKED_STATES`."""
    return crc32(id.encode(errors="surrogatepass"))


def checksum_of_mail(mail: Mail) -> int:
    """The checksum of a message. It leaves out the payload, whose pickle may differ between
    healthy citizens. It is part of `Feature.CHECKED_STATES`."""
    text = f"{mail.key} {mail.method} {mail.id} {mail.size}"
    return crc32(text.encode(errors="surrogatepass"))


class StateRow(NamedTuple):
    """The new state of an actor: see `StoredState`. An empty `state` deletes the actor."""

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
    """The `outcome` of an attempt at the message with this `number`. A dead one has an `error`."""

    slot: int
    number: int
    outcome: int
    error: str = ""


class TimerRow(NamedTuple):
    """Sets or cancels the timer `id` of an actor. An `every_ms` of 0 is for one that fires once."""

    slot: int
    key: str
    id: int
    action: int
    time_ms: int = 0
    every_ms: int = 0
    name: str = ""
    method: str = ""
    payload: bytes = b""


class SentRow(NamedTuple):
    """A message that a method has sent to the object or the group `target`."""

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
    """A turn that may have killed hosts is about to run: see `TurnName`."""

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
    """The outcomes of a host's turns in some slots: the part of `ActorStore.commit_turns` that is
    about actors, their callers and their messages."""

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
        """Give names to plain rows, and keep only those of the `accepted` slots."""
        fields = list(arguments)
        for index, shape in enumerate(_SHAPES, start=1):
            if fields[index]:
                fields[index] = named(shape, [row for row in fields[index] if row[0] in accepted])
        return cls(*fields)


_SHAPES: Final[tuple[type[Fields], ...]] = (
    *(SlotCommit, StateRow, RepliesRow, AttemptRow),
    *(TimerRow, SentRow, StartRow, ResultRow),
)
"""The row types of the lists of a `Commit`. The first field of each is its slot."""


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


# -- the rows that the store keeps --------------------------------------------------------------


class StoredState(NamedTuple):
    """An actor: its pickled `state`, the `version` of the code that has written it, and a pickle of
    the ids of its `timers`. The store unpickles neither."""

    state: bytes
    version: int
    timers: bytes


class StoredReplies(NamedTuple):
    """The replies of one commit to one caller, and the numbers of their calls."""

    numbers: tuple[int, ...]
    replies: tuple[bytes, ...]


class Mail(NamedTuple):
    """A message that waits for the actor `key`, after this many failed `attempts`. Its `id` stays
    the same when it is revived. `timer_id` is 0 unless a timer has added it."""

    key: str
    method: str
    id: str
    timer_id: int
    timer_name: str
    attempts: int
    size: int
    payload: bytes


class DeadMail(NamedTuple):
    """The `content` of a dead message to an actor: see `backlog.DeadLetter`."""

    id: str
    payload: bytes


class Delivery(NamedTuple):
    """The call that a message makes. It has the `name` of its timer, if a timer sends it."""

    name: str
    method: str
    size: int
    payload: bytes


class StoredTimer(NamedTuple):
    """A timer or a delayed message: the fields of a `Schedule`, and then those of a `Delivery`."""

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
    """A row that is one number."""

    value: int


class Text(NamedTuple):
    """A row that is one string."""

    value: str


PRESENT: Final = Number(0)
"""The row of a table whose keys say everything."""
