"""Switches a deputy between waiting and acting for the coordinator, and ends one that must go.

Each deputy watches the coordinator on its own. If there are two, the one that gets a lease from the
voters acts, and the other takes over when that lease expires.

Releases before 0.18 stop only the coordinator and the first deputy before they flush an archive for
the last time. The second deputy therefore stops relaying as soon as the coordinator is gone for
good, and then frees its name.
"""

import asyncio
import contextlib
import uuid
from collections.abc import Callable, Mapping
from dataclasses import replace
from importlib import import_module
from typing import TYPE_CHECKING, Any

import ray
from ray.exceptions import ActorUnavailableError, RayError

from paxos_ray.client.event_loop import in_thread
from paxos_ray.coordinator.coordinator_watch import SILENCE_S, CoordinatorWatch
from paxos_ray.coordinator.relay import Relay
from paxos_ray.coordinator.relaying.leader_queue import UNANSWERED
from paxos_ray.coordinator.relaying.witnesses import Verdict, ask_witnesses, claim_lease
from paxos_ray.coordinator.survey import progress_of
from paxos_ray.retry import spawn
from paxos_ray.transport import registry
from paxos_ray.transport.hosts import relayed_hosts
from paxos_ray.transport.lookup import exit_if_deposed
from paxos_ray.transport.peer import Peer
from paxos_ray.wire import calls
from paxos_ray.wire.codec import seal
from paxos_ray.wire.errors import RELAY_RESTARTING
from paxos_ray.wire.reports import Progress, RayAddress
from paxos_ray.wire.requests import REQUEST, AskDeputy, Briefing
from paxos_ray.wire.settings import DEPUTY, INFORM_INTERVAL_S
from paxos_ray.wire.signing import Credentials

if TYPE_CHECKING:
    from paxos_ray.coordinator.acting import ActingCoordinator

CLAIM_INTERVAL_S = 0.5
"""How often a deputy claims or renews the lease while the coordinator is lost."""

SECOND_CLAIM_INTERVAL_S = 0.7
"""The second deputy's interval. It also waits this long first, so that the first usually acts."""

FORGOTTEN_AFTER_S = 3 * INFORM_INTERVAL_S
"""How long after it was last informed a deputy checks whether it is still wanted."""

_ACTING_MODULE = "paxos_ray.coordinator.acting"
_RAY_ERRORS = (RayError, OSError, RuntimeError)


