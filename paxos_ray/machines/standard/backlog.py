"""The part that both kinds of stores of messages have: it counts them, and keeps the dead ones.

A message whose method raises is tried again after growing pauses, and later messages to the same
target wait. After its last attempt it is *dead*, as an item of a queue is, until it is revived or
dropped. `messages` has those for objects, and `actors.turns.mail` those for durable actors.

The pickled arguments of a message from a replicated method may differ between citizens. So they
are the last field of each stored row, which digests leave out, and the sender states their size.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypedDict

from paxos_ray.machines.errors import TooManyMessages
from paxos_ray.machines.standard.base import first, natural
from paxos_ray.machines.standard.table import Table
from paxos_ray.machines.values.paged_snapshot import Fields

# These numbers are part of `Feature.DURABLE_ACTORS`: with others, a log would replay differently.

MAX_WAITING: Final = 1_000_000
"""The default limit of the messages in one store, delayed and dead ones included."""

MAX_WAITING_BYTES: Final = 256 << 20
"""The limit for the arguments of the messages in one store."""

MAX_REVIVED: Final = 5_000
"""The most dead messages that one call revives or drops."""

OVER_QUOTA: Final = "quota\0"
"""A key of `IslandServices.full` while the island is full. No object can have it as its name."""


def pause_ms(attempts: int) -> int:
    """The pause after this number of failed attempts: 0.1 s, doubled each time, up to a minute."""
    return min(100 << min(attempts - 1, 10), 60_000)


class BacklogCounts(TypedDict):
    """The numbers of `waiting` and `dead` messages, their `bytes`, and the limit of both."""

    waiting: int
    dead: int
    bytes: int
    max_waiting: int


class DeadLetter(NamedTuple):
    """A dead message. For an object, `target` is its name and `content` the operation. For an
    actor, they are its key and a plain `DeadMail`."""

    target: str
    method: str
    attempts: int
    size: int
    error: str
    content: Any


class ListedLetter(NamedTuple):
    """A `DeadLetter` in the answer of the query `dead`."""

    id: int
    target: str
    method: str
    attempts: int
    error: str
    content: Any


class DeadRow(NamedTuple):
    """A `DeadLetter` as it is stored. Its error and its content are `opaque`: see `Frozen`."""

    target: str
    method: str
    attempts: int
    size: int
    opaque: tuple[str, Any]

    @property
    def letter(self) -> DeadLetter:
        """The dead message with all its fields side by side."""
        return DeadLetter(self.target, self.method, self.attempts, self.size, *self.opaque)


class Backlog:
    """The number and the size of a store's messages, and its `dead` messages by id. That table is
    not part of its snapshot."""

    __slots__ = ("_bytes", "_count", "_dead", "_last_dead")

    def __init__(self, dead: Table[int, DeadRow]) -> None:
        self._count = self._bytes = self._last_dead = 0
        self._dead = dead

    def counts(self, max_waiting: int) -> BacklogCounts:
        """The numbers for the status."""
        dead = len(self._dead)
        return BacklogCounts(
            waiting=self._count - dead, dead=dead, bytes=self._bytes, max_waiting=max_waiting
        )

    def fullness(self, max_waiting: int) -> int:
        """How many times the messages fill their limit, rounded down."""
        return max(self._count // max_waiting, self._bytes // MAX_WAITING_BYTES)

    def would_fill(self, max_waiting: int, count: int, size: int) -> bool:
        """Whether `count` more messages with a total of `size` bytes would reach a limit."""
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
        """A message was handled or dropped."""
        self._count -= 1
        self._bytes -= size

    def bury(self, letter: DeadLetter) -> None:
        """Keep a message that has died. It still counts towards the limit."""
        self._last_dead += 1
        opaque = letter.error, letter.content
        row = DeadRow(letter.target, letter.method, letter.attempts, letter.size, opaque)
        self._dead.put(self._last_dead, row)

    def list_dead(self, most: int, after: int) -> list[Fields]:
        """The plain `ListedLetter`s of the first `most` dead messages with ids above `after`."""
        letters = ((id, row.letter) for id, row in first(self._dead.items(after + 1), most))
        return [
            tuple(
                ListedLetter(id, dead.target, dead.method, dead.attempts, dead.error, dead.content)
            )
            for id, dead in letters
        ]

    def take_dead(self, id: int | None) -> list[DeadLetter]:
        """Remove and return a dead message, or the first `MAX_REVIVED`. They still count."""
        ids = [id for id, _ in first(self._dead.items(), MAX_REVIVED)] if id is None else [id]
        return [row.letter for row in map(self._dead.pop, ids) if row is not None]

    def drop_dead(self, id: int | None) -> int:
        """Delete a dead message, or the first `MAX_REVIVED`. Returns how many there were."""
        letters = self.take_dead(id)
        for letter in letters:
            self.remove(letter.size)
        return len(letters)

    def drop_dead_if(
        self, predicate: Callable[[DeadLetter], bool], after: int, most: int
    ) -> tuple[int, int | None]:
        """Delete those that match among the `most` dead messages that follow the id `after`.
        Returns their number, and the `after` for the rest; None if there is no rest."""
        rows = list(first(self._dead.items(after + 1), most))
        count = sum(self.drop_dead(id) for id, row in rows if predicate(row.letter))
        return count, (max(id for id, _ in rows) if len(rows) == most else None)

    def snapshot(self) -> dict[str, Any]:
        """The backlog's part of the store's snapshot."""
        return {"counts": (self._count, self._bytes, self._last_dead)}

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        self._count, self._bytes, self._last_dead = map(natural, snapshot["counts"])
