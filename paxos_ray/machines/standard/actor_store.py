"""The store of a group of durable actors: their states as bytes, and the replies to their callers.

It runs none of their code. Hosts do, and commit the outcomes; `paxos_ray.durable.host` has the
rules. `actor_hosts` and `actor_mail` have the other parts of the store.
"""

from __future__ import annotations

from collections.abc import Iterable
from sys import maxsize
from typing import Any, Final

from paxos_ray.core.position import Position
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard.actor_hosts import SLOT
from paxos_ray.machines.standard.actor_keys import slot_of
from paxos_ray.machines.standard.actor_mail import ActorMail
from paxos_ray.machines.standard.base import BySession, first, session_of
from paxos_ray.machines.standard.method_spec import change, query
from paxos_ray.machines.values.argument_kinds import (
    PLAIN,
    POSITIVE,
    TEXT,
    ArgumentKind,
    list_of,
    maybe,
    rows_of,
)
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, load_rows

LOAD_BYTES: Final = 1 << 20
"""An answer of `fetch` ends after about this size."""

_ROW_BYTES: Final = 100
_LISTED: Final = 100  # the most messages and timers in the answer of `inspect`

_REPLY_ROWS = rows_of(int, str, int, tuple, tuple)
_REPLIES = ArgumentKind(
    "a list of replies",
    lambda rows: (
        _REPLY_ROWS.fits(rows)
        and all(
            len(numbers) == len(replies)
            and {int}.issuperset(map(type, numbers))
            and {bytes}.issuperset(map(type, replies))
            for *_, numbers, replies in rows
        )
    ),
)
_MESSAGE_ROWS = rows_of(int, str, str, tuple, int, int)
_MESSAGES = ArgumentKind(
    "a list of messages",
    lambda rows: (
        _MESSAGE_ROWS.fits(rows) and all(PLAIN.fits(row[3]) and min(row[4:]) >= 0 for row in rows)
    ),
)


