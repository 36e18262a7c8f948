"""Spreads numbered partitions of work over the processes that are there."""

from __future__ import annotations

import asyncio
import time
import uuid
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Self
from zlib import crc32

from paxos_ray.client.live_iterator import ANSWER_S, limit_of
from paxos_ray.handles.map import Map
from paxos_ray.machines.errors import ConfiguredOtherwise, MachineError, NotHeld
from paxos_ray.machines.values.checks import Duration, integer
from paxos_ray.wire.errors import InvalidArgument, IslandError, OutcomeUnknown, TimedOut

MOST = 4_096
"""How many partitions there may be."""

_COUNT, _MEMBER, _PARTITION = "partitions", "member ", "partition "
_LOOK_S = 60.0  # a process without a partition looks this often at least


class Share:
    """This process's share of the partitions 0, 1, …, as returned by `Island.share`.

    Call `mine` before each round of work, and work on no other partitions than those that it
    returned last. Use the share in a `with` or `async with`, or end it with `close`. If the process
    dies, its partitions go to the others when its session ends.
    """

    def __init__(self, map: Map, partitions: int, timeout_s: float) -> None:
        self._map, self._partitions = map, integer("partitions", partitions, least=1)
        if self._partitions > MOST:
            raise InvalidArgument(f"there can be {MOST:,} partitions, not {partitions:,}")
        self._limit_s = timeout_s
        self._agree()
        self._id = uuid.uuid4().hex[:12]
        self._copy = map.local_copy(timeout_s=timeout_s)
        self._closed = False
        self._tried: set[int] = set()  # partitions that it may have

    def __repr__(self) -> str:
        return f"Share(of {self._partitions} partitions, {self._map!r})"

    def mine(self, timeout_s: Duration | None = None) -> dict[int, int]:
        """The partitions that this process has from now on, each with a fencing token, which is
        higher than those of all processes that had the partition before.

        When processes come or go, each gets the same number of partitions again, give or take one.
        Those that another process should have are given up here, and never at another time. A
        process that is away for longer than its session after this call loses its partitions
        without knowing it: what is written to must refuse its lower tokens.

        Waits until there is at least one partition; after `timeout_s` seconds, returns none. Raises
        `NotHeld` if the share is closed; `NoQuorum`, `TimedOut`, `IslandShutDown`."""
        limit_s = limit_of(timeout_s)
        deadline = None if limit_s is None else time.monotonic() + limit_s
        while True:
            if self._closed:
                raise NotHeld(f"{self!r} is closed")
            with suppress(OutcomeUnknown):  # the session has ended, and there is a new one
                mine = self._balance()
                left_s = _LOOK_S if deadline is None else deadline - time.monotonic()
                if mine or left_s <= 0:
                    return mine
                with suppress(TimedOut):
                    self._copy.wait_for(self._copy.revision + 1, min(left_s, _LOOK_S))

    async def mine_async(self, timeout_s: Duration | None = None) -> dict[int, int]:
        """Async version of `mine`."""
        return await asyncio.to_thread(self.mine, timeout_s)

    def close(self) -> None:
        """Give up all partitions. Further calls do nothing."""
        if self._closed:
            return
        self._closed = True
        keys = {_MEMBER + self._id: None, **{_key(each): self._id for each in self._tried}}
        with suppress(IslandError, MachineError):  # otherwise they are free when the session ends
            # Calls take effect in their order, so also those whose answers never came are undone.
            for given in [
                self._map.transaction.remote([(key, "value", "==", value)], [("delete", key)])
                for key, value in keys.items()
            ]:
                given.result(ANSWER_S)
        self._copy.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.to_thread(self.close)

    def _agree(self) -> None:
        """Note the number of partitions. Raises `ConfiguredOtherwise` if there is another one."""
        self._map.put_if_absent(_COUNT, self._partitions, timeout_s=self._limit_s)
        there = self._map.get(_COUNT, timeout_s=self._limit_s)
        if there != self._partitions:
            raise ConfiguredOtherwise(f"there are {there} partitions, not {self._partitions}")

    def _balance(self) -> dict[int, int]:
        """Give up the partitions that others should have, and take free ones."""
        copy, store, limit_s = self._copy, self._map, self._limit_s
        # This write fails if the session has ended. The copy then has all that was before it.
        if not store.touch(_MEMBER + self._id, timeout_s=limit_s):
            self._agree()
            store.put(_MEMBER + self._id, None, None, True, timeout_s=limit_s)
        copy.wait_for(store.revision(timeout_s=limit_s), limit_s)
        there = copy.entries()
        members = tuple(sorted(key for key in there if key.startswith(_MEMBER)))
        due = assigned(members, self._partitions).get(_MEMBER + self._id, ())
        held = self._held(there)
        mine = {partition: held.pop(partition) for partition in due if partition in held}
        free = [p for p in due if p not in mine and _key(p) not in there]
        self._tried = {*mine, *held, *free}
        given = [store.delete.remote(_key(p), version) for p, version in held.items()]
        taken = [store.put_if_absent.remote(_key(p), self._id, None, True) for p in free]
        for deleted in given:
            deleted.result(limit_s)
        for partition, put in zip(free, taken, strict=True):
            version = put.result(limit_s)
            if version is not None:
                mine[partition] = version
        return dict(sorted(mine.items()))

    def _held(self, there: Mapping[str, tuple[object, int]]) -> dict[int, int]:
        """The partitions that this process has, according to these entries of the map."""
        return {
            int(key.removeprefix(_PARTITION)): version
            for key, (value, version) in there.items()
            if value == self._id and key.startswith(_PARTITION)
        }


@lru_cache(maxsize=8)
def assigned(members: tuple[str, ...], partitions: int) -> dict[str, tuple[int, ...]]:
    """The partitions of each member: the same in every process. Few of them change hands when a
    member comes or goes."""
    least, more = divmod(partitions, max(1, len(members)))
    room = {member: least + (place < more) for place, member in enumerate(members)}
    found: dict[str, list[int]] = {member: [] for member in members}
    for partition in range(partitions if members else 0):
        free = [member for member, left in room.items() if left]
        best = min(free, key=lambda each: crc32(f"{each}/{partition}".encode()))
        found[best].append(partition)
        room[best] -= 1
    return {member: tuple(partitions) for member, partitions in found.items()}


def _key(partition: int) -> str:
    return f"{_PARTITION}{partition}"
