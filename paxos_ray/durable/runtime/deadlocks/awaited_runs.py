"""Admits runs beyond `max_runs` if other runs wait for them (rule "awaited runs pass")."""

import asyncio
from collections.abc import Callable
from typing import Final

from paxos_ray.durable.runtime.step_processes import Ask
from paxos_ray.machines.actors.calls import Store, change_of, query_of

INTERVAL_S: Final = 0.05
"""The delay between rounds."""

_UNLIMITED_INTERVAL_S: Final = 1.0  # while the group has no `max_runs`
_KEYS_PER_CALL: Final = 500  # each call blocks the island
_PAUSE_PER_KEY_S: Final = 1e-4  # limits the rounds to a small share of the host's time


async def admit_awaited(group: str, ask: Ask, awaited: Callable[[], list[str]]) -> None:
    """Run one admission round, then sleep until the next is due.

    `awaited` returns the keys of the group's actors that steps in this host are waiting for. No
    state is kept between rounds, because a wait can end at any time.
    """
    if await ask(query_of(group, Store.held_runs, [])) is None:
        await asyncio.sleep(_UNLIMITED_INTERVAL_S)
        return
    keys = awaited()
    blocked: set[str] = set()
    for part in _parts(keys):
        held = await ask(query_of(group, Store.held_runs, part))
        blocked.update(held or ())
    if blocked:  # a wait that has since ended was for an earlier run of that actor
        for part in _parts([key for key in awaited() if key in blocked]):
            await ask(change_of(group, Store.admit_runs, part))
    await asyncio.sleep(INTERVAL_S + _PAUSE_PER_KEY_S * len(keys))


def _parts(keys: list[str]) -> list[list[str]]:
    return [keys[start : start + _KEYS_PER_CALL] for start in range(0, len(keys), _KEYS_PER_CALL)]
