"""Raises an island's feature level when all citizens support a higher one.

During a renewal, an island has citizens from two releases. Its level stays the same until the last
citizen on the older release has left, or for as long as the citizens keep it. See
`paxos_ray.machines.level` and `paxos_ray.citizen.kept_level`.
"""

import asyncio
import logging

from paxos_ray.coordinator.membership.membership import Membership
from paxos_ray.coordinator.relaying.leader_queue import UNANSWERED
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.core.government import Government
from paxos_ray.machines.level import FIRST, LEVEL, OLDEST_SERVED
from paxos_ray.machines.operations import encode_raise
from paxos_ray.system.logs import log
from paxos_ray.transport.ray_internals import KeptLevel, store_kept_level
from paxos_ray.wire import messages
from paxos_ray.wire.codec import seal, unseal
from paxos_ray.wire.errors import UpgradeNeeded, older_citizens_error, python_needed_error
from paxos_ray.wire.events import sentence
from paxos_ray.wire.messages import ClientAnswer
from paxos_ray.wire.reports import Introduction
from paxos_ray.wire.requests import KeepLevel

_POLL_INTERVAL_S = 1.0
_RETRY_DELAY_S = 2.0


async def raise_feature_level(router: Router, membership: Membership) -> None:
    """Run forever, raising the level whenever all citizens report support for a higher one."""
    seen = -1
    has_reported = False
    await _call_leader(router, messages.READ, seal([]))  # the level may already have been raised
    while True:
        # At `OLDEST_SERVED` and above, an older citizen can only be a newcomer, which is rejected.
        if router.level < OLDEST_SERVED and not has_reported:
            has_reported = _report_older_citizens(router)
        if is_supported := _may_rise(router):  # an offer depends on the citizen's latest state
            await _fresh_introductions(router, membership)
        government = router.government
        common = FIRST if government is None else _common_level(router, government)
        if government is None or common <= router.level:
            if is_supported:
                await asyncio.sleep(_POLL_INTERVAL_S)
            seen = await router.changed.wait(seen, _POLL_INTERVAL_S)
            continue
        body = encode_raise(common, sorted(government.citizens))
        before = router.level
        await _call_leader(router, messages.WRITE, body)
        if router.level < common:  # a citizen joined in the meantime
            await asyncio.sleep(_RETRY_DELAY_S)
        elif before > FIRST:  # otherwise the island is new, or its level could not be read
            text = f"All replicas run a newer release, so feature level {common} is now in use."
            router.events.record("upgraded", "info", text, id=f"upgraded {common}")


async def stop_keeping_level(router: Router, membership: Membership) -> int | None:
    """Let the citizens offer their highest level. Returns it once it is in use, or else None.

    Raises `UpgradeNeeded` and changes nothing if a citizen's release prevents a higher level.
    """
    introductions = await _fresh_introductions(router, membership)
    if not introductions:
        return None
    level = min(each.highest_level for each in introductions)
    if level <= router.level < max(LEVEL, *(each.highest_level for each in introductions)):
        older = ", ".join(
            f"{each.identity.id} runs {each.release} on the node {each.place}"
            for each in introductions
            if each.highest_level == level
        )
        raise UpgradeNeeded(
            f"island {router.island!r} stays at feature level {router.level}, because {older}: "
            "install the newer package on every node, and run `paxos-ray renew`"
        )
    if keeping := [router.members[each.identity.id] for each in introductions if each.keeps_level]:
        await asyncio.to_thread(store_kept_level, router.republic, KeptLevel(0))
        for member in keeping:
            await router.citizens.attempt(member, member.citizen.request(KeepLevel(level=0)))
        return None  # the next call's introductions show the result
    if router.level < level and all(each.level <= router.level for each in introductions):
        raise python_needed_error(router.island, router.level)
    router.changed.notify()
    return router.level if router.level >= level else None


def _may_rise(router: Router) -> bool:
    """Return whether all citizens support a higher level, and no operator keeps the current one."""
    ids = () if router.government is None else router.government.citizens
    known = [router.members[id].introduction if id in router.members else None for id in ids]
    return bool(ids) and all(
        each is not None and each.highest_level > router.level and not each.keeps_level
        for each in known
    )


async def _fresh_introductions(router: Router, membership: Membership) -> list[Introduction]:
    """Have the citizens introduce themselves again. Returns none unless all of them respond."""
    await _call_leader(router, messages.READ, seal([]))  # so that the leader has applied its log
    ids = () if router.government is None else router.government.citizens
    members = [router.members[id] for id in ids if id in router.members]
    introductions = list(filter(None, await asyncio.gather(*map(membership.introduce, members))))
    return introductions if len(introductions) == len(ids) else []


def _report_older_citizens(router: Router) -> bool:
    """Return whether any citizens are too old for this coordinator, recording an event if so.

    This happens when Ray restarts the coordinator after this release was installed under a running
    island. The coordinator keeps relaying so that the island's own release can still shut the
    island down or back it up.
    """
    older = [
        member.introduction
        for member in router.members.values()
        if member.introduction is not None and member.introduction.level < OLDEST_SERVED
    ]
    if older:
        text = sentence(f"The {older_citizens_error(router.island, older)}")
        title = "The coordinator is too new for the replicas."
        router.events.record("renewal", "warning", text, title=title, detail=text)
    return bool(older)


def _common_level(router: Router, government: Government) -> int:
    """Return the highest level that all citizens offer, or `FIRST` until all have reported."""
    members = [router.members.get(id) for id in government.citizens]
    introductions = [None if member is None else member.introduction for member in members]
    return min(introduction.level if introduction else FIRST for introduction in introductions)


async def _call_leader(router: Router, kind: str, payload: bytes) -> None:
    """Call the leader and record the island's level, which every response includes."""
    try:
        answer: ClientAnswer = unseal(await router.ask(kind, payload))
    except Exception as error:  # noqa: BLE001 - the caller retries
        level = logging.DEBUG if isinstance(error, UNANSWERED) else logging.ERROR
        log.log(
            level, "island %s: cannot read or raise its feature level: %s", router.island, error
        )
        await asyncio.sleep(_RETRY_DELAY_S)
    else:
        router.level = max(router.level, answer.level)
