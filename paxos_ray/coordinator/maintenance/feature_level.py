"""Raises an island's feature level when all citizens support a higher one.

While an island is renewed, it has citizens of two releases. Its level stays the same until the last
citizen of the older release has left. See `paxos_ray.machines.level`.
"""

from __future__ import annotations

import asyncio
import logging

from paxos_ray.coordinator.relaying.leader_queue import UNANSWERED
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.core.government import Government
from paxos_ray.machines import FIRST, encode_raise
from paxos_ray.machines.level import OLDEST_SERVED
from paxos_ray.wire import messages
from paxos_ray.wire.codec import seal, unseal
from paxos_ray.wire.errors import older_citizens_error
from paxos_ray.wire.events import sentence
from paxos_ray.wire.messages import ClientAnswer

log = logging.getLogger("paxos_ray")

_POLL_INTERVAL_S = 1.0
_RETRY_DELAY_S = 2.0


async def raise_feature_level(router: Router) -> None:
    """Run for ever: raise the level whenever all citizens have reported that they support it."""
    seen = -1
    has_reported = False
    await _call_leader(router, messages.READ, seal([]))  # the level may have been raised before
    while True:
        # From that level on, an older citizen can only be a newcomer, which is refused.
        if router.level < OLDEST_SERVED and not has_reported:
            has_reported = _report_older_citizens(router)
        government = router.government
        common = FIRST if government is None else _common_level(router, government)
        if government is None or common <= router.level:
            seen = await router.changed.wait(seen, _POLL_INTERVAL_S)
            continue
        body = encode_raise(common, sorted(government.citizens))
        before = router.level
        await _call_leader(router, messages.WRITE, body)
        if router.level < common:  # a citizen has joined meanwhile
            await asyncio.sleep(_RETRY_DELAY_S)
        elif before > FIRST:  # else the island is new, or its level could not be read
            text = f"All replicas run a newer release, so feature level {common} is now in use."
            router.events.record("upgraded", "info", text, id=f"upgraded {common}")


def _report_older_citizens(router: Router) -> bool:
    """Record an event if citizens are too old for this coordinator, and return whether they are.
    Ray has then restarted it after this release was installed under a running island. It goes on
    relaying, so that the island's own release can still shut it down or back it up."""
    older = [
        member.id
        for member in router.members.values()
        if member.introduction is not None and member.introduction.level < OLDEST_SERVED
    ]
    if older:
        text = sentence(f"The {older_citizens_error(router.island, older)}")
        title = "The coordinator is too new for the replicas."
        router.events.record("renewal", "warning", text, title=title, detail=text)
    return bool(older)


def _common_level(router: Router, government: Government) -> int:
    """The highest level that all citizens support; `FIRST` while one has not reported its own."""
    members = [router.members.get(id) for id in government.citizens]
    introductions = [None if member is None else member.introduction for member in members]
    return min(introduction.level if introduction else FIRST for introduction in introductions)


async def _call_leader(router: Router, kind: str, payload: bytes) -> None:
    """Make a call to the leader, and note the island's level, which is in each answer."""
    try:
        answer: ClientAnswer = unseal(await router.ask(kind, payload))
    except Exception as error:  # noqa: BLE001 - it is tried again
        level = logging.DEBUG if isinstance(error, UNANSWERED) else logging.ERROR
        log.log(
            level, "island %s: cannot read or raise its feature level: %s", router.island, error
        )
        await asyncio.sleep(_RETRY_DELAY_S)
    else:
        router.level = max(router.level, answer.level)
