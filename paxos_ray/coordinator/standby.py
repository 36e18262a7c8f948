"""Switches the deputy between waiting and acting for the coordinator."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from importlib import import_module
from typing import TYPE_CHECKING, Any

from paxos_ray.client.event_loop import in_thread
from paxos_ray.coordinator.coordinator_watch import CoordinatorWatch
from paxos_ray.coordinator.relay import Relay
from paxos_ray.coordinator.witnesses import Verdict, ask_witnesses
from paxos_ray.retry import spawn
from paxos_ray.transport import registry
from paxos_ray.transport.peer import Peer
from paxos_ray.wire.reports import RayAddress
from paxos_ray.wire.requests import AskDeputy, Briefing
from paxos_ray.wire.signing import Credentials

if TYPE_CHECKING:
    from paxos_ray.coordinator.acting import ActingCoordinator

_ACTING_MODULE = "paxos_ray.coordinator.acting"


class Standby:
    """Has the deputy act for the coordinator whenever that is lost, even if no client calls.

    Args:
        island: The island's name.
        credentials: The island's credentials.
        citizens: Returns the actors of the citizens that the deputy knows, by ID.
        relay: Returns the deputy's relay, or None while the deputy is idle.
        wake: Returns the deputy's relay, starting it if needed.
    """

    def __init__(
        self,
        island: str,
        credentials: Credentials,
        citizens: Callable[[], Mapping[str, Any]],
        relay: Callable[[], Relay | None],
        wake: Callable[[], Relay],
    ) -> None:
        self._island = island
        self._credentials = credentials
        self._citizens = citizens
        self._relay = relay
        self._wake = wake
        self._watch = CoordinatorWatch(island, credentials, self._ask_voters, self._on_briefing)
        self._acting: ActingCoordinator | None = None
        self._preparing: asyncio.Task[None] | None = None
        self.is_active = False
        """Whether the coordinator is lost, so that the relay must keep running."""

    async def run(self) -> None:
        """Run until the coordinator has exited permanently."""
        acting = spawn(self._act_whenever_needed())
        await self._watch.listen()
        acting.cancel()

    async def answer(self, query: AskDeputy) -> Any:
        """Answer a query, or return None unless the deputy is acting for the coordinator."""
        return None if self._acting is None else await self._acting.answer(query)

    async def _act_whenever_needed(self) -> None:
        while True:
            suspects = await self._watch.await_loss()
            self.is_active = True
            try:
                relay = self._wake()
                module = await in_thread(import_module, _ACTING_MODULE)
                self._acting = module.ActingCoordinator(relay, suspects)
                await self._watch.await_return()
            finally:
                if self._acting is not None:
                    self._acting.close()
                self._acting = None
                self.is_active = False

    def _on_briefing(self, briefing: Briefing) -> None:
        if briefing["hosts"] and self._preparing is None:
            self._preparing = spawn(self._prepare())

    async def _prepare(self) -> None:
        """Load the supervisor and connect its client, which would take seconds in a failover."""
        await in_thread(import_module, _ACTING_MODULE)
        await in_thread(registry.connect, self._island, self._credentials)

    async def _ask_voters(self, address: RayAddress) -> Verdict:
        """Have the voters probe an address, as far as this deputy knows them."""
        actors, relay = dict(self._citizens()), self._relay()
        voters = self._watch.briefing["voters"] or tuple(actors)
        if relay is not None and relay.router.government is not None:
            voters = relay.router.government.parliament
            actors |= {id: member.handle for id, member in relay.router.members.items()}
        witnesses = [Peer(actors[id], self._credentials) for id in voters if id in actors]
        return await ask_witnesses(witnesses, len(voters), address)
