"""Detects a step that waits for a run that is queued behind the step's own limit."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from paxos_ray.client.client import Client
from paxos_ray.durable import activity
from paxos_ray.durable.calling.port import ask_island
from paxos_ray.durable.runtime.deadlocks.circles import follow_waits
from paxos_ray.durable.runtime.detached.process_waits import targets_of
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.system import real_time

INTERVAL_S: Final = 10.0
"""The delay between rounds."""

_MAX_TARGETS: Final = 100  # per step


class LimitDeadlockWatch:
    """Watches a host of `group` for steps that are deadlocked on their own limit.

    `running` returns the host's attempts, oldest first.
    """

    def __init__(self, client: Client, group: str, running: Callable[[], list[Attempt]]) -> None:
        self._client = client
        self._group = group
        self._running = running
        self._since: dict[tuple[Attempt, str], float] = {}  # by attempt and queued actor's key

    @property
    def stall(self) -> str:
        """A description of the deadlock, if any. See `HostActivity`.

        A limit that is merely busy admits the queued step before it counts as stalled.
        """
        for (step, key), since in self._since.items():
            if real_time.monotonic() - since >= activity.STALL_S and not step.is_over:
                return (
                    f"step {step.method} of run {step.run_id!r} of {decode_key(step.actor.key)!r} "
                    f"holds a place under the limit {step.step.options.limit!r} while waiting for "
                    f"the run of {decode_key(key)!r}, which is queued for the same limit. If such "
                    "steps use up the limit, none can finish. Wait in a step that has no limit. To "
                    "unblock them now, raise the limit with `paxos-ray actors limit`"
                )
        return ""

    async def watch(self) -> None:
        """Keep `stall` up to date until cancelled."""
        while True:
            await asyncio.sleep(INTERVAL_S)
            with suppress(Exception):  # the island or a host is unavailable
                async with asyncio.timeout(activity.STALL_S + INTERVAL_S):
                    await self._check()

    async def _check(self) -> None:
        """Check only the oldest step of each limit: if a limit is stuck, all its steps are."""
        oldest: dict[str, Attempt] = {}
        for attempt in self._running():
            limit = attempt.step.options.limit
            if limit and limit not in oldest and targets_of(attempt):
                oldest[limit] = attempt
        found = []
        for limit, attempt in oldest.items():
            waits = follow_waits(self._client, targets_of(attempt)[:_MAX_TARGETS])
            turns = [path[-1] async for path, _ in waits]
            keys = [turn.key for turn in turns if turn.group == self._group]
            query = query_of(self._group, Store.queued_actors, limit, keys)
            found += [(attempt, key) for key in await ask_island(self._client, query)]
        self._since = {each: self._since.get(each, real_time.monotonic()) for each in found}
