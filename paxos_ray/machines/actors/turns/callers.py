"""A group's callers and their stored replies. Part of `ActorStore`.

A *caller* is a process that calls the actors. It registers under an ID that is never reused. The
store keeps each reply until the caller acknowledges it with its low-water mark, so that a new host
can respond to a repeated call without running it again. Everything is dropped when the caller's
session ends.
"""

from collections.abc import Iterator
from sys import maxsize
from typing import Any, Protocol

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


class ReplyValues(Protocol):
    """Retains the values of large replies. `runs.values` documents the members."""

    # ruff: noqa: D102
    placeholder: bytes
    is_used: bool

    def keep_reply(self, caller: str, slot: int, last: int, number: int, reply: bytes) -> None: ...
    def drop_replies(self, caller: str, *numbers: int) -> None: ...
    def drop_confirmed(self, caller: str, slot: int, mark: int) -> None: ...


class ActorCallers:
    """The callers with open sessions. Supports `id in callers`."""

    def __init__(self, tables: Tables) -> None:
        self.by_session = BySession()
        self.erased_slots: dict[int, Position] = {}
        """Each slot's latest erasure that this replica applied. It is not part of the state."""
        self.large: ReplyValues | None = None
        """Set when the store joins a replica."""
        self._sessions: dict[str, tuple[int, ...]] = {}  # keyed by caller
        self._marks = tables.marks
        self._replies = tables.replies

    def __contains__(self, caller: str) -> bool:
        return caller in self._sessions

    def register(self, caller: str, session: tuple[int, ...]) -> None:
        """Accept calls from `caller` until the session ends."""
        if caller not in self._sessions:
            self._sessions[caller] = session
            self.by_session.add(session, caller)

    def end(self, session: Position, context: Context) -> list[str]:
        """Drop and return the next batch of callers from an ended session."""
        callers: list[str] = self.by_session.ending(session, context)
        for caller in callers:
            self.by_session.remove(session, caller)
            del self._sessions[caller]
            self._marks.clear(*span(caller))
            self._replies.clear(*span(caller))
            self._drop_values(caller)
        return callers

    def retire(self) -> None:
        """Drop the values of all replies, because the store is about to be retired."""
        for caller in sorted(self._sessions):
            self._drop_values(caller)

    def _drop_values(self, caller: str, *numbers: int) -> None:
        if self.large is not None and self.large.is_used:
            self.large.drop_replies(caller, *numbers)

    def mark(self, caller: str, slot: int) -> int:
        """Return the call number up to which a caller has acknowledged a slot's replies."""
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
            if self.large is not None and self.large.is_used:
                self.large.drop_confirmed(caller, slot, row.mark)
        if RECEIPT_NUMBER in row.numbers:
            self._store_with_receipt(row)
        elif row.numbers:
            key = caller, slot, max(row.numbers)
            self._replies.put(key, (row.numbers, row.replies))
            for number, reply in zip(row.numbers, row.replies, strict=False):
                if self.large is not None and reply.startswith(self.large.placeholder):
                    self.large.keep_reply(*key, number, reply)

    def _store_with_receipt(self, row: RepliesRow) -> None:
        """Store a receipt in place of the replies that it covers (rule "receipts").

        Hosts send receipts only since `Feature.RECEIPTS`.
        """
        caller = row.caller
        slot = row.slot
        replies = dict(zip(row.numbers, row.replies, strict=False))
        packed = replies.pop(RECEIPT_NUMBER, b"")
        self.store(row._replace(numbers=tuple(replies), replies=tuple(replies.values())))
        receipt = Receipt.unpack(packed)
        rows = self._replies.items((caller, slot, 0), (caller, slot, RECEIPT_NUMBER))
        for key in [key for key, stored in rows if all(map(receipt.covers, stored.numbers))]:
            self._replies.pop(key)
            self._drop_values(*key)
        self._replies.put((caller, slot, RECEIPT_NUMBER), ((RECEIPT_NUMBER,), (packed,)))

    def replies(self, caller: str, slot: int, after: int) -> Iterator[StoredReplies]:
        """Iterate over the replies of each commit that has one numbered above `after`."""
        rows = self._replies.items((caller, slot, after + 1), (caller, slot, maxsize))
        return (replies for _, replies in rows)

    def count(self, caller: str, slot: int, after: int, last: int) -> int:
        """Count the commits whose last reply number is in the range (`after`, `last`]."""
        return len([*self._replies.items((caller, slot, after + 1), (caller, slot, last + 1))])

    def ids(self) -> list[str]:
        """Return the IDs of all callers."""
        return list(self._sessions)

    def data_keys(self, caller: str, erased_after: Position | None) -> Iterator[ReplyKey]:
        """Yield the keys of a caller's replies that may contain data.

        Covers the slots with an erasure after `erased_after`, or all slots if it is None.
        """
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
        """Return whether the replies under a key are still stored."""
        return self._replies.get(key) is not None

    def snapshot(self) -> dict[str, Any]:
        """Return the caller state for the store's head."""
        return {"callers": self._sessions.copy()}

    def load(self, head: Any) -> None:
        """See `Standard.load`."""
        for caller, session in head["callers"].items():
            self.register(caller, session_of(session))