class ActorStore(ActorMail):
    """A *caller* is a process that calls the actors. It registers under an id that is never used
    again, and its replies and low-water marks are dropped when its session ends."""

    __slots__ = ("_callers", "_failed_migrations", "_marks", "_owned", "_replies", "_states")

    kind = "actors"

    def __init__(self) -> None:
        super().__init__()
        self._states: Pages[str, Fields] = Pages()  # key -> (state, version, timers)
        self._callers: dict[str, tuple[int, ...]] = {}  # id -> session
        self._owned = BySession()
        self._marks: Pages[tuple[str, int], Fields] = Pages()  # (caller, slot) -> (mark,)
        # (caller, slot, highest number) -> (numbers, replies) of one commit
        self._replies: Pages[tuple[str, int, int], Fields] = Pages()
        self._failed_migrations: dict[str, str] = {}  # digest of a function -> the first error

    # -- callers ------------------------------------------------------------------------------

    @change(caller=TEXT)
    def register(self, context: Context, caller: str) -> None:
        """Accept the calls of `caller` until this session ends."""
        if caller not in self._callers:
            self._callers[caller] = session = tuple(context.session)
            self._owned.add(session, caller)

    def session_ended(self, session: Position, context: Context) -> bool:
        """Drop the callers of this session. Returns whether more of them are left."""
        for caller in self._owned.ending(session, context):
            self._owned.remove(session, caller)
            del self._callers[caller]
            bounds: Any = (caller,), (caller + "\0",)
            self._marks.cut(*bounds)
            self._replies.cut(*bounds)
            for slot in self._slots:
                if slot.starts:
                    slot.starts = {call: n for call, n in slot.starts.items() if call[0] != caller}
        return session in self._owned

    # -- hosts --------------------------------------------------------------------------------

    @change(
        host=TEXT,
        slots=rows_of(int, int, int),
        states=rows_of(int, str, bytes, int, bytes),
        replies=_REPLIES,
        handled=rows_of(int, int, int, str),
        timers=rows_of(int, str, int, int, int, int, str, str, bytes),
        messages=_MESSAGES,
        starts=rows_of(int, str, int),
        results=rows_of(int, str, int, bytes, bytes),
    )
    def commit(
        self,
        context: Context,
        host: str,
        slots: list[tuple[int, int, int]],
        states: list[Fields],
        replies: list[Fields],
        handled: list[Fields],
        timers: list[Fields],
        messages: list[Fields],
        starts: list[Fields],
        results: list[Fields],
    ) -> tuple[list[int], list[str], dict[str, int]]:
        """Apply the outcomes of turns.

        `slots` has `(slot, epoch, number)` of one commit for each slot, which is accepted or
        refused as a whole. All other rows begin with their slot:

        - `states`: key, state, its version and timers. An empty state deletes the actor.
        - `replies`: caller, its low-water mark, numbers of calls, and their replies.
        - `handled`: number of a message, outcome, error.
        - `timers`: see `_order_timer`.
        - `messages`: object, method, arguments, delay and size of a message that was sent.
        - `starts`: caller and number of a suspicious call that is about to run.
        - `results`: idempotency key, its time to live, digest of the call, reply.

        Returns the accepted slots, the callers whose sessions have ended, and `island.full()`.
        """
        accepted = {row[0]: None for row in slots if self._accept(host, *row)}

        def of_accepted(rows: list[Fields]) -> Iterable[Fields]:
            return [row for row in rows if row[0] in accepted]

        for _, key, state, version, timer_ids in of_accepted(states):
            if state:
                self._states[key] = state, version, timer_ids
            else:
                self._states.pop(key, None)
        for slot, caller, number in of_accepted(starts):
            if not caller or caller in self._callers:
                counts = self._slots[slot].starts
                counts[caller, number] = counts.get((caller, number), 0) + 1
        ended = {row[1]: None for row in of_accepted(replies) if not self._store_replies(*row)}
        for slot, number, outcome, error in of_accepted(handled):
            self._slots[slot].starts.pop(("", number), None)
            self._finish(slot, number, outcome, error)
            self.island.extra_calls += 1
        for order in of_accepted(timers):
            self._order_timer(context, order[1:])
        for _, name, method, arguments, delay_ms, size in of_accepted(messages):
            self.island.send((name, method, arguments), delay_ms, size)
        for _, key, ttl_ms, digest, reply in of_accepted(results):
            self.island.store_result(self.name, key, context.stamp + max(ttl_ms, 0), digest, reply)
        self.island.extra_calls -= 1
        return list(accepted), list(ended), self.island.full()

    def _accept(self, host: str, index: int, epoch: int, number: int) -> bool:
        """Count a commit if it is the next one of the slot's present owner and epoch."""
        slot = self._slots[index] if SLOT.fits(index) else None
        if slot is None or (slot.host, slot.epoch) != (host, epoch):
            return False
        if number != slot.commits + 1:
            return False
        slot.commits = number
        return True

    def _store_replies(
        self, slot: int, caller: str, mark: int, numbers: tuple[int, ...], replies: Fields
    ) -> bool:
        """Store replies, and drop those up to the mark. Returns False if the caller has ended."""
        if caller not in self._callers:
            return False
        if mark > self._marks.get((caller, slot), (0,))[0]:
            self._marks[caller, slot] = (mark,)
            self._replies.cut((caller, slot, 0), (caller, slot, mark + 1))
        if numbers:
            self._replies[caller, slot, max(numbers)] = numbers, replies
            self.island.extra_calls += len(numbers)
        starts = self._slots[slot].starts
        for number in numbers if starts else ():
            starts.pop((caller, number), None)
        return True

    @change(digest=TEXT, error=TEXT)
    def note_failed_migration(self, context: Context, digest: str, error: str) -> None:
        """Remember that the migration with this digest has failed for some actor."""
        self._failed_migrations.setdefault(digest, error)

    @query(requests=list_of(ArgumentKind("a tuple", lambda value: type(value) is tuple)))
    def fetch(self, requests: list[tuple[Any, ...]]) -> list[Any]:
        """The answers to a host's requests: to the first ones, until they have `LOAD_BYTES`."""
        answers, left = [], LOAD_BYTES
        for request in requests:
            answer, size = self._fetch(request, left)
            answers.append(answer)
            left -= size + _ROW_BYTES
            if left <= 0:
                break
        return answers

    def _fetch(self, request: tuple[Any, ...], left: int) -> tuple[Any, int]:
        """The answer to one request, and its size. Lists end after `left` bytes, and come with a
        flag that says whether they are complete."""
        match request:
            case "state", str(key):
                row = self._states.get(key)
                return row, 0 if row is None else len(row[0]) + len(row[2])
            case "epoch", slot if SLOT.fits(slot):
                return (self._slots[slot].host, self._slots[slot].epoch), 0
            case "replies", str(caller), int(slot), int(after):
                if caller not in self._callers:
                    return None, 0
                rows = self._replies.items((caller, slot, after + 1), (caller, slot, maxsize))
                sized = ((row, sum(map(len, row[1])) + _ROW_BYTES * len(row[1])) for _, row in rows)
                found, complete, size = _take(sized, left)
                return (self._marks.get((caller, slot), (0,))[0], found, complete), size
            case "mail", slot, int(after) if SLOT.fits(slot):
                mail = self._mail.items((slot, after + 1), (slot + 1, 0))
                sized = (((number, *row), len(row[-1])) for (_, number), row in mail)
                found, complete, size = _take(sized, left)
                return (found, self._slots[slot].last_message if complete else None), size
            case "result", str(key):
                result = self.island.stored_result(self.name, key)
                is_reply = isinstance(result, tuple) and type(result[1]) is bytes
                return result, len(result[1]) if is_reply else 0  # type: ignore[index]
            case "view", str(host):
                slots = [
                    (index, slot.assigned, slot.host, slot.epoch, slot.last_message)
                    for index, slot in enumerate(self._slots)
                    if host in (slot.assigned, slot.host)
                ]
                return (slots, self.island.full()) if host in self._hosts else None, 0
        raise InvalidArguments("fetch: a request is malformed")

    # -- programs -----------------------------------------------------------------------------

    @query(start=TEXT, end=maybe(TEXT), most=POSITIVE)
    def keys(self, start: str, end: str | None, most: int) -> list[str]:
        """The first `most` encoded keys from `start` on and below `end`."""
        return [key for key, _ in first(self._states.items(start, end), most)]

    @query(start=TEXT, end=maybe(TEXT))
    def count(self, start: str, end: str | None) -> int:
        """The number of encoded keys from `start` on and below `end`."""
        return self._states.count(start, end)

    @query(key=TEXT)
    def inspect(self, key: str) -> dict[str, Any]:
        """An actor's `state` and its `version`, or None; its `host`; its first `timers`; and
        `(method, attempts, payload)` of its first `messages`. `clock` is the wall time minus the
        log time, or None."""
        state, version, _ = self._states.get(key, (None, None, None))
        slot = slot_of(key)
        mail = (row for _, row in self._mail.items((slot, 0), (slot + 1, 0)) if row[0] == key)
        sized = (((row[1], row[5], row[7]), len(row[7])) for row in first(mail, _LISTED) if row[1])
        return {
            "state": state,
            "version": version,
            "host": self._slots[slot].host,
            "timers": self._timers_of(key, _LISTED),
            "clock": None if self.island.clock is None else self.island.clock[0],
            "messages": _take(sized, LOAD_BYTES)[0],
        }

    @query()
    def summary(self) -> dict[str, Any]:
        """The numbers for the island's status, and the hosts for the coordinator."""
        migrations = self._current.get("migration digests")
        failed = {
            digest: error
            for digest, error in self._failed_migrations.items()
            if type(migrations) is list and digest in migrations
        }
        return {
            **self._hosts_summary(),
            **self.backlog(),
            "actors": len(self._states),
            "timers": len(self._timers) + len(self._wall_timers),
            "failed migrations": failed,
        }

    # -- snapshots ----------------------------------------------------------------------------

    def snapshot(self) -> dict[str, Any]:
        """The whole store."""
        return {
            **super().snapshot(),
            "states": Frozen(self._states),
            "callers": self._callers.copy(),
            "marks": Frozen(self._marks),
            "replies": Frozen(self._replies),
            "failed migrations": self._failed_migrations.copy(),
        }

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        super().load(snapshot)
        self._states = load_rows(snapshot["states"], 3)
        self._marks = load_rows(snapshot["marks"], 1)
        self._replies = load_rows(snapshot["replies"], 2)
        self._failed_migrations = dict(snapshot["failed migrations"])
        for caller, session in snapshot["callers"].items():
            self._callers[caller] = session_of(session)
            self._owned.add(self._callers[caller], caller)


def _take(sized: Iterable[tuple[Any, int]], left: int) -> tuple[list[Any], bool, int]:
    """The first values, until their sizes reach `left`; whether these are all; and their size."""
    found: list[Any] = []
    total = 0
    for value, size in sized:
        if total >= left:
            return found, False, total
        found.append(value)
        total += size + _ROW_BYTES
    return found, True, total
