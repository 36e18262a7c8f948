"""Applies log entries to a citizen's replica.

Recent entries and events are kept for log streams and watches.
"""

import asyncio
import os
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Executor
from contextvars import copy_context
from operator import attrgetter, itemgetter
from typing import Any

from paxos_ray.core import Entry, Position
from paxos_ray.core.log import NOTHING
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.classes.recorded_failures import (
    FailedCalls,
    FailuresByEntry,
    replay_difference,
)
from paxos_ray.machines.context import Event
from paxos_ray.machines.replica.event_buffer import AVAILABLE, EventBatch, FoundEvents, Losses
from paxos_ray.machines.replica.replica import Applied, Replica
from paxos_ray.machines.replies import encode_replies
from paxos_ray.serving.event_feed import EventFeed
from paxos_ray.serving.log_tail import LogTail
from paxos_ray.system.logs import log
from paxos_ray.wire.codec import reply_version, seal, unseal
from paxos_ray.wire.fields import from_fields
from paxos_ray.wire.messages import EventRequest, Record

_PICKLE_BUFFER_BYTES = 4096
"""`pickle.dumps` shrinks a buffer of this size in place. Retaining a small result would leave a gap
behind it that the next buffer does not fit into, so the tail retains a copy."""

_ROWS_PER_PART = 500
"""Limits the size of a part, because no other thread runs while one is pickled."""

_MAX_LOOP_REQUEST_BYTES = 4096
"""A larger call has too many watches or keys to be served on an event loop."""

type Part = tuple[Any, ...]


def end_process() -> None:
    """Exit immediately without cleanup. A replica with a bad state must not serve calls."""
    os._exit(1)


def end_own_process(why: str) -> None:
    """Stop a citizen that has its own process. The caller has already logged `why`."""
    end_process()


class Halted(Exception):
    """A citizen stopped while it was applying an entry."""


class AppliedLog:
    """Applies entries to `replica`.

    Entries are stored in `tail` for log streams, and their events in `event_feed` for watches.
    After an error, this calls `flush` and then calls `end` with the reason.
    """

    def __init__(
        self,
        replica: Replica,
        tail: LogTail,
        event_feed: EventFeed,
        flush: Callable[[], None],
        end: Callable[[str], None] = end_own_process,
    ) -> None:
        self.replica = replica
        self.tail = tail
        self.event_feed = event_feed
        self.is_halted = False
        """Whether the citizen has stopped, in which case no more entries may have an outcome."""
        self._flush = flush
        self._end = end
        self._failed: dict[Position, FailedCalls] = {}  # only for tail entries with failed calls
        self._known_after = replica.applied
        self._operations = 0  # applied so far

    @property
    def writes(self) -> int:
        """The number of calls applied here. Each durable actor turn counts as one."""
        return self._operations + self.replica.extra_calls

    def for_installed_state(self, replica: Replica) -> AppliedLog:
        """Create an applied log for an installed snapshot, sharing this log's event feed."""
        tail = LogTail(self.tail.limit)
        applied_log = AppliedLog(replica, tail, self.event_feed, self._flush, self._end)
        applied_log.restart()
        return applied_log

    def restart(self) -> None:
        """Drop all stored entries and events: streams and watches begin at the current state."""
        self.tail.restart(self.replica.applied)
        self.event_feed.restart(self.replica.applied)
        self._failed, self._known_after = {}, self.replica.applied

    def apply(self, entry: Entry) -> tuple[bytes | None, bool]:
        """Apply the next entry.

        Returns its encoded replies (None if it has none) and whether it requests an audit, which is
        a digest of the resulting state.

        If applying fails partway, the citizen stops because its state would diverge from the
        others'.
        """
        try:
            applied = self.replica.apply(entry)
        except BaseException as error:
            if self.is_halted:
                raise
            log.critical(
                "applying %s failed: this citizen is stopping", entry.position, exc_info=True
            )
            try:
                self._flush()  # the record must include the entry that caused the failure
            finally:
                self._end(f"applying {entry.position} failed: {error!r}")
            raise
        if self.is_halted:  # a method may have swallowed a file error
            raise Halted
        if failed := self.replica.failures.now:
            self._store_failed(entry.position, failed)
        return self.store(entry, applied), applied is not None and applied.audit

    def _store_failed(self, position: Position, failed: FailedCalls) -> None:
        self._failed[position] = failed
        while (oldest := next(iter(self._failed))) <= self.tail.earliest:
            del self._failed[oldest]

    def failed(self, position: Position) -> FailedCalls | None:
        """Return a tail entry's failed calls, or None if this process did not apply it."""
        return self._failed.get(position, {}) if position > self._known_after else None

    def replay(self, entries: Iterable[Entry], outcomes: FailuresByEntry) -> Iterator[str]:
        """Apply any unapplied entries, given the `outcomes` of their original application.

        Yields a description of each entry whose outcome now differs.
        """
        failures = self.replica.failures
        for entry in entries:
            if entry.position > self.replica.applied:
                before = outcomes.get((entry.position, entry.stamp))
                failures.before = before or {}
                self.apply(entry)
                failures.before = {}
                if difference := replay_difference(entry.position, before, failures.now):
                    yield difference

    def store(self, entry: Entry, applied: Applied | None) -> bytes | None:
        """Store an applied entry and its events, and return its encoded replies."""
        self.event_feed.append(entry.position, () if applied is None else applied.events)
        if applied is None:
            self.tail.append(entry)
            return None
        self._operations += applied.fresh
        replies = encode_replies(applied.replies)
        if len(replies) < _PICKLE_BUFFER_BYTES:
            replies = bytes(memoryview(replies))
        self.tail.append(entry, applied.fresh, replies)
        return replies

    def extract(self, since: Position, entries: int, size: int) -> bytes:
        """Return the stored entries after `since` as a sealed `LogExtract`.

        `entries` limits the count and `size` limits the bytes, but the first entry is always
        returned.
        """
        return seal(tuple(self.tail.after(since, entries, size)), version=reply_version())

    def watch(self, watcher: str, sealed_requests: bytes, limit_s: float) -> bytes:
        """Wait for object events. See `EventFeed.wait`.

        The sealed result contains one `FoundEvents` per `EventRequest`.
        """
        return _seal_found(self.event_feed.wait(watcher, _requests_in(sealed_requests), limit_s))

    async def watch_in_loop(
        self, pool: Executor, watcher: str, sealed_requests: bytes, limit_s: float
    ) -> bytes:
        """Serve a `watch` call on the running event loop. Only a costly call runs in `pool`."""
        if len(sealed_requests) <= _MAX_LOOP_REQUEST_BYTES:
            requests = _requests_in(sealed_requests)
            if not self.event_feed.has_backlog(requests):
                return _seal_found(await self.event_feed.wait_in_loop(watcher, requests, limit_s))
        run = copy_context().run  # the context carries the message version
        arguments = watcher, sealed_requests, limit_s
        return await asyncio.wrap_future(pool.submit(run, lambda: self.watch(*arguments)))

    def since(self, position: Position) -> list[Entry] | None:
        """Return the entries after `position`, or None if some were dropped."""
        tail = self.tail
        verdict, records, _, _ = tail.after(position, len(tail) + 1, tail.weight)
        positions = [position, *(record.position for record in records)]
        entries = [
            Entry(record.position, previous, record.stamp, record.body)
            for record, previous in zip(records, positions, strict=False)
        ]
        return entries if verdict == AVAILABLE else None


