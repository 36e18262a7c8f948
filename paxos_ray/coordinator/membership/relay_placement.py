"""Moves the coordinator off a node that is draining or worse than others, and the leader with it.

The coordinator must remain the same actor, because its permanent death tells clients that the
island has shut down. It therefore asks Ray to restart it on the best node that its options allow
(see `nodes.relay_options`). It also moves off a slow node (see `eviction`).
"""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable

import ray
from ray.exceptions import RayError

from paxos_ray.coordinator.membership import placement
from paxos_ray.coordinator.membership.distance import CoordinatorDistance, PlacedDeputy
from paxos_ray.coordinator.membership.eviction import end_placeholder, occupy_after_exit
from paxos_ray.coordinator.membership.launches import RateLimit
from paxos_ray.coordinator.membership.membership import Membership
from paxos_ray.coordinator.membership.placement import Needs
from paxos_ray.coordinator.membership.slow_citizens import SlowCitizens
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.retry import within
from paxos_ray.transport.ray_internals import actor_record
from paxos_ray.wire.errors import NotAdmitted
from paxos_ray.wire.events import IslandEvent

CHECK_INTERVAL_S = 0.25
DEPUTY_TIMEOUT_S = 2.0
"""How long the coordinator waits for its deputy to start relaying before it leaves."""

SLOW_MOVE_INTERVAL_S = 600.0
"""The minimum time between coordinator moves off a slow node. The next node may be no better."""

_SLOW_MOVE = "slow node"  # the event ID prefix for these moves
_FLUSH_DELAY_S = 0.2  # time for the coordinator's last messages to reach its clients

Announce = Callable[[str], Awaitable[None]]
"""Records the move in an event with the given ID, and redirects clients to the deputy."""

STABLE_FOR_S = 1.0
"""How long the island must be unchanged before the leader hands over."""

HANDOVER_BURST = 4
HANDOVER_INTERVAL_S = 60.0
"""After `HANDOVER_BURST` handovers, allow one per interval, in case elections undo them."""


class RelayPlacement:
    """Decides where the coordinator should run.

    `deputy` returns the first deputy while it is responding and well placed.
    """

    def __init__(
        self,
        router: Router,
        membership: Membership,
        slow: SlowCitizens,
        deputy: Callable[[], PlacedDeputy | None],
    ) -> None:
        self._slow = slow
        self._router = router
        self._membership = membership
        self._nodes = membership.nodes
        self._needs = Needs(router.settings.num_cpus, router.settings.label_selector)
        self._deputy = deputy
        self.distance = CoordinatorDistance(router, deputy)
        self._holds_cpus = True

    def pending_move(self) -> str | None:
        """Return the event ID of the move that the coordinator should make now, if any.

        Ray may restart it on the same node, so each move from one node to another is tried only
        once.
        """
        nodes, needs = self._nodes, self._needs
        if self._deputy() is None or not nodes.confirmed:
            return None
        if self._holds_cpus and not any(n.id == nodes.here and n.draining for n in nodes.all):
            return None  # created by an earlier release; could not restart on a full cluster
        if not nodes.should_leave(nodes.here, needs, placement.best_class):
            return self._move_off_slow_node()
        move = f"move {nodes.here} {placement.best_class(nodes.eligible)[0].id}"
        return None if any(event.id == move for event in self._router.events.known.events) else move

    def _move_off_slow_node(self) -> str | None:
        nodes = self._nodes
        if not self._slow.should_coordinator_leave():
            return None
        if not any(
            node in nodes.targets(self._needs) for node in placement.best_class(nodes.eligible)
        ):
            return None
        return None if self._slow_moves() else f"{_SLOW_MOVE} {time.time():.0f} {nodes.here}"

    def _slow_moves(self) -> list[IslandEvent]:
        """Return the recent moves off slow nodes. Each event's ID ends with the node ID."""
        since = time.time() - SLOW_MOVE_INTERVAL_S
        events = self._router.events.known.events
        return [each for each in events if each.id.startswith(_SLOW_MOVE) and each.time > since]

    async def run(self, has_events: asyncio.Event, announce: Announce) -> None:
        """Wait until this process should leave its node, then have Ray restart it.

        `has_events` is set once earlier coordinators' moves are known.
        """
        await has_events.wait()
        actor = ray.get_runtime_context().current_actor
        with contextlib.suppress(Exception):  # Ray's control service is down
            self._holds_cpus = bool((await actor_record(actor)).resources.get("CPU"))
            await asyncio.to_thread(end_placeholder, self._router.island)
        for event in self._slow_moves():
            self._nodes.note_slow(event.id.split()[-1])
        move = None
        while move is None:
            await asyncio.sleep(CHECK_INTERVAL_S)
            move = self.pending_move() if self._membership.is_calm else None
        self._membership.may_move = lambda: False
        deputy = self._deputy()
        assert deputy is not None
        with contextlib.suppress(RayError, NotAdmitted, TimeoutError):  # clients wake it, too
            await within(deputy.peer.alive.remote(), DEPUTY_TIMEOUT_S)
        await announce(move)
        if move.startswith(_SLOW_MOVE):
            # If this fails, the coordinator restarts on the same node.
            with contextlib.suppress(RayError, OSError, RuntimeError, ValueError):
                await occupy_after_exit(self._router.island, self._nodes.here)
        await asyncio.sleep(_FLUSH_DELAY_S)
        await asyncio.to_thread(ray.kill, actor, no_restart=False)


async def keep_leader_near(router: Router, membership: Membership) -> None:
    """Run forever, moving leadership to a citizen on the coordinator's node whenever all is well.

    A write then takes two network round trips: from the client to that node, and from there to the
    other voters. Otherwise it takes four, because the coordinator relays all of the leader's
    messages.

    The leader follows the coordinator rather than the reverse, because a new leader takes over in
    milliseconds, whereas a new coordinator would have to be started.
    """
    rate_limit = RateLimit(HANDOVER_INTERVAL_S, asyncio.get_running_loop().time)
    rate_limit.refill(HANDOVER_BURST)
    before: tuple[Member | None, int] = None, 0
    allowed_in = -1  # the government granted a handover; its leader may ignore some hints
    while True:
        await asyncio.sleep(STABLE_FOR_S)
        leader, successor = router.leader, find_successor(router, membership)
        present = successor, router.known
        is_stable = present == before
        before = present
        if leader is None or successor is None or not is_stable:
            continue
        if allowed_in == router.known or rate_limit.take(1):
            allowed_in = router.known
            router.narrator.handover = successor.id, "to be on the coordinator's node"
            await router.hand_over(leader, successor.id)


def find_successor(router: Router, membership: Membership) -> Member | None:
    """Return the citizen that should take over as leader.

    Returns None if the leader is already on this node, no other citizen is on it, or anything is
    wrong.
    """
    government, leader, here = router.government, router.leader, membership.nodes.here
    if government is None or leader is None or leader.node == here or not membership.shaped:
        return None
    if leader.introduction is None or not membership.nodes.confirmed:
        return None
    if router.links.separates_relays:  # the deputy would depose a leader on this node
        return None
    members = [router.members[id] for id in (*government.parliament, *government.constituents)]
    if not all(member.able for member in members) or here in membership.nodes.slow():
        return None
    fit = (each for each in members if not (each.may_be_slow or each.disk_full))
    return next((each for each in fit if each.node == here), None)
