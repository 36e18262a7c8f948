"""Sessions make retries safe. Their table is part of the replicated state.

1. A session's name is the position of the entry that opened it. So a late copy of that entry opens
   another session, and never the same one again.
2. The operations of a session are numbered 1, 2, 3, … One that was applied is never applied again:
   the reply is the stored one, or `ACKNOWLEDGED` if the client has acknowledged it.
3. An operation after a gap gets `GAP`, so operations are applied in order, without exception.
4. An operation of a session that is not open gets `EXPIRED`.
5. The time is the stamps of the log. Before an entry is applied, the sessions that have expired at
   its stamp are removed. Each entry of a session renews it.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from math import inf
from typing import Any

from paxos_ray.core.position import Position
from paxos_ray.machines.errors import InvalidSnapshot
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.replies import ACKNOWLEDGED, GAP, Reply, Status, deterministic_part
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, batches, thaw


class SessionState:
    """One session. `replies` has those to the operations `acknowledged + 1` … `applied`.

    Once a snapshot has it, its `owner` is no longer that of the `Sessions`, and it must not change.
    """

    __slots__ = ("acknowledged", "applied", "lifetime_ms", "owner", "replies", "used")

    def __init__(self, lifetime_ms: int, used: int, owner: object = None) -> None:
        self.owner = owner
        self.lifetime_ms = lifetime_ms
        self.used = used  # the stamp of its last entry
        self.applied = 0  # the highest sequence number that was applied
        self.acknowledged = 0  # the highest sequence number whose reply was dropped
        self.replies: list[Reply] = []

    @property
    def deadline(self) -> int:
        """The last stamp, in ms, at which the session is still open."""
        return self.used + self.lifetime_ms

    def copy(self, owner: object) -> SessionState:
        """A copy that `owner` may change."""
        session = SessionState(self.lifetime_ms, self.used, owner)
        session.applied, session.acknowledged = self.applied, self.acknowledged
        session.replies = self.replies.copy()
        return session

    def fields(self, alike: bool) -> tuple[Any, ...]:
        """The fields for a snapshot; with `alike`, only their deterministic parts."""
        replies = [deterministic_part(reply) for reply in self.replies] if alike else self.replies
        return (
            self.lifetime_ms,
            self.used,
            self.applied,
            self.acknowledged,
            bytes([reply[0] for reply in replies]),
            [reply[1] for reply in replies],
        )

    def acknowledge(self, sequence: int) -> None:
        """Drop the replies up to `sequence`, as the client has them."""
        sequence = min(sequence, self.applied)  # an operation that was never applied has no reply
        if sequence > self.acknowledged:
            del self.replies[: sequence - self.acknowledged]
            self.acknowledged = sequence

    def settled(self, first: int, count: int) -> list[Reply]:
        """The replies to those of the `count` operations from `first` on that must not be applied
        now.

        They are the first ones of the batch. Apply the rest, and pass its replies to `keep`.
        """
        if first == self.applied + 1:
            return []
        if first > self.applied + 1:
            return [Reply(GAP, None)] * count
        end = min(first + count, self.applied + 1)
        dropped = max(0, min(end, self.acknowledged + 1) - first)
        start = first + dropped - self.acknowledged - 1
        stored = self.replies[start : start + end - first - dropped]
        return [Reply(ACKNOWLEDGED, None)] * dropped + stored

    def keep(self, replies: Sequence[Reply]) -> None:
        """Store the replies to the operations that were just applied."""
        self.replies.extend(replies)
        self.applied += len(replies)


class Sessions:
    """All open sessions.

    `_due` has a `(deadline, session)` for each, in order. The deadline may be too early, as using a
    session does not change it; it is corrected when it comes up. So an entry costs one comparison,
    and a session one move per lifetime. A closed session stays there until then.
    """

    __slots__ = ("_due", "_next", "_open", "_owner")

    def __init__(self) -> None:
        self._owner: object = None
        self._open: dict[Position, SessionState] = {}
        self._due: Pages[tuple[int, Position], None] = Pages()
        self._next: float = inf  # no deadline in `_due` is below this

    def __len__(self) -> int:
        return len(self._open)

    def names(self) -> list[Position]:
        """The names of all open sessions, in order."""
        return sorted(self._open)

    def expire(self, stamp: int) -> Sequence[Position]:
        """Remove the sessions that have expired at `stamp` (ms of log time). Returns their names,
        in the order of their deadlines."""
        if stamp <= self._next:  # nearly always
            return ()
        until: Any = (stamp,)
        ended: list[tuple[int, Position]] = []
        later: list[tuple[int, Position]] = []
        for _, name in self._due.cut(None, until):
            session = self._open.get(name)
            if session is not None:
                due = session.deadline, name
                (ended if due[0] < stamp else later).append(due)
        for due in sorted(later):  # in order, as that is faster if there are very many
            self._due[due] = None
        self._find_next_deadline()
        # The order in `_due` depends on when sessions were used, and differs after a snapshot.
        ended.sort()
        for _, name in ended:
            del self._open[name]
        if len(ended) > len(self._open):  # a dict keeps the memory of deleted keys
            self._open = dict(self._open)
        return [name for _, name in ended]

    def deadline(self) -> int | None:
        """The last stamp at which all sessions are still open; None if there are no sessions."""
        while self._due:
            first, _ = self._due.first()
            deadline, name = first
            session = self._open.get(name)
            if session is not None and session.deadline == deadline:
                self._next = deadline
                return deadline
            del self._due[first]
            if session is not None:
                self._due[session.deadline, name] = None
        self._next = inf
        return None

    def open(self, name: Position, lifetime_ms: int, stamp: int) -> None:
        """Open a session. Its name is the position of the entry that opens it."""
        session = SessionState(lifetime_ms, stamp, self._owner)
        self._open[name] = session
        self._due[session.deadline, name] = None
        self._next = min(self._next, session.deadline)

    def close(self, name: Position) -> bool:
        """End a session now. Returns False if it was not open."""
        return self._open.pop(name, None) is not None

    def use(self, name: Position, stamp: int) -> SessionState | None:
        """The session, renewed at `stamp`; None if it is not open."""
        session = self._open.get(name)
        if session is not None:
            if session.owner is not self._owner:
                session = self._open[name] = session.copy(self._owner)
            session.used = stamp
        return session

    def snapshot(self, alike: bool = False) -> Frozen[tuple[int, int]]:
        """The fields of each session by its name, copied at once. With `alike`, only their
        deterministic parts."""
        self._owner = object()  # a session is copied before its next change
        return Frozen(_SessionPages(self._open.copy(), alike))

    def restore(self, snapshot: Any) -> None:
        """Take the sessions of `snapshot`, or raise `InvalidSnapshot` and change nothing."""
        restored: dict[Position, SessionState] = {}
        try:
            for names, columns in thaw(snapshot, _FIELDS):
                for name, fields in zip(names, zip(*columns, strict=True), strict=True):
                    restored[Position(*name)] = _restored(*fields)
        except (AttributeError, TypeError, ValueError):
            raise InvalidSnapshot("the sessions of the snapshot are malformed") from None
        self._owner = None
        self._open = restored
        due = sorted((session.deadline, name) for name, session in restored.items())
        self._due = Pages((key, None) for key in due)
        self._find_next_deadline()

    def _find_next_deadline(self) -> None:
        self._next = self._due.first()[0][0] if self._due else inf


class _SessionPages(Pages[tuple[int, int], Fields]):
    """A copy of the sessions, for `Frozen`. Its pages are made while they are read."""

    __slots__ = ("_alike", "_sessions")

    def __init__(self, sessions: dict[Position, SessionState], alike: bool) -> None:
        super().__init__()
        self._size = len(sessions)
        self._sessions = sessions
        self._alike = alike

    def copy(self) -> _SessionPages:
        """Return this object itself, as it never changes."""
        return self

    def pages(self) -> Iterator[tuple[list[tuple[int, int]], list[Fields]]]:
        """See `Pages.pages`."""
        for batch in batches(self._sessions.items()):
            names = [(name.government, name.entry) for name, _ in batch]
            yield names, [session.fields(self._alike) for _, session in batch]

    def summing(self, of: Callable[[tuple[int, int], Fields], int]) -> Generator[None, None, int]:
        """See `Pages.summing`."""
        total = 0
        for names, fields in self.pages():
            total += sum(map(of, names, fields))
            yield
        return total


_FIELDS = 6
"""The number of fields of a session in a snapshot."""


def _restored(
    lifetime_ms: int, used: int, applied: int, acknowledged: int, statuses: bytes, values: list[Any]
) -> SessionState:
    if any(type(number) is not int for number in (lifetime_ms, used, applied, acknowledged)):
        raise TypeError
    session = SessionState(lifetime_ms, used)
    session.applied, session.acknowledged = applied, acknowledged
    session.replies = [
        Reply(Status(status), value) for status, value in zip(statuses, values, strict=True)
    ]
    if applied - acknowledged != len(values):
        raise ValueError
    return session
