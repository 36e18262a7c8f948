"""Prevents one tenant of an HTTP router from exhausting a group's message capacity.

A queued run's start message and signals count against that capacity until the run starts, which can
take days. The last quarter is therefore reserved for tenants with few queued runs. Both counts come
from the store, so the rule holds across any number of servers and across restarts.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from sys import maxsize
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from paxos_ray.durable.calling.waiters import Waiter
from paxos_ray.machines.actors.calls import AsyncStoreReader, Store
from paxos_ray.machines.actors.schema.keys import ActorKey, encode_key
from paxos_ray.machines.actors.schema.rows import fields_of, parser_of
from paxos_ray.machines.actors.schema.run_rows import BEGUN, QUEUED, RunsWithOutput
from paxos_ray.machines.actors.schema.search_rows import Found, RunFilter
from paxos_ray.machines.errors import TooManyMessages, UnknownRun
from paxos_ray.machines.standard.backlog import MAX_WAITING_BYTES, BacklogCounts

if TYPE_CHECKING:
    from paxos_ray.durable.actors import Actors

SCARCE_FROM: Final = 0.75
"""Above this fraction of capacity, the rest is reserved for tenants with few queued runs."""

MAX_QUEUED_RUNS: Final = 8
"""The limit on each tenant's queued runs while capacity is scarce."""

MAX_SIGNAL_BYTES: Final = 1_024
"""The largest signal for a run that cannot receive it yet, while capacity is scarce."""

_READ_INTERVAL: Final = 1 / 64  # fraction of capacity a server uses before rereading the store
_MIN_FRACTION: Final = _READ_INTERVAL / 64  # other servers and programs use capacity too


class _Start(NamedTuple):
    tenant: str
    size: int


class GroupRoom:
    """One router's view of its group's message capacity. Sizes are request body sizes."""

    def __init__(self) -> None:
        self._counts: BacklogCounts | None = None
        self._sent_fraction = 0.0  # since `_counts` was read
        self._unanswered: dict[object, _Start] = {}  # keyed by a unique token per start

    @asynccontextmanager
    async def starting(
        self,
        group: Actors[Any],
        tenant: str,
        size: int,
        key: ActorKey,
        run_id: str | None,
        method: str = "",
        if_open: str = "queue",
    ) -> AsyncIterator[None]:
        """Reserve capacity while a run is being started. Raises `TooManyMessages`.

        Joining an open run of `method` needs no capacity.
        """
        if await self._is_scarce(group, size):
            ask = _reader_of(group)
            queued = await _count(ask, RunFilter(states=(QUEUED,), tenant=tenant), MAX_QUEUED_RUNS)
            queued += sum(each.tenant == tenant for each in self._unanswered.copy().values())
            if queued >= MAX_QUEUED_RUNS and not (
                await _exists(ask, key, run_id) or await _may_join(ask, key, method, if_open)
            ):
                raise TooManyMessages(
                    "the group is near its message capacity, and this tenant has queued runs"
                )
        token = object()
        self._unanswered[token] = _Start(tenant, size)
        try:
            yield
        finally:
            del self._unanswered[token]

    async def check_early_signal(self, group: Actors[Any], size: int) -> None:
        """Check a signal for a queued or paused run. Raises `TooManyMessages`."""
        if size > MAX_SIGNAL_BYTES and await self._is_scarce(group, size):
            raise TooManyMessages(
                "the group is near its message capacity, and the run cannot receive this large "
                "signal yet"
            )

    async def _is_scarce(self, group: Actors[Any], size: int) -> bool:
        if (known := self._counts) is not None:
            self._sent_fraction += max(_capacity_fraction(known, 1, size), _MIN_FRACTION)
            if self._sent_fraction < _READ_INTERVAL:
                return False
        counts = await _reader_of(group)(Store.backlog)
        starts = self._unanswered.copy().values()
        count = counts["waiting"] + counts["dead"] + len(starts)
        used = _capacity_fraction(
            counts, count, counts["bytes"] + sum(each.size for each in starts)
        )
        self._counts = counts if used + _READ_INTERVAL < SCARCE_FROM else None
        self._sent_fraction = 0.0
        return used >= SCARCE_FROM


def _capacity_fraction(counts: BacklogCounts, count: int, size: int) -> float:
    """Return the fraction of capacity used by `count` messages totaling `size` bytes."""
    return max(count / counts["max_waiting"], size / MAX_WAITING_BYTES)


def _reader_of(group: Actors[Any]) -> AsyncStoreReader:
    return Waiter(group._client).reader(group.name)  # noqa: SLF001


async def _count(ask: AsyncStoreReader, wanted: RunFilter, most: int) -> int:
    """Count the matching runs, stopping at `most`."""
    count = 0
    before = maxsize
    while before and count < most:
        found = parser_of(Found)(await ask(Store.find_runs, wanted.plain(), before, most, False))
        count += len(RunsWithOutput(*fields_of(found.runs)).records)
        before = found.before
    return count


async def _may_join(ask: AsyncStoreReader, key: ActorKey, method: str, if_open: str) -> bool:
    """Return whether a start has a run to join.

    If the store passes over that run, it adds a single one, which later starts then join.
    """
    if if_open == "queue":
        return False
    states = (QUEUED, *BEGUN) if if_open == "join" else (QUEUED,)
    wanted = RunFilter(states=states, key=encode_key(key), method=method)
    return await _count(ask, wanted, most=1) > 0


async def _exists(ask: AsyncStoreReader, key: ActorKey, run_id: str | None) -> bool:
    """Return whether the run exists, making the start a retry that uses no capacity."""
    if run_id is None:
        return False
    try:
        await ask(Store.run, encode_key(key), run_id, False)
    except UnknownRun:
        return False
    return True
