"""Spreads numbered partitions of work over the live processes."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Self
from zlib import crc32

from paxos_ray.client.live_iterator import ANSWER_S, limit_of
from paxos_ray.handles.map import Map
from paxos_ray.machines.errors import ConfiguredOtherwise, MachineError, NotHeld, WrongKind
from paxos_ray.machines.values.checks import Duration, integer
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import InvalidArgument, IslandError, OutcomeUnknown, TimedOut

MAX_PARTITIONS = 4_096
"""The maximum number of partitions."""

MAP_PREFIX = "share "
"""A share is stored in the map whose name is this prefix and the share's name."""

_COUNT_KEY, _MEMBER_PREFIX, _PARTITION_PREFIX = "partitions", "member ", "partition "
_REBALANCE_INTERVAL_S = 60.0  # for a process without a partition, if the map does not change


def is_share(map: Map, timeout_s: float) -> bool:
    """Whether a map stores a share, rather than a user's data under a similar name."""
    try:
        return map.contains(_COUNT_KEY, timeout_s=timeout_s)
    except WrongKind:
        return False


class Share:
    """This process's share of the partitions 0, 1, …, as returned by `Island.share`.

    Call `mine` before each round of work, and work only on the partitions that it returned last.
    Use the share in a `with` or `async with`, or end it with `close`. If the process dies, its
    partitions go to the others when its session ends.
    """

    def __init__(self, map: Map, partitions: int, timeout_s: float) -> None:
        self._map, self._partitions = map, integer("partitions", partitions, least=1)
        if self._partitions > MAX_PARTITIONS:
            raise InvalidArgument(
                f"partitions must be at most {MAX_PARTITIONS:,}, not {partitions:,}"
            )
        self._limit_s = timeout_s
        self._agree_on_count()
        self._id = uuid.uuid4().hex[:12]
        self._copy = map.local_copy(timeout_s=timeout_s)
        self._closed = False
        self._maybe_held: set[int] = set()  # includes partitions whose calls are unanswered

    def __repr__(self) -> str:
        return f"Share(of {self._partitions} partitions, {self._map!r})"

    def mine(self, timeout_s: Duration | None = None) -> dict[int, int]:
        """The partitions that this process has from now on, each with a fencing token, which is
        higher than those of all processes that had the partition before.

        When processes come or go, each gets the same number of partitions again, give or take one.
        Those that another process should have are given up here, and never at another time. A
        process that is away for longer than its session after this call loses its partitions
        without knowing it: the resource that it writes to must refuse its lower tokens.

        Waits until there is at least one partition; after `timeout_s` seconds, returns an empty
        dict. Raises `NotHeld` if the share is closed; `NoQuorum`, `TimedOut`, `IslandShutDown`."""
        deadline = Deadline(limit_of(timeout_s))
        while True:
            if self._closed:
                raise NotHeld(f"{self!r} is closed")
            with suppress(OutcomeUnknown):  # the session has ended, and there is a new one
                mine = self._balance()
                if mine or deadline.expired:
                    return mine
                wait_s = deadline.left_s(at_most=_REBALANCE_INTERVAL_S)
                with suppress(TimedOut):
                    self._copy.wait_for(self._copy.revision + 1, wait_s)

    async def mine_async(self, timeout_s: Duration | None = None) -> dict[int, int]:
        """Async version of `mine`."""
        return await asyncio.to_thread(self.mine, timeout_s)

    def close(self) -> None:
        """Give up all partitions. Further calls do nothing."""
        if self._closed:
            return
        self._closed = True
        keys = {
            _MEMBER_PREFIX + self._id: None,
            **{_key(partition): self._id for partition in self._maybe_held},
        }
        with suppress(IslandError, MachineError):  # otherwise they are free when the session ends
            # Calls take effect in order, so this also undoes puts that were never answered.
            for deletion in [
                self._map.transaction.remote([(key, "value", "==", value)], [("delete", key)])
                for key, value in keys.items()
            ]:
                deletion.result(ANSWER_S)
        self._copy.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.to_thread(self.close)

    def _agree_on_count(self) -> None:
        """Store the number of partitions. Raises `ConfiguredOtherwise` if another one is stored."""
        self._map.put_if_absent(_COUNT_KEY, self._partitions, timeout_s=self._limit_s)
        stored = self._map.get(_COUNT_KEY, timeout_s=self._limit_s)
        if stored != self._partitions:
            raise ConfiguredOtherwise(f"there are {stored} partitions, not {self._partitions}")

    def _balance(self) -> dict[int, int]:
        """Give up the partitions that others should have, and take free ones."""
        copy, store, limit_s = self._copy, self._map, self._limit_s
        # This write fails if the session has ended. The copy then gets all earlier changes.
        if not store.touch(_MEMBER_PREFIX + self._id, timeout_s=limit_s):
            self._agree_on_count()
            store.put(_MEMBER_PREFIX + self._id, None, None, True, timeout_s=limit_s)
        copy.wait_for(store.revision(timeout_s=limit_s), limit_s)
        entries = copy.entries()
        members = tuple(sorted(key for key in entries if key.startswith(_MEMBER_PREFIX)))
        wanted = assigned(members, self._partitions).get(_MEMBER_PREFIX + self._id, ())
        held = self._held(entries)
        mine = {partition: held.pop(partition) for partition in wanted if partition in held}
        free = [p for p in wanted if p not in mine and _key(p) not in entries]
        self._maybe_held = {*mine, *held, *free}
        deletions = [store.delete.remote(_key(p), version) for p, version in held.items()]
        puts = [store.put_if_absent.remote(_key(p), self._id, None, True) for p in free]
        for deletion in deletions:
            deletion.result(limit_s)
        for partition, put in zip(free, puts, strict=True):
            version = put.result(limit_s)
            if version is not None:
                mine[partition] = version
        return dict(sorted(mine.items()))

    def _held(self, entries: Mapping[str, tuple[object, int]]) -> dict[int, int]:
        """The partitions that this process has, according to these entries of the map."""
        return {
            int(key.removeprefix(_PARTITION_PREFIX)): version
            for key, (value, version) in entries.items()
            if value == self._id and key.startswith(_PARTITION_PREFIX)
        }


@lru_cache(maxsize=8)
def assigned(members: tuple[str, ...], partitions: int) -> dict[str, tuple[int, ...]]:
    """The partitions of each member: the same in every process. Few of them change hands when a
    member comes or goes."""
    quota, remainder = divmod(partitions, max(1, len(members)))
    room = {member: quota + (index < remainder) for index, member in enumerate(members)}
    assignment: dict[str, list[int]] = {member: [] for member in members}
    for partition in range(partitions if members else 0):
        free = [member for member, left in room.items() if left]
        best = min(free, key=lambda member: crc32(f"{member}/{partition}".encode()))
        assignment[best].append(partition)
        room[best] -= 1
    return {member: tuple(partitions) for member, partitions in assignment.items()}


def _key(partition: int) -> str:
    return f"{_PARTITION_PREFIX}{partition}"
