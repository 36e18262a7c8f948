"""Transfers the application's state from one citizen to another that lacks it."""

from __future__ import annotations

import asyncio
from typing import Any

from paxos_ray.coordinator.relaying.members import Lost, Member
from paxos_ray.coordinator.relaying.rounds import complete
from paxos_ray.coordinator.relaying.router_view import EngineView

_READY_S = 0.005
_LOAD_LIMIT_S = 600.0
_AGAIN_S = 0.2


async def transfer(router: EngineView, member: Member, donor: str) -> None:
    """Let `donor` make a snapshot of its state, and `member` install it. If this fails, it is
    started again later, because the member continues to report that it lacks the state."""
    source = router.members.get(donor) or await router.discovery.find(donor)
    if source is not None and source.diverged:
        source = _agreeing_donor(router) or source
    if member.loading or source is None or not source.able:
        return
    member.loading, member.copied = True, 0
    citizens = router.citizens
    try:
        if member.in_pieces and source.in_pieces:
            number, limit_s = await citizens.call(source, source.citizen.freeze.remote(True)), None
        else:  # an old release, which does nothing else while it installs the snapshot
            number = await citizens.call(source, source.citizen.freeze.remote())
            limit_s = _LOAD_LIMIT_S
        small = source.on_line("fetch_small") and member.on_line("restore")
        snapshot, small = await _fetch(router, member, source, number, small)
        arguments = router.owner, router.known, snapshot
        if small:
            turn = await citizens.by_line(member, "restore", *arguments)
        else:
            turn = await citizens.call(member, member.restore(*arguments), limit_s)
        if not await complete(router, member, lambda each: each.go_on(turn)):
            raise Lost
    except Lost:
        await asyncio.sleep(_AGAIN_S)
    finally:
        member.loading, member.copied = False, None


def _agreeing_donor(router: EngineView) -> Member | None:
    """A citizen whose state has not lost in the last audit. A copy of a state that has lost could
    form a majority with it."""
    government = router.government
    ids = () if government is None else (government.leader, *sorted(government.acclimated))
    members = (router.members[id] for id in ids if id in router.members)
    return next((member for member in members if member.able and not member.diverged), None)


async def _fetch(
    router: EngineView, member: Member, source: Member, number: int, small: bool
) -> tuple[list[Any], bool]:
    """Wait for the snapshot that `source` makes for `member`; with `small`, ask by the line first.
    Returns its pieces and True, or references to them and False. Raises `Lost`."""
    pause_s = _READY_S
    while not (member.dead or member.stopped):
        if small:
            snapshot = await router.citizens.by_line(source, "fetch_small", number)
            small = snapshot is not None
        if not small:
            snapshot = await router.citizens.call(source, source.fetch(number))
        if isinstance(snapshot, list):
            return snapshot, small
        member.copied = snapshot or 0
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, 0.2)
    raise Lost
