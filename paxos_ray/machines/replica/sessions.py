"""Sessions make retries safe. The session table is part of the replicated state.

1. A session's name is the position of the entry that opened it. A late duplicate of that entry
   therefore opens a new session and never reopens the old one.
2. A session's operations are numbered from 1. An operation is never applied twice: a retry gets the
   stored reply, or `ACKNOWLEDGED` if the client already acknowledged it.
3. An operation that follows a gap gets `GAP`, so operations are always applied in order.
4. An operation in a session that is not open gets `EXPIRED`.
5. Time is measured by log stamps. Sessions that have expired at an entry's stamp are removed before
   the entry is applied. Each entry renews its session.
"""

from collections.abc import Callable, Generator, Iterator, Sequence
from math import inf
from typing import Any

from paxos_ray.core.position import Position
from paxos_ray.machines.errors import InvalidSnapshot
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.replies import ACKNOWLEDGED, GAP, Reply, Status, deterministic_part
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, batches, thaw


class SessionState:
    """One session. `replies` covers operations `acknowledged + 1` through `applied`.

    Once a snapshot references the session, its `owner` no longer matches the one in `Sessions`, and
    it must not be modified.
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
        """Return a copy that `owner` may modify."""
        session = SessionState(self.lifetime_ms, self.used, owner)
        session.applied, session.acknowledged = self.applied, self.acknowledged
        session.replies = self.replies.copy()
        return session

    def fields(self, alike: bool) -> tuple[Any, ...]:
        """Return the snapshot fields, or only their deterministic parts if `alike` is true."""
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
        """Drop the replies up to `sequence`, which the client has received."""
        sequence = min(sequence, self.applied)  # an operation that was never applied has no reply
        if sequence > self.acknowledged:
            del self.replies[: sequence - self.acknowledged]
            self.acknowledged = sequence

    def settled(self, first: int, count: int) -> list[Reply]:
        """Return the replies for the leading operations of a batch that must not be applied.

        The batch has `count` operations, numbered from `first`. Apply the remaining ones and pass
        their replies to `keep`.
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

    `_due` holds a sorted `(deadline, session)` pair for each session. Using a session does not
    update its pair, so the deadline may be too early and is corrected when it comes due. Each entry
    therefore costs one comparison, and each session one move per lifetime. A closed session's pair
    also stays until it comes due.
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
        """Return the sorted names of all open sessions."""
        return sorted(self._open)

    def expire(self, stamp: int) -> Sequence[Position]:
        """Remove the sessions that have expired at `stamp` (ms of log time).

        Returns their names in deadline order.
        """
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
        for due in sorted(later):  # sorted insertion is faster when there are many
            self._due[due] = None
        self._find_next_deadline()
        # The order in `_due` depends on when sessions were used, and differs after a snapshot.
        ended.sort()
        for _, name in ended:
            del self._open[name]
        if len(ended) > len(self._open):  # a dict does not shrink when keys are deleted
            self._open = dict(self._open)
        return [name for _, name in ended]

    def deadline(self) -> int | None:
        """Return the last stamp at which all sessions are open, or None if there are none."""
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
        """Renew the session at `stamp` and return it, or return None if it is not open."""
        session = self._open.get(name)
        if session is not None:
            if session.owner is not self._owner:
                session = self._open[name] = session.copy(self._owner)
            session.used = stamp
        return session

    def snapshot(self, alike: bool = False) -> Frozen[tuple[int, int]]:
        """Return an immediate copy of each session's fields, by name.

        If `alike` is true, only the deterministic parts are included.
        """
        self._owner = object()  # makes existing sessions copy-on-write
        return Frozen(_SessionPages(self._open.copy(), alike))

    def restore(self, snapshot: Any) -> None:
        """Load the sessions from `snapshot`, or raise `InvalidSnapshot` and change nothing."""
        restored: dict[Position, SessionState] = {}
        try:
            for names, columns in thaw(snapshot, _FIELDS):
                for name, fields in zip(names, zip(*columns, strict=True), strict=True):
                    restored[Position(*name)] = _restored(*fields)
        except AttributeError, TypeError, ValueError:
            raise InvalidSnapshot("the sessions of the snapshot are malformed") from None
        self._owner = None
        self._open = restored
        due = sorted((session.deadline, name) for name, session in restored.items())
        self._due = Pages((key, None) for key in due)
        self._find_next_deadline()

    def _find_next_deadline(self) -> None:
        self._next = self._due.first()[0][0] if self._due else inf


class _SessionPages(Pages[tuple[int, int], Fields]):
    """A copy of the sessions for `Frozen`, whose pages are built as they are read."""

    __slots__ = ("_alike", "_sessions")

    def __init__(self, sessions: dict[Position, SessionState], alike: bool) -> None:
        super().__init__()
        self._size = len(sessions)
        self._sessions = sessions
        self._alike = alike

    def copy(self) -> _SessionPages:
        """Return `self`, which is immutable."""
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
"""The number of fields per session in a snapshot."""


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
