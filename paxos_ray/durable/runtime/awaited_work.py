"""Keeps the work that a host waits for from being stuck behind other work or behind limits.

`circles` breaks cycles of actors that wait for each other.
"""

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from itertools import batched
from typing import Final

from paxos_ray.client.client import Client
from paxos_ray.durable import activity
from paxos_ray.durable.calling.port import ask_island, call_store_async
from paxos_ray.durable.data.protocol import ActorName
from paxos_ray.durable.runtime.circles import follow_waits
from paxos_ray.durable.runtime.detached.process_waits import targets_of
from paxos_ray.durable.runtime.shared_host import SharedHost
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.calls import Ask, Store, change_of, query_of
from paxos_ray.machines.actors.schema.keys import decode_key, slot_of
from paxos_ray.machines.errors import format_error
from paxos_ray.retry import spawn
from paxos_ray.system import real_time
from paxos_ray.wire.errors import PaxosError

LIMIT_CHECK_INTERVAL_S: Final = 10.0
"""The delay between rounds."""

_MAX_TARGETS: Final = 100  # per step

ADMISSION_INTERVAL_S: Final = 0.05
"""The delay between rounds."""

_UNLIMITED_INTERVAL_S: Final = 1.0  # while the group has no `max_runs`
_KEYS_PER_CALL: Final = 500  # each call blocks the island
_PAUSE_PER_KEY_S: Final = 1e-4  # limits the rounds to a small share of the host's time

HINT_INTERVAL_S: Final = 0.1
"""The minimum delay between rounds of hints."""


class Hints:
    """Tells hosts which of their actors this host is waiting for. See `host.turns.awaited`.

    Use only in the host's event loop. `awaited` returns the actors to prioritize, with depths.
    """

    def __init__(
        self,
        client: Client,
        awaited: Callable[[], Mapping[ActorName, int]],
        warn: Callable[[str], None],
    ) -> None:
        self._client = client
        self._awaited = awaited
        self._warn = warn
        self._round: asyncio.Task[None] | None = None
        self._unanswered: set[str] = set()  # keeps hints from piling up at a frozen host

    def tick(self) -> None:
        """Start a round if there are hints to send and the previous round has finished."""
        if (self._round is None or self._round.done()) and (awaited := self._awaited()):
            self._round = spawn(self._send_round(awaited))

    def close(self) -> None:
        """Cancel the current round."""
        if self._round is not None:
            self._round.cancel()

    async def _send_round(self, awaited: Mapping[ActorName, int]) -> None:
        by_group: dict[str, dict[str, int]] = {}
        for (group, key), depth in awaited.items():
            by_group.setdefault(group, {})[key] = depth
        for group, depths in by_group.items():
            try:
                await self._send(group, depths)
            except PaxosError:  # for example, an outage or a deleted group
                pass
            except Exception as error:  # noqa: BLE001 - other groups still need their hints
                self._warn(
                    f"a host cannot send priority hints to the actors {group!r}: "
                    f"{format_error(error)}"
                )
        await asyncio.sleep(HINT_INTERVAL_S)

    async def _send(self, group: str, depths: Mapping[str, int]) -> None:
        routes = await call_store_async(self._client, query_of(group, Store.routes))
        by_host: dict[str, dict[str, int]] = {}
        for key, depth in depths.items():
            by_host.setdefault(routes[slot_of(key)], {})[key] = depth
        for host, part in by_host.items():
            if host and host not in self._unanswered:
                self._client.link.hosts.ask(host, "hurry", (part,), partial(self._on_answer, host))
                self._unanswered.add(host)

    def _on_answer(self, host: str, _result: None, _error: Exception | None) -> None:
        """Record the host's response. Errors are ignored: the next round repeats the hint."""
        self._unanswered.discard(host)


class LimitDeadlockWatch:
    """Detects a step that waits for a run that is queued behind the step's own limit."""

    def __init__(self, shared: SharedHost) -> None:
        self._shared = shared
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
            await asyncio.sleep(LIMIT_CHECK_INTERVAL_S)
            with suppress(Exception):  # the island or a host is unavailable
                async with asyncio.timeout(activity.STALL_S + LIMIT_CHECK_INTERVAL_S):
                    await self._check()

    async def _check(self) -> None:
        """Check only the oldest step of each limit: if a limit is stuck, all its steps are."""
        client = self._shared.client
        group = self._shared.runner.name
        with self._shared.lock:
            oldest_first = list(self._shared.host.turns.runs.steps.running)
        oldest: dict[str, Attempt] = {}
        for attempt in oldest_first:
            limit = attempt.step.options.limit
            if limit and limit not in oldest and targets_of(attempt):
                oldest[limit] = attempt
        found = []
        for limit, attempt in oldest.items():
            waits = follow_waits(client, targets_of(attempt)[:_MAX_TARGETS])
            turns = [path[-1] async for path, _ in waits]
            keys = [turn.key for turn in turns if turn.group == group]
            query = query_of(group, Store.queued_actors, limit, keys)
            found += [(attempt, key) for key in await ask_island(client, query)]
        self._since = {each: self._since.get(each, real_time.monotonic()) for each in found}


async def admit_awaited(group: str, ask: Ask, awaited: Callable[[], list[str]]) -> None:
    """Run one admission round, then sleep until the next is due.

    Admits runs beyond `max_runs` if other runs wait for them (rule "awaited runs pass").

    `awaited` returns the keys of the group's actors that steps in this host are waiting for. No
    state is kept between rounds, because a wait can end at any time.
    """
    if await ask(query_of(group, Store.held_runs, [])) is None:
        await asyncio.sleep(_UNLIMITED_INTERVAL_S)
        return
    keys = awaited()
    blocked: set[str] = set()
    for part in batched(keys, _KEYS_PER_CALL, strict=False):
        held = await ask(query_of(group, Store.held_runs, list(part)))
        blocked.update(held or ())
    if blocked:  # a wait that has since ended was for an earlier run of that actor
        still_awaited = [key for key in awaited() if key in blocked]
        for part in batched(still_awaited, _KEYS_PER_CALL, strict=False):
            await ask(change_of(group, Store.admit_runs, list(part)))
    await asyncio.sleep(ADMISSION_INTERVAL_S + _PAUSE_PER_KEY_S * len(keys))
