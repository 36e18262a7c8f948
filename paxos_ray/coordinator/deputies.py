"""Starts, informs, moves and replaces an island's deputies.

The coordinator does this, and so does an acting deputy for the other one. Otherwise, a lost relay
would leave the island without a standby until Ray gives up on its node.

Relays run on different voters' nodes. Any majority then includes a relay's node, provided that
there are two relays for three voters and three for five. An idle deputy moves by being killed and
started again elsewhere.
"""

import asyncio
import contextlib
from collections.abc import Callable, Collection
from functools import partial
from typing import Any

import ray
from ray.exceptions import ActorDiedError, RayError

from paxos_ray.coordinator.membership import placement
from paxos_ray.coordinator.membership.distance import PlacedDeputy
from paxos_ray.coordinator.membership.launches import RateLimit
from paxos_ray.coordinator.membership.membership import Membership
from paxos_ray.coordinator.membership.nodes import lost_nodes
from paxos_ray.coordinator.membership.placement import Needs, Suitable, needs_second_deputy
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.retry import Deadline
from paxos_ray.system.logs import log
from paxos_ray.transport.lookup import exit_if_deposed
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.probes import choose_responsive, measure_port, raylet_address
from paxos_ray.transport.ray_internals import actor_record
from paxos_ray.wire.errors import NotAdmitted
from paxos_ray.wire.settings import (
    DEPUTY,
    DEPUTY_IDLE_TIMEOUT_S,
    INFORM_INTERVAL_S,
    SECOND_DEPUTY,
    SWEEP_INTERVAL_S,
)

SILENT_AFTER_S = 3.0
"""How long a deputy can be unresponsive before the voters are asked whether it is lost."""

MOVE_BURST = 4
MOVE_INTERVAL_S = 30.0
"""After a burst, a deputy moves at most once per interval, in case Ray puts it back."""

_RAY_ERRORS = (RayError, KeyError, ValueError, OSError, RuntimeError)


