"""Handles citizens that are dead according to Ray, or do not answer, and informs the others."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable

from ray.exceptions import ActorDiedError

from paxos_ray.coordinator.relaying.failure_detector import error_of
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.rounds import complete
from paxos_ray.coordinator.relaying.router_view import EngineView
from paxos_ray.core.government import Government
from paxos_ray.lines.errors import LineLost
from paxos_ray.transport.rpc import refusal

log = logging.getLogger("paxos_ray")

TELL_OTHERS_S = 0.1  # later than the majority, whose members can run for election
TELL_AGAIN_S = 0.3
PROBE_SOON_S = 0.1  # the first pause between probes of a hung citizen: it may just be restarting
PROBE_AGAIN_S = 1.0  # the longest one
PROBES_MOST = 10


class FailureHandler:
    """Handles the citizens that one engine calls."""

    def __init__(self, router: EngineView) -> None:
        self.refused: dict[str, str] = {}  # why citizens cannot be called, by id
        self._router = router

    def failed(self, member: Member, error: Exception) -> None:
        """A call to this citizen has raised an error. If the citizen has refused it, for example
        because of a wrong secret or another version of messages, the reason is noted."""
        if isinstance(error, ActorDiedError):
            if error.actor_id in (None, member.actor_id):
                self.died(member)
            return
        refused = refusal(error)
        if refused is not None:
            if self.refused.get(member.id) == str(refused):
                return
            self.refused[member.id] = str(refused)
        if not isinstance(error, LineLost):
            why = refused or error
            log.warning("island %s, citizen %s: %s", self._router.island, member.id, why)

    def died(self, member: Member) -> None:
        """Ray reports that this citizen is dead. The others are told at once."""
        router = self._router
        if member.dead:
            return
        member.dead = True
        self._lost(member)
        government = router.government
        if government is not None and member.id in government.citizens and not member.stopped:
            for other in router.members.values():
                pause_s = 0.0 if other.id in government.majority else TELL_OTHERS_S
                router.times.spawn(self._tell(other, (member.id,), pause_s))
        router.changed.ring()

    def suspect(self, member: Member, probe: Awaitable[Exception | None]) -> None:
        """This citizen has not answered `probe`. All calls to it are given up.

        If it is the leader, the other members of the majority are told, since they can run for
        election. No others are told, because the citizen may come back."""
        router = self._router
        log.warning("island %s: %s does not answer", router.island, member.id)
        self.hangs(member, probe)
        self._lost(member)
        member.give_up()
        if member is router.leader:
            self.tell_candidates(member.id)
        router.changed.ring()

    def held(self, member: Member, past_ms: int) -> None:
        """This citizen is alive, but has been busy with one piece of work for another `past_ms`
        milliseconds. The majority does not count this time towards its timeouts, see `Clock`."""
        router = self._router
        government = router.government
        if government is None or member.id not in government.citizens:
            return
        for id in government.majority:
            other = router.members.get(id)
            # Ray ends an actor that is called by a method that it lacks, as citizens of releases up
            # to 0.2.0 do. They also do not read snapshots in pieces.
            if other not in (None, member) and other.able and other.in_pieces:
                router.times.spawn(error_of(other.citizen.excuse.remote(past_ms)))

    def hangs(self, member: Member, settled: Awaitable[Exception | None]) -> None:
        """This citizen has not answered a call in time, which `settled` waits for. It gets no
        further calls until it answers."""
        member.hung_at = asyncio.get_running_loop().time()
        self._router.times.spawn(self._await(member, settled))

    def tell_of(self, government: Government) -> None:
        """There is a new government. Tell its members which citizens are dead, and the candidates
        if the leader is dead or silent: for some of them this matters only now."""
        router = self._router
        members = router.members
        dead = tuple(id for id in government.citizens if id in members and members[id].dead)
        if dead:
            for member in members.values():
                router.times.spawn(self._tell(member, dead, TELL_AGAIN_S))
        leader = router.leader
        if leader is not None and (leader.dead or leader.hung_at is not None):
            self.tell_candidates(leader.id)

    def tell_candidates(self, leader: str) -> None:
        """Tell the other members of the majority that this leader does not answer."""
        government, members = self._router.government, self._router.members
        assert government is not None
        for id in government.majority[1:]:
            if id in members:
                self._router.times.spawn(self._tell(members[id], (leader,), 0.0))

    # -- inside -------------------------------------------------------------------------------

    def _lost(self, member: Member) -> None:
        self._router.times.cancel(member)
        if member is self._router.leader:
            self._router.lost_leader()

    async def _tell(self, member: Member, dead: tuple[str, ...], pause_s: float) -> None:
        router = self._router
        if pause_s:
            await asyncio.sleep(pause_s)
        if not member.able or not member.listed or member.id in dead:
            return
        free = not member.busy
        member.busy = True
        arguments = router.owner, router.known, dead
        await complete(router, member, lambda each: each.ask("unreachable", *arguments))
        if free:
            router.release(member)

    async def _await(self, member: Member, settled: Awaitable[Exception | None]) -> None:
        """Wait until this citizen answers the pending call (`settled`) or a new probe, since the
        call may have been lost on the network. An error that says that it cannot be reached is no
        answer. If Ray reports its death instead, `died` is called."""
        waiting = {asyncio.ensure_future(settled)}
        answered, pause_s = False, PROBE_SOON_S
        while not answered and not member.dead and not member.stopped:
            probed = asyncio.get_running_loop().time()
            done, waiting = await asyncio.wait(
                waiting, timeout=pause_s, return_when=asyncio.FIRST_COMPLETED
            )
            said = [each.result() for each in done]
            answered = any(not isinstance(each, Exception) for each in said)
            if any(isinstance(error, ActorDiedError) for error in said):
                self.died(member)
            elif said and not answered:
                await asyncio.sleep(probed + pause_s - asyncio.get_running_loop().time())
            pause_s = min(PROBE_AGAIN_S, 1.3 * pause_s)
            if len(waiting) < PROBES_MOST:
                waiting.add(asyncio.ensure_future(error_of(member.handle.probe.remote())))
        member.hung_at = None
        self._router.times.schedule(member, 0.0)