class Standby:
    """Has a deputy act for the coordinator whenever that is lost, even if no client calls.

    Args:
        island: The island's name.
        name: The deputy's actor name.
        credentials: The island's credentials.
        citizens: Returns the actors of the citizens that the deputy knows, by ID.
        relay: Returns the deputy's relay, or None while the deputy is idle.
        wake: Returns the deputy's relay, starting it if needed.
        appoint: Starts another deputy.
    """

    def __init__(
        self,
        island: str,
        name: str,
        credentials: Credentials,
        citizens: Callable[[], Mapping[str, Any]],
        relay: Callable[[], Relay | None],
        wake: Callable[[], Relay],
        appoint: Callable[..., Any],
    ) -> None:
        self._island = island
        self._name = name
        self._credentials = credentials
        self._citizens = citizens
        self._relay = relay
        self._wake = wake
        self._appoint = appoint
        self._watch = CoordinatorWatch(island, credentials, self._ask_voters, self._on_briefing)
        self._watch.must_notice_end = lambda: name != DEPUTY and relay() is not None
        self._acting: ActingCoordinator | None = None
        self._preparing: dict[str, asyncio.Task[Any]] = {}
        self._clock = asyncio.get_running_loop().time
        self._informed_at = self._briefed_at = self._briefed_since = self._clock()
        self._retiring: asyncio.Task[None] | None = None
        self.is_active = False
        """Whether this deputy is acting, so that the relay must keep running."""

    async def run(self) -> None:
        """Run until this process ends."""
        spawn(self._exit_if_replaced())
        acting = spawn(self._act_whenever_needed())
        await self._watch.listen()
        acting.cancel()
        if self._name != DEPUTY:
            self._retire()

    def on_informed(self) -> None:
        """Note that the coordinator, or a deputy that acts for it, has sent the citizens."""
        self._informed_at = self._clock()

    def check_may_relay(self) -> None:
        """Raise `ActorUnavailableError` if this deputy has stopped relaying for good."""
        if self._retiring is not None:
            raise ActorUnavailableError(RELAY_RESTARTING, None)

    async def answer(self, query: AskDeputy) -> Any:
        """Answer a query that was meant for the coordinator, or return None. See `AskDeputy`."""
        if self._acting is not None:
            return await self._acting.answer(query)
        if query.method in (calls.survey.name, REQUEST):
            return await self._watch.forward(query)
        if self._name != DEPUTY and self._relay() is None:  # one more relay is enough
            return None
        with contextlib.suppress(*UNANSWERED):
            if query.method == calls.read.name:
                return await self._wake().read(*query.arguments)
            if query.method == calls.progress.name and not query.arguments:
                return await _current_progress(self._wake())
        return None

    # -- acting -------------------------------------------------------------------------------

    async def _act_whenever_needed(self) -> None:
        while True:
            acting = spawn(self._act_with_lease(await self._watch.await_loss()))
            try:
                await self._watch.await_return()
            finally:
                acting.cancel()

    async def _act_with_lease(self, suspects: Mapping[str, RayAddress]) -> None:
        """Act for the coordinator, except while the other deputy does, until cancelled."""
        claimant, interval_s = uuid.uuid4().hex, CLAIM_INTERVAL_S
        if self._name != DEPUTY:
            interval_s = SECOND_CLAIM_INTERVAL_S
            await asyncio.sleep(interval_s)
        module = await in_thread(import_module, _ACTING_MODULE)
        try:
            while True:
                if not await claim_lease(*self._voters(), claimant):
                    self._stop_acting()
                    suspects = {}  # they are the other deputy's job, and soon outdated
                elif self._acting is None:
                    self.is_active = True
                    hosts = self._watch.briefing["hosts"]
                    self._acting = module.ActingCoordinator(
                        self._wake(), self._name, hosts, suspects, self._appoint
                    )
                await asyncio.sleep(interval_s)
        finally:
            self._stop_acting()

    def _stop_acting(self) -> None:
        if self._acting is not None:
            self._acting.close()
        self._acting = None
        self.is_active = False

    async def _ask_voters(self, address: RayAddress) -> Verdict:
        witnesses, voters = self._voters()
        return await ask_witnesses(witnesses, voters or len(witnesses), address)

    def _voters(self) -> tuple[list[Peer], int | None]:
        """Return the voters that this deputy knows, and the number of all voters.

        Returns all citizens and None if it does not know which of them vote.
        """
        actors, relay = dict(self._citizens()), self._relay()
        voters = self._watch.briefing["voters"]
        if relay is not None and relay.router.government is not None:
            voters = relay.router.government.parliament
            actors |= {id: member.handle for id, member in relay.router.members.items()}
        elif self._informed_at > self._briefed_at + INFORM_INTERVAL_S:
            voters = ()  # the acting deputy may have replaced the briefing's voters
        known = [Peer(actors[id], self._credentials) for id in voters or actors if id in actors]
        return known, len(voters) or None

    def _on_briefing(self, briefing: Briefing) -> None:
        now = self._clock()
        if now - self._briefed_at > 2 * SILENCE_S:
            self._briefed_since = now
        self._briefed_at = now
        self._retire_if_unwanted()
        relayed_hosts(self._island, self._credentials).expect(briefing["hosts"])
        # Both would take seconds in a failover. By then, the files may also have been upgraded.
        if briefing["hosts"] or briefing["node"] != ray.get_runtime_context().get_node_id():
            self._prepare("code", import_module, _ACTING_MODULE)
        if briefing["hosts"]:
            self._prepare("client", registry.connect, self._island, self._credentials)

    def _prepare(self, subject: str, work: Callable[..., Any], *arguments: Any) -> None:
        if subject not in self._preparing:
            self._preparing[subject] = spawn(in_thread(work, *arguments))

    # -- leaving ------------------------------------------------------------------------------

    async def _exit_if_replaced(self) -> None:
        """Exit if this deputy was killed while its node was cut off."""
        while True:
            await asyncio.sleep(INFORM_INTERVAL_S)
            if self._clock() - self._informed_at > FORGOTTEN_AFTER_S:
                with contextlib.suppress(*_RAY_ERRORS):
                    await in_thread(exit_if_deposed, self._island)

    def _retire_if_unwanted(self) -> None:
        """End an idle second deputy if the coordinator keeps responding but does not inform it."""
        since = max(self._briefed_since, self._informed_at)
        is_unwanted = self._clock() - since > FORGOTTEN_AFTER_S
        if is_unwanted and self._name != DEPUTY and self._relay() is None:
            self._retire()

    def _retire(self) -> None:
        """Stop relaying immediately, and then have Ray end this actor for good."""

        async def end() -> None:
            actor = ray.get_runtime_context().current_actor
            while True:
                with contextlib.suppress(*_RAY_ERRORS, ValueError):
                    await in_thread(ray.kill, actor)
                await asyncio.sleep(INFORM_INTERVAL_S)

        if self._retiring is None:
            self._retiring = spawn(end())
            if (relay := self._relay()) is not None:
                relay.router.queue.leave()
                relay.router.close()


async def _current_progress(relay: Relay) -> Progress:
    """Return the government and its live citizens, once the leader has confirmed that it leads."""
    await relay.read(seal([]))
    router = relay.router
    return replace(progress_of(router, relay.membership, router.changed.count), shaped=False)
