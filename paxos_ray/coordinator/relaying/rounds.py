"""A round of a citizen: it gets calls, does what is due, and its pulses are relayed."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from paxos_ray.coordinator.relaying.members import LOST, Member
from paxos_ray.coordinator.relaying.router_view import EngineView
from paxos_ray.core.position import Position
from paxos_ray.wire.messages import Bundle

log = logging.getLogger("paxos_ray")


class Round:
    """One round. It ends when the citizen has no more pulses, or a call to it has no result; then
    `ended` is called, with whether it has answered."""

    __slots__ = ("_ended", "_key", "_left", "_member", "_replies", "_router", "_top")

    def __init__(self, router: EngineView, member: Member, ended: Callable[[bool], None]) -> None:
        self._router = router
        self._member = member
        self._ended = ended
        self._key = ""  # of the present pulse
        self._top: Position | None = None
        self._replies: dict[str, bytes | None] = {}  # to the present pulse, by recipient
        self._left = 0  # how many of them are missing

    def ask(self, method: str, *arguments: Any) -> None:
        """Call a method of the citizen that returns a `Turn`, and go on with that."""
        self._router.citizens.send(self._member, method, arguments, self.go_on)

    def go_on(self, answer: Any) -> None:
        """The citizen has answered with a `Turn`, or its answer is `LOST`."""
        turn = None
        try:
            if answer is not LOST:
                turn = self._router.hear(self._member, answer)
            if turn is not None and turn.bundle is not None:
                self._relay(turn.bundle, turn.top)
                return
        except Exception:
            log.exception("island %s: a round has failed", self._router.island)
            turn = None
        self._ended(turn is not None)

    def _relay(self, bundle: Bundle, top: Position | None) -> None:
        """Send each recipient its request."""
        envelopes = bundle.envelopes
        self._key, self._top = bundle.key, top
        self._replies = {}
        self._left = len(envelopes)
        for id, request in envelopes:
            self._router.citizens.deliver(id, request, partial(self._replied, id))
        if not envelopes:
            self._return()

    def _replied(self, id: str, reply: Any) -> None:
        self._replies[id] = None if reply is LOST else reply
        self._left -= 1
        if not self._left:
            self._return()

    def _return(self) -> None:
        """Give the citizen the replies."""
        router = self._router
        self.ask("sent", router.owner, self._key, router.known, self._replies)
        router.brought(self._replies, self._top)


async def complete(router: EngineView, member: Member, begin: Callable[[Round], None]) -> bool:
    """Run a round, which `begin` gets to make the first call. Returns whether the citizen has
    answered."""
    ended: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
    begin(Round(router, member, ended.set_result))
    return await ended
