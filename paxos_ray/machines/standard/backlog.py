"""Message counts and dead letters, shared by both kinds of message store.

If a message's method raises an exception, the message is retried with exponential backoff, and
later messages to the same target wait. After its last attempt, the message is *dead*, like a queue
item, until it is revived or dropped. `messages` stores the messages for objects, and
`actors.turns.mail` stores the messages for durable actors.

When a replicated method sends a message, the pickled arguments may differ between citizens. They
are therefore stored in the last field of each row, which digests skip, and the sender reports their
size.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol, TypedDict

from paxos_ray.machines.context import ClockSetting
from paxos_ray.machines.errors import TooManyMessages
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.base import first, natural
from paxos_ray.machines.standard.table import Table
from paxos_ray.machines.values.paged_snapshot import Fields

# These numbers are part of `Feature.DURABLE_ACTORS`. Changing them would change how a log replays.

MAX_WAITING: Final = 1_000_000
"""The default maximum number of messages in one store, including delayed and dead ones."""

MAX_WAITING_BYTES: Final = 256 << 20
"""The maximum total size of the message arguments in one store."""

MAX_REVIVED: Final = 5_000
"""The maximum number of dead messages that one call revives or drops."""

OVER_QUOTA: Final = "quota\0"
"""A key in `IslandServices.full` while the island is full. It is not a valid object name."""


def pause_ms(attempts: int) -> int:
    """Return the backoff after `attempts` failures: 0.1 s, doubling up to one minute."""
    return min(100 << min(attempts - 1, 10), 60_000)


class Moment(Protocol):
    """The time and feature level of a log entry. See `Context`."""

    stamp: int
    clock: ClockSetting | None
    level: int


class BacklogCounts(TypedDict):
    """The counts of `waiting` and `dead` messages, their size in `bytes`, and their joint limit."""

    waiting: int
    dead: int
    bytes: int
    max_waiting: int


class DeadLetter(NamedTuple):
    """A dead message.

    For an object, `target` is its name and `content` is the operation. For an actor, `target` is
    its key and `content` is a plain `DeadMail`.
    """

    target: str
    method: str
    attempts: int
    size: int
    error: str
    content: Any


class ListedLetter(NamedTuple):
    """A `DeadLetter` as returned by the `dead` query."""

    id: int
    target: str
    method: str
    attempts: int
    error: str
    content: Any


class DeadRow(NamedTuple):
    """The stored form of a `DeadLetter`. See `Frozen`.

    `opaque` holds its error, its content and, since `Feature.DEATH_TIMES`, the time of its death.
    """

    target: str
    method: str
    attempts: int
    size: int
    opaque: Fields

    @property
    def letter(self) -> DeadLetter:
        """The dead message with its fields flattened."""
        return DeadLetter(self.target, self.method, self.attempts, self.size, *self.opaque[:2])


class Backlog:
    """Tracks the count and size of a store's messages, and its dead messages by ID.

    The `dead` table is not part of the backlog's snapshot.
    """

    __slots__ = ("_bytes", "_count", "_dead", "_last_dead")

    def __init__(self, dead: Table[int, DeadRow]) -> None:
        self._count = self._bytes = self._last_dead = 0
        self._dead = dead

    def counts(self, max_waiting: int) -> BacklogCounts:
        """Return the counts to report in the status."""
        dead = len(self._dead)
        return BacklogCounts(
            waiting=self._count - dead, dead=dead, bytes=self._bytes, max_waiting=max_waiting
        )

    def fullness(self, max_waiting: int) -> int:
        """Return the usage as a multiple of the limit, rounded down."""
        return max(self._count // max_waiting, self._bytes // MAX_WAITING_BYTES)

    def would_fill(self, max_waiting: int, count: int, size: int) -> bool:
        """Return whether `count` more messages totaling `size` bytes would reach a limit."""
        return self._count + count >= max_waiting or self._bytes + size >= MAX_WAITING_BYTES

    def check_room(self, max_waiting: int, whose: str) -> None:
        """Raise `TooManyMessages` if the limit is reached."""
        if self.fullness(max_waiting):
            raise TooManyMessages(
                f"the message was not sent: {whose} have {self._count:,} messages with "
                f"{self._bytes:,} bytes, of which {len(self._dead):,} are dead. The limits are "
                f"{max_waiting:,} and {MAX_WAITING_BYTES >> 20} MiB. Send it again later"
            )

    def add(self, size: int) -> None:
        """Count a new message."""
        self._count += 1
        self._bytes += size

    def remove(self, size: int) -> None:
        """Stop counting a message that was handled or dropped."""
        self._count -= 1
        self._bytes -= size

    def bury(self, now: Moment, letter: DeadLetter) -> None:
        """Store a dead message. It still counts toward the limit."""
        self._last_dead += 1
        opaque: Fields = letter.error, letter.content
        if now.level >= Feature.DEATH_TIMES and now.clock is not None:
            opaque += (now.stamp + now.clock[0],)
        row = DeadRow(letter.target, letter.method, letter.attempts, letter.size, opaque)
        self._dead.put(self._last_dead, row)

    def list_dead(self, most: int, after: int) -> list[Fields]:
        """Return up to `most` dead messages with IDs above `after`, as plain `ListedLetter`s."""
        return [
            tuple(ListedLetter(id, row.target, row.method, row.attempts, *row.opaque[:2]))
            for id, row in first(self._dead.items(after + 1), most)
        ]

    def death_times(self, most: int, after: int) -> dict[int, int]:
        """Return the known times of death in the same page as `list_dead`, in ms since 1970."""
        rows = first(self._dead.items(after + 1), most)
        return {id: time_ms for id, row in rows for time_ms in row.opaque[2:]}

    def take_dead(self, id: int | None) -> list[DeadLetter]:
        """Remove and return one dead message, or the first `MAX_REVIVED` if `id` is None.

        The messages still count toward the limit.
        """
        ids = [id for id, _ in first(self._dead.items(), MAX_REVIVED)] if id is None else [id]
        return [row.letter for row in map(self._dead.pop, ids) if row is not None]

    def drop_dead(self, id: int | None) -> int:
        """Delete one dead message, or the first `MAX_REVIVED`, and return the number deleted."""
        letters = self.take_dead(id)
        for letter in letters:
            self.remove(letter.size)
        return len(letters)

    def drop_dead_if(
        self, predicate: Callable[[DeadLetter], bool], after: int, most: int
    ) -> tuple[int, int | None]:
        """Scan up to `most` dead messages with IDs above `after`, deleting the matches.

        Returns the number deleted and the next value for `after`, which is None at the end.
        """
        rows = list(first(self._dead.items(after + 1), most))
        count = sum(self.drop_dead(id) for id, row in rows if predicate(row.letter))
        return count, (max(id for id, _ in rows) if len(rows) == most else None)

    def snapshot(self) -> dict[str, Any]:
        """Return the backlog's part of the store's snapshot."""
        return {"counts": (self._count, self._bytes, self._last_dead)}

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        self._count, self._bytes, self._last_dead = map(natural, snapshot["counts"])
