"""Keeps one tenant of an HTTP router from using up a group's room for messages.

The start of a queued run stays in that room until the run begins, and so do the signals for it.
That can take days. So the last quarter is kept for tenants with few queued runs. The store has both
numbers, so this holds for any number of servers, and through their restarts.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from sys import maxsize
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from paxos_ray.durable.calling.waiters import Waiter
from paxos_ray.machines.actors.calls import AsyncStoreReader, Store
from paxos_ray.machines.actors.schema.keys import ActorKey, encode_key
from paxos_ray.machines.actors.schema.run_rows import BEGUN, QUEUED, RunsWithOutput
from paxos_ray.machines.actors.schema.search_rows import Found, RunFilter
from paxos_ray.machines.errors import TooManyMessages, UnknownRun
from paxos_ray.machines.standard.backlog import MAX_WAITING_BYTES, BacklogCounts

if TYPE_CHECKING:
    from paxos_ray.durable.actors import Actors

SCARCE_FROM: Final = 0.75
"""The part of the room beyond which it is kept for modest tenants."""

MAX_QUEUED_RUNS: Final = 8
"""Of one tenant, while room is scarce."""

MAX_SIGNAL_BYTES: Final = 1_024
"""Of a signal for a run that cannot take it yet, while room is scarce."""

_READ_INTERVAL: Final = 1 / 64  # of the room; what a server sends before it asks the store again
_LEAST_PART: Final = _READ_INTERVAL / 64  # since other servers and programs take room, too


class _Start(NamedTuple):
    tenant: str
    size: int


class GroupRoom:
    """What one router knows of its group's room. A `size` is that of a request's body."""

    def __init__(self) -> None:
        self._counts: BacklogCounts | None = None
        self._sent_part = 0.0  # since `_counts` were read
        self._unanswered: dict[object, _Start] = {}  # by a token for each start

    @asynccontextmanager
    async def starting(
        self,
        group: Actors[Any],
        tenant: str,
        size: int,
        key: ActorKey,
        run_id: str | None,
        joined_method: str | None = None,
    ) -> AsyncIterator[None]:
        """The context in which a run is started. Joining an open run of `joined_method` needs no
        capacity. Raises `TooManyMessages`."""
        if await self._is_scarce(group, size):
            ask = _reader_of(group)
            queued = await _count(ask, RunFilter(states=(QUEUED,), tenant=tenant), MAX_QUEUED_RUNS)
            queued += sum(each.tenant == tenant for each in self._unanswered.copy().values())
            if queued >= MAX_QUEUED_RUNS and not (
                await _exists(ask, key, run_id) or await _has_open_run(ask, key, joined_method)
            ):
                raise TooManyMessages("room is scarce, and this tenant has queued runs")
        token = object()
        self._unanswered[token] = _Start(tenant, size)
        try:
            yield
        finally:
            del self._unanswered[token]

    async def check_early_signal(self, group: Actors[Any], size: int) -> None:
        """Check a signal for a queued or paused run. Raises `TooManyMessages`."""
        if size > MAX_SIGNAL_BYTES and await self._is_scarce(group, size):
            raise TooManyMessages("room is scarce, and the run cannot take this large signal yet")

    async def _is_scarce(self, group: Actors[Any], size: int) -> bool:
        if (known := self._counts) is not None:
            self._sent_part += max(_part(known, 1, size), _LEAST_PART)
            if self._sent_part < _READ_INTERVAL:
                return False
        counts = await _reader_of(group)(Store.backlog)
        starts = self._unanswered.copy().values()
        count = counts["waiting"] + counts["dead"] + len(starts)
        used = _part(counts, count, counts["bytes"] + sum(each.size for each in starts))
        self._counts = counts if used + _READ_INTERVAL < SCARCE_FROM else None
        self._sent_part = 0.0
        return used >= SCARCE_FROM


def _part(counts: BacklogCounts, count: int, size: int) -> float:
    """The part of the room that so many messages with so many bytes take."""
    return max(count / counts["max_waiting"], size / MAX_WAITING_BYTES)


def _reader_of(group: Actors[Any]) -> AsyncStoreReader:
    return Waiter(group._client).reader(group.name)  # noqa: SLF001


async def _count(ask: AsyncStoreReader, wanted: RunFilter, most: int) -> int:
    """The number of matching runs. It stops counting at `most`."""
    count = 0
    before = maxsize
    while before and count < most:
        found = Found._make(await ask(Store.find_runs, wanted.plain(), before, most, False))
        count += len(RunsWithOutput(*found.runs).records)
        before = found.before
    return count


async def _has_open_run(ask: AsyncStoreReader, key: ActorKey, method: str | None) -> bool:
    if method is None:
        return False
    wanted = RunFilter(states=(QUEUED, *BEGUN), key=encode_key(key), method=method)
    return await _count(ask, wanted, most=1) > 0


async def _exists(ask: AsyncStoreReader, key: ActorKey, run_id: str | None) -> bool:
    """Whether a start is a repetition, which takes no room."""
    if run_id is None:
        return False
    try:
        await ask(Store.run, encode_key(key), run_id, False)
    except UnknownRun:
        return False
    return True