class Deputies:
    """Looks after the deputies on behalf of the relay with this `router`.

    `start` is `deputy.appoint`, which would be a circular import.
    """

    def __init__(self, router: Router, membership: Membership, start: Callable[..., Any]) -> None:
        self.known: dict[str, PlacedDeputy] = {}
        """Each deputy as of its latest response, by name."""
        self.ready: dict[str, PlacedDeputy] = {}
        """The deputies that are responding and well placed."""
        self._router = router
        self._membership = membership
        self._start = start
        self._nodes = membership.nodes
        self._needs = Needs(router.settings.num_cpus, router.settings.label_selector)
        self._homes: dict[str, str] = {}  # each deputy's node, even while it is starting
        self._stay = Deadline(0)
        self._moves = RateLimit(MOVE_INTERVAL_S, asyncio.get_running_loop().time)
        self._moves.refill(MOVE_BURST)

    def postpone_moves(self) -> None:
        """Leave the deputies where they are for now. They may be serving a restart's clients."""
        self._stay = Deadline(2 * DEPUTY_IDLE_TIMEOUT_S)

    def node_for(self, name: str, without: Collection[str] = ()) -> str | None:
        """Choose the node for a new deputy, except for the nodes in `without`."""
        others = [node for other, node in self._homes.items() if other != name]
        occupied = [self._nodes.here, *others]
        return self._nodes.choose(self._needs, self._suitable(name), occupied, without)

    async def keep(self, name: str) -> None:
        """Run forever, keeping the deputy with this name running and informed while it is needed.

        A second deputy that is no longer informed exits on its own. See `Standby`.
        """
        seen = -1
        while True:
            if self._is_needed(name):
                await self._inform(name, await self.appoint(name))
                for deputies in (self.known, self.ready, self._homes):
                    deputies.pop(name, None)
                self._router.links.on_answer(name)
                # If the island was shut down, this process is about to exit too.
                await asyncio.sleep(SWEEP_INTERVAL_S)
            else:
                seen = await self._router.changed.wait(seen, INFORM_INTERVAL_S)

    async def appoint(self, name: str) -> Peer:
        """Return a deputy, retrying while Ray is unreachable or still lists a dying one."""
        router = self._router
        while True:
            if not self._nodes.all:  # this process has just started
                await self._nodes.refresh()
            node = await choose_responsive(partial(self.node_for, name))
            arguments = router.island, router.republic, router.settings, node, router.credentials
            try:
                await asyncio.to_thread(exit_if_deposed, router.island)
                actor = await asyncio.to_thread(self._start, *arguments, name)
                self._homes[name] = (await actor_record(actor)).node or node or ""
                return Peer(actor, router.credentials)
            except _RAY_ERRORS as error:
                log.warning("island %s: the deputy could not be started: %s", router.island, error)
                await asyncio.sleep(SWEEP_INTERVAL_S)

    def _is_needed(self, name: str) -> bool:
        router = self._router
        if name == DEPUTY:
            return True
        seats = router.settings.seats(self._membership.target.citizens)
        lacks_relay = self._is_acting or DEPUTY in router.links.addresses
        return needs_second_deputy(len(self._citizen_nodes()), seats, lacks_relay)

    def _citizen_nodes(self) -> set[str]:
        """Return the live nodes that run the government's citizens, even silent ones."""
        government, members = self._router.government, self._router.members
        homes = {
            (id in members and members[id].node) or citizen.properties.get("node")
            for id, citizen in ({} if government is None else government.citizens).items()
        }
        return {node.id for node in self._nodes.all if node.id in homes}

    @property
    def _is_acting(self) -> bool:
        return self._router.events.is_deputy

    def _suitable(self, name: str, is_strict: bool = True) -> Suitable:
        """Return the rule for a deputy's nodes. The first deputy ignores the second."""
        router, senior = self._router, {self._nodes.here}
        if name == SECOND_DEPUTY and DEPUTY in self._homes:
            senior.add(self._homes[DEPUTY])
        ids = () if router.government is None else router.government.parliament
        voters = [m.node for m in router.members.values() if m.able and m.id in ids]
        relays = [node for node in self._nodes.all if node.id in senior]
        homes = self._membership.homes()
        preferred = voters if is_strict else None
        return partial(placement.for_deputy, citizens=homes, relays=relays, voters=preferred)

    async def _inform(self, name: str, deputy: Peer) -> None:
        """Send a deputy the list of citizens, periodically and after each change.

        Returns once the deputy is gone or no longer needed.
        """
        router, clock = self._router, asyncio.get_running_loop().time
        seen, asked_at = -1, None
        while self._is_needed(name):
            alive = [m for m in router.members.values() if not (m.dead or m.stopped)]
            asked_at = asked_at or clock()  # the first call that has not been answered
            try:
                async with asyncio.timeout(SILENT_AFTER_S):
                    node, clients = await deputy.know.remote(tuple((m.id, m.handle) for m in alive))
            except ActorDiedError:
                return
            except RayError, NotAdmitted, TimeoutError:
                self.ready.pop(name, None)
                is_silent = clock() - asked_at >= SILENT_AFTER_S
                if is_silent and await self._is_lost(name, deputy) and await _kill(deputy):
                    self._record_loss(name)
                    return
            else:
                asked_at = None
                router.links.on_answer(name)
                if await self.on_answer(name, deputy, node, clients) and await _kill(deputy):
                    return
            interval_s = INFORM_INTERVAL_S if asked_at is None else SWEEP_INTERVAL_S
            seen = await router.changed.wait(seen, interval_s)

    async def on_answer(self, name: str, deputy: Peer, node: str, clients: Collection[str]) -> bool:
        """Process a deputy's response, and return whether to move it now.

        `node` is the node that it reported, and `clients` holds its clients' addresses.
        """
        nodes = self._nodes
        self._homes[name] = node
        self.known[name] = self.ready[name] = PlacedDeputy(deputy, node)
        # While citizens are joining or moving, the voters' nodes are about to change.
        suitable = self._suitable(name, is_strict=self._membership.is_settled)
        if self._is_acting or not nodes.should_leave(node, self._needs, suitable):
            return False
        del self.ready[name]
        if not self._stay.expired:
            return False
        may_stay = any(each.id == node for each in self._needs.eligible(nodes.all))
        if may_stay and await _is_any_cut_off_from_ray(clients):
            return False  # a cut-off client could not find the new deputy
        return bool(self._moves.take(1))

    async def _is_lost(self, name: str, deputy: Peer) -> bool:
        """Return whether the voters cannot reach a deputy's process, or the node it starts on."""
        with contextlib.suppress(*_RAY_ERRORS):  # the head is down, so no other could start
            record = await actor_record(deputy.actor)
            address = record.address or await raylet_address(record.node)
            return address is not None and await self._router.links.is_lost(name, address)
        return False

    def _record_loss(self, name: str) -> None:
        node = self._homes.get(name)
        address = next((each.address for each in self._nodes.all if each.id == node), None)
        place = "" if address is None else f" on {address}"
        text = f"The deputy{place} stopped responding, so another one is starting."
        self._router.events.record("deputy_lost", "warning", text, node_id=node, address=address)


async def _kill(deputy: Peer) -> bool:
    """Kill a deputy for good, which frees its name. Returns False if Ray is unreachable."""
    with contextlib.suppress(*_RAY_ERRORS):
        await asyncio.to_thread(ray.kill, deputy.actor)
        return True
    return False


async def _is_any_cut_off_from_ray(addresses: Collection[str]) -> bool:
    """Return whether any of these IP addresses is still up though Ray declared it dead."""
    if not addresses:
        return False
    try:
        lost = await asyncio.to_thread(lost_nodes)
    except _RAY_ERRORS:
        return True
    probes = [measure_port((ip, port)) for ip, port in lost.items() if ip in addresses]
    return any(await asyncio.gather(*probes))
