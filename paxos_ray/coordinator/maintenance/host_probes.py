"""Decides whether a host that has stopped responding is lost."""

import asyncio
from collections.abc import Callable

from paxos_ray.client.interfaces import ProcessEnded
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.coordinator.relaying.witnesses import Verdict
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.transport.citizens import HostPeer
from paxos_ray.transport.probes import PROCESS_TIMEOUT_S, process_answers
from paxos_ray.wire import messages
from paxos_ray.wire.codec import seal
from paxos_ray.wire.reports import RayAddress

PING_S = 0.5
"""The ping interval for hosts.

If a ping is a full interval late, the host's process is probed. The host is declared dead if it
ignores two probes. An actor method cannot block a probe.
"""

REJOIN_S = 10.0
"""How long a relay distrusts its own probes after it has regained a majority."""

SILENT = "its process is not responding"


class HostProbes:
    """Pings and probes hosts on behalf of the relay with this `router`."""

    def __init__(self, router: Router) -> None:
        self._router = router

    async def check(
        self, peer: HostPeer, address: RayAddress | None, on_answer: Callable[[Fields], None]
    ) -> str:
        """Ping a host, and probe its process if the ping fails or is late.

        Returns how the host's loss was detected, or "" if it is alive. `on_answer` is called even
        for a late response. Raises like `lives`.
        """
        outcome: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()

        def done(activity: Fields, error: Exception | None) -> None:
            outcome.set_result(error)
            if error is None:
                on_answer(activity)

        peer.ask("ping", (PING_S,), done)
        await asyncio.wait([outcome], timeout=2 * PING_S)
        if outcome.done() and outcome.result() is None:
            return ""
        if outcome.done() and isinstance(outcome.result(), ProcessEnded):
            return "its process exited"
        if address is None:
            await asyncio.sleep(PING_S)
            return ""
        was_closed = outcome.done()
        if await self.lives(address):
            return ""
        return "its connection was closed" if was_closed else SILENT

    async def lives(self, address: RayAddress | None) -> bool:
        """Return whether a process responds to one of two probes.

        Without an address, assumes that it is alive, because only Ray can report its death. Raises
        like `Router.ask` if this relay cannot reach a majority.
        """
        if address is None or await process_answers(address, PROCESS_TIMEOUT_S):
            return True
        return await self.answers_second_probe(address)

    async def answers_second_probe(self, address: RayAddress) -> bool:
        """Probe a process that has just ignored a probe, since the fault may have been local.

        A relay that is cut off finds all hosts silent. It must not conclude anything, because its
        request to remove them would take effect when its node returns. The second probe therefore
        waits for a read, which needs a majority. Links can return one by one, so for `REJOIN_S`
        after the majority returns, the voters must also confirm the loss.
        """
        await self._router.ask(messages.READ, seal([]))
        if await process_answers(address, PROCESS_TIMEOUT_S):
            return True
        if self._router.majority_s >= REJOIN_S:
            return False
        return await self._router.links.ask_voters(address) is not Verdict.LOST

    async def is_reachable_by_voters(self, address: RayAddress) -> bool:
        """Return whether a process is alive although this relay cannot reach it."""
        return await self._router.links.ask_voters(address) is Verdict.REACHABLE
