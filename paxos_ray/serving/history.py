"""Converts a citizen's recent entries and events to and from plain values.

These are stored with the state so that log streams and watches can resume after a restart.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from operator import attrgetter, itemgetter
from typing import Any

from paxos_ray.core import Entry, Position
from paxos_ray.core.log import NOTHING
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.context import Event
from paxos_ray.machines.replica.event_buffer import EventBatch, Losses
from paxos_ray.serving.applied_log import AppliedLog
from paxos_ray.wire.messages import Record

_ROWS_PER_PART = 500
"""Limits the size of a part, because no other thread runs while one is pickled."""

type Part = tuple[Any, ...]


def copy_history(log: AppliedLog, cut: Position = NOTHING) -> Iterator[Part]:
    """Return the current history in parts.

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
