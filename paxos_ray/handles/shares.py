"""Distributes numbered work partitions across live processes."""

import asyncio
import uuid
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Self
from zlib import crc32

from paxos_ray.client import blocking
from paxos_ray.client.live_iterator import ANSWER_S, limit_of
from paxos_ray.handles.map import Map
from paxos_ray.machines.errors import ConfiguredOtherwise, MachineError, NotHeld, WrongKind
from paxos_ray.machines.values.checks import Duration, integer
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import InvalidArgument, IslandError, OutcomeUnknown, TimedOut

MAX_PARTITIONS = 4_096
"""The maximum number of partitions."""

MAP_PREFIX = "share "
"""A share is stored in a map named with this prefix followed by the share's name."""

_COUNT_KEY, _MEMBER_PREFIX, _PARTITION_PREFIX = "partitions", "member ", "partition "
_REBALANCE_INTERVAL_S = 60.0  # for a process without a partition, if the map does not change


def is_share(map: Map, timeout_s: float) -> bool:
    """Return whether a map stores a share rather than user data with a similar name."""
    try:
        return map.contains(_COUNT_KEY, timeout_s=timeout_s)
    except WrongKind:
        return False


class Share:
    """This process's share of partitions 0, 1, …, returned by `Island.share`.

    Call `mine` before each round of work, and work only on the partitions that it returned most
    recently. Use the share in a `with` or `async with` block, or call `close` when you are done. If
    the process dies, its partitions are reassigned when its session ends.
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
        self._maybe_held: set[int] = set()  # includes partitions with pending calls

    def __repr__(self) -> str:
        return f"Share(of {self._partitions} partitions, {self._map!r})"

    def mine(self, timeout_s: Duration | None = None) -> dict[int, int]:
        """Rebalance and return the partitions that this process now owns.

        When processes join or leave, the partitions are redistributed so that each process has the
        same number, give or take one. Partitions that should move to another process are released
        only during this call.

        A process that stalls long enough for its session to expire loses its partitions without
        knowing it. The resource that it writes to must therefore reject its outdated, lower tokens.

        Args:
            timeout_s: Maximum time to wait for at least one partition, in seconds. By default,
                waits forever.

        Returns:
            A dict from partition to fencing token, which is empty if the timeout expired. Each
            token is higher than the tokens of all the partition's previous owners.

        Raises:
            NotHeld: The share is closed.
            NoQuorum: The island has no majority.
            TimedOut: The island did not respond in time.
            IslandShutDown: The island was shut down.
        """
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
        """Async version of `mine`.

        Args:
            timeout_s: Maximum time to wait for at least one partition, in seconds. By default,
                waits forever.
        """
        return await blocking.watched(asyncio.to_thread(self.mine, timeout_s))

    def close(self) -> None:
        """Release all partitions. Safe to call more than once."""
        if self._closed:
            return
        self._closed = True
        keys = {
            _MEMBER_PREFIX + self._id: None,
            **{_key(partition): self._id for partition in self._maybe_held},
        }
        with suppress(IslandError, MachineError):  # on failure, the session's end frees them
            # Calls take effect in order, so this also undoes puts that never got a response.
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
        """Store the partition count. Raises `ConfiguredOtherwise` if the stored one differs."""
        self._map.put_if_absent(_COUNT_KEY, self._partitions, timeout_s=self._limit_s)
        stored = self._map.get(_COUNT_KEY, timeout_s=self._limit_s)
        if stored != self._partitions:
            raise ConfiguredOtherwise(f"there are {stored} partitions, not {self._partitions}")

    def _balance(self) -> dict[int, int]:
        """Release the partitions assigned to other processes and claim free ones."""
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
        """Return the partitions that this process owns according to the given map entries."""
        return {
            int(key.removeprefix(_PARTITION_PREFIX)): version
            for key, (value, version) in entries.items()
            if value == self._id and key.startswith(_PARTITION_PREFIX)
        }


@lru_cache(maxsize=8)
def assigned(members: tuple[str, ...], partitions: int) -> dict[str, tuple[int, ...]]:
    """Assign the partitions to members, with the same result in every process.

    Few partitions move when a member joins or leaves.
    """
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
