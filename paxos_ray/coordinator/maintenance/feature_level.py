"""Raises an island's feature level when all citizens support a higher one.

While an island is renewed, it has citizens of two releases. Its level stays the same until the last
citizen of the older release has left. See `paxos_ray.machines.level`.
"""

from __future__ import annotations

import asyncio
import logging

from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.core.government import Government
from paxos_ray.machines import FIRST, encode_raise
from paxos_ray.wire import messages
from paxos_ray.wire.codec import seal, unseal
from paxos_ray.wire.messages import ClientAnswer

log = logging.getLogger("paxos_ray")

_LOOK_S = 1.0
_AGAIN_S = 2.0


async def keep_level(router: Router) -> None:
    """Run for ever: raise the level whenever all citizens have reported that they support it."""
    heard = -1
    await _learn(router, messages.READ, seal([]))  # the level may have been raised before
    while True:
        government = router.government
        common = FIRST if government is None else _common(router, government)
        if government is None or common <= router.level:
            heard = await router.changed.heard(heard, _LOOK_S)
            continue
        await _learn(router, messages.WRITE, encode_raise(common, sorted(government.citizens)))
        if router.level < common:  # a citizen has joined meanwhile
            await asyncio.sleep(_AGAIN_S)


def _common(router: Router, government: Government) -> int:
    """The highest level that all citizens support; `FIRST` while one has not reported its own."""
    members = [router.members.get(id) for id in government.citizens]
    introductions = [None if member is None else member.introduction for member in members]
    return min(FIRST if each is None else each.level for each in introductions)


async def _learn(router: Router, kind: str, payload: bytes) -> None:
    """Make a call to the leader, and note the island's level, which is in each answer."""
    try:
        answer: ClientAnswer = unseal(await router.ask(kind, payload))
    except Exception as error:  # noqa: BLE001 - it is tried again
        log.warning("island %s: its feature level is not known: %s", router.island, error)
        await asyncio.sleep(_AGAIN_S)
    else:
        router.level = max(router.level, answer.level)