def _requests_in(sealed: bytes) -> list[EventRequest]:
    return [from_fields(EventRequest, request) for request in unseal(sealed)]


def _seal_found(answers: Sequence[FoundEvents]) -> bytes:
    return seal([tuple(answer) for answer in answers], version=reply_version())


def copy_history(log: AppliedLog, cut: Position = NOTHING) -> Iterator[Part]:
    """Return the current history in parts, as plain values.

    The history is a citizen's recent entries and events. It is stored with the state so that log
    streams and watches can resume after a restart.

    The caller must hold the citizen's lock for this call, but not while iterating. Up to position
    `cut`, anything that could contain an erased actor's data is omitted: all entries, and the
    events of actor groups and retired objects.
    """
    ring = log.event_feed.ring
    earliest = log.tail.earliest
    records = log.tail.records()
    if cut == NOTHING:
        return _parts(earliest, records, ring.losses(), ring.groups())
    del records[: bisect_right(records, cut, key=attrgetter("position"))]
    unaffected = {name for name, kind in log.replica.objects().items() if kind != ActorStore.kind}
    events = _cut_events(ring.losses(), ring.groups(), cut, unaffected)
    return _parts(max(earliest, cut), records, *events)


def _cut_events(
    losses: Losses, batches: Sequence[EventBatch], cut: Position, unaffected: set[str]
) -> tuple[Losses, list[EventBatch]]:
    kept = []
    lost = dict(losses.by_object)
    for batch in batches:
        if batch.position > cut or batch.object in unaffected:
            kept.append(batch)
        else:
            lost[batch.object] = batch.position
    in_order = dict(sorted(lost.items(), key=itemgetter(1)))
    return Losses(max([losses.earliest, *lost.values()]), losses.others, in_order), kept


def _parts(
    earliest: Position, records: Sequence[Record], losses: Losses, groups: Sequence[EventBatch]
) -> Iterator[Part]:
    lost = {name: tuple(position) for name, position in losses.by_object.items()}
    yield "history", tuple(earliest), tuple(losses.earliest), tuple(losses.others), lost
    for begin in range(0, len(records), _ROWS_PER_PART):
        yield (
            "entries",
            [record.position + record[1:] for record in records[begin : begin + _ROWS_PER_PART]],
        )
    for begin in range(0, len(groups), _ROWS_PER_PART):
        yield "events", [_row_of(group) for group in groups[begin : begin + _ROWS_PER_PART]]


def _row_of(group: EventBatch) -> Part:
    events = [(event.index, event.key, event.value) for event in group.events]
    return *group.position, group.object, events, group.weight, group.gap


def _batch_of(row: Part) -> EventBatch:
    government, entry, name, plain, weight, gap = row
    position = Position(government, entry)
    events = tuple(Event(position, index, name, key, value) for index, key, value in plain)
    return EventBatch(position, name, events, weight, gap)


def restore_history(log: AppliedLog, parts: Iterable[Part]) -> None:
    """Load the history that was saved with the state of `log`, which has no readers yet.

    Does nothing if `parts` is empty.
    """
    rest = iter(parts)
    head = next(rest, None)
    if head is None:
        return
    previous, earliest, others = (Position(*pair) for pair in head[1:4])
    lost = {name: Position(*pair) for name, pair in head[4].items()}
    groups: list[EventBatch] = []
    log.tail.restart(previous)
    for kind, rows in rest:
        if kind == "events":
            groups += map(_batch_of, rows)
            continue
        for government, entry, stamp, body, fresh, replies in rows:
            position = Position(government, entry)
            log.tail.append(Entry(position, previous, stamp, body), fresh, replies)
            previous = position
    log.event_feed.ring.refill(Losses(earliest, others, lost), groups)
