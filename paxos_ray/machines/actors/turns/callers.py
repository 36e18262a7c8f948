"""The callers of a group of durable actors, and their replies: a part of `ActorStore`.

A *caller* is a process that calls the actors. It registers under an id that is never used again.
The store keeps each reply until the caller has confirmed it by its low-water mark, so that a new
host can answer a repeated call without running it. All is dropped when the caller's session ends.
"""

from __future__ import annotations

from collections.abc import Iterator
from sys import maxsize
from typing import Any

from paxos_ray.core.position import Position
from paxos_ray.machines.actors.schema.receipts import RECEIPT_NUMBER, Receipt
from paxos_ray.machines.actors.schema.rows import RepliesRow, StoredReplies
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.context import Context
from paxos_ray.machines.standard.base import BySession, session_of
from paxos_ray.machines.standard.table import span

ReplyKey = tuple[str, int, int]
"""The caller, slot and highest call number of the replies in one commit."""

_TRIVIAL_REPLY_BYTES = 4  # a pickled None or bool


class ActorCallers:
    """The callers whose sessions are open: `id in callers`."""

    __slots__ = ("_marks", "_replies", "_sessions", "by_session", "erased_slots")

    def __init__(self, tables: Tables) -> None:
        self.by_session = BySession()
        self.erased_slots: dict[int, Position] = {}
        """Each slot's latest erasure that this replica applied. It is not part of the state."""
        self._sessions: dict[str, tuple[int, ...]] = {}  # by caller
        self._marks = tables.marks
        self._replies = tables.replies

    def __contains__(self, caller: str) -> bool:
        return caller in self._sessions

    def register(self, caller: str, session: tuple[int, ...]) -> None:
        """Accept the calls of `caller` until this session ends."""
        if caller not in self._sessions:
            self._sessions[caller] = session
            self.by_session.add(session, caller)

    def end(self, session: Position, context: Context) -> list[str]:
        """Drop the next callers of a session that has ended, and return them."""
        callers: list[str] = self.by_session.ending(session, context)
        for caller in callers:
            self.by_session.remove(session, caller)
            del self._sessions[caller]
            self._marks.clear(*span(caller))
            self._replies.clear(*span(caller))
        return callers

    def mark(self, caller: str, slot: int) -> int:
        """The number up to which a caller has confirmed its replies in a slot."""
        mark = self._marks.get((caller, slot))
        return 0 if mark is None else mark.value

    def store(self, row: RepliesRow) -> None:
        """Store the replies to a registered caller, and drop those up to its mark."""
        caller = row.caller
        slot = row.slot
        (mark,) = self._marks.get((caller, slot)) or (0,)
        if row.mark > mark:
            # The mark takes the place of the confirmed replies: rule "low-water mark".
            self._marks.put((caller, slot), (row.mark,))
            self._replies.clear((caller, slot, 0), (caller, slot, row.mark + 1))
        if RECEIPT_NUMBER in row.numbers:
            self._store_with_receipt(row)
        elif row.numbers:
            self._replies.put((caller, slot, max(row.numbers)), (row.numbers, row.replies))

    def _store_with_receipt(self, row: RepliesRow) -> None:
        """A receipt takes the place of the replies that it covers: rule "receipts". Hosts send one
        only from `Feature.RECEIPTS` on."""
        caller = row.caller
        slot = row.slot
        replies = dict(zip(row.numbers, row.replies, strict=False))
        packed = replies.pop(RECEIPT_NUMBER, b"")
        self.store(row._replace(numbers=tuple(replies), replies=tuple(replies.values())))
        receipt = Receipt.unpack(packed)
        rows = self._replies.items((caller, slot, 0), (caller, slot, RECEIPT_NUMBER))
        for key in [key for key, stored in rows if all(map(receipt.covers, stored.numbers))]:
            self._replies.pop(key)
        self._replies.put((caller, slot, RECEIPT_NUMBER), ((RECEIPT_NUMBER,), (packed,)))

    def replies(self, caller: str, slot: int, after: int) -> Iterator[StoredReplies]:
        """The stored replies of those commits that have any with a number above `after`."""
        rows = self._replies.items((caller, slot, after + 1), (caller, slot, maxsize))
        return (replies for _, replies in rows)

    def count(self, caller: str, slot: int, after: int, last: int) -> int:
        """The number of commits whose last reply has a number above `after`, up to `last`."""
        return len([*self._replies.items((caller, slot, after + 1), (caller, slot, last + 1))])

    def ids(self) -> list[str]:
        """The ids of all callers."""
        return list(self._sessions)

    def data_keys(self, caller: str, erased_after: Position | None) -> Iterator[ReplyKey]:
        """The keys of a caller's replies that can contain data, in the slots that had an erasure
        after this position. None selects all slots."""
        spans = [span(caller)]
        if erased_after is not None:
            erasures = self.erased_slots.items()
            spans = [span(caller, slot) for slot, erased in erasures if erased > erased_after]
        for start, end in spans:
            for key, stored in self._replies.items(start, end):
                has_data = any(len(reply) > _TRIVIAL_REPLY_BYTES for reply in stored.replies)
                if has_data and RECEIPT_NUMBER not in stored.numbers:
                    yield key

    def has_replies(self, key: ReplyKey) -> bool:
        """Whether these replies are still stored."""
        return self._replies.get(key) is not None

    def snapshot(self) -> dict[str, Any]:
        """The part of the store's head that describes the callers."""
        return {"callers": self._sessions.copy()}

    def load(self, head: Any) -> None:
        """See `Standard.load`."""
        for caller, session in head["callers"].items():
            self.register(caller, session_of(session))
