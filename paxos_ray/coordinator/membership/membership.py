"""Keeps an island at its target size by launching new citizens and removing surplus ones.

The size is the number of citizens in the leader's government, excluding any that Ray considers
dead. Citizen IDs are never reused. An actor is stopped only after its citizen's removal is
committed.
"""

import asyncio
import math
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial

from ray.exceptions import RayError

from paxos_ray.citizen.recovery import precedes
from paxos_ray.coordinator.membership import placement
from paxos_ray.coordinator.membership.disks import Disks
from paxos_ray.coordinator.membership.joining import MAX_INSTALL_FAILURES, Joining
from paxos_ray.coordinator.membership.launches import Launches, Move, Renewal, VoterRestarts
from paxos_ray.coordinator.membership.nodes import Nodes
from paxos_ray.coordinator.membership.stored_files import READ_BYTES_PER_S
from paxos_ray.coordinator.relaying.leader_queue import UNANSWERED
from paxos_ray.coordinator.relaying.members import Member, find
from paxos_ray.coordinator.relaying.quorum import missing_voters
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.core.government import Government
from paxos_ray.retry import spawn
from paxos_ray.system.logs import log
from paxos_ray.wire import messages
from paxos_ray.wire.events import counted
from paxos_ray.wire.reports import Introduction, IslandReport
from paxos_ray.wire.settings import TargetSize

_CHECK_INTERVAL_S = 0.5
_FIND_INTERVAL_S = 2.0
_ORPHAN_INTERVAL_S = 30.0  # between searches for citizens whose relay died before they joined
_REPLACE_DELAY_S = 1.0  # before a lost citizen is replaced
_MAX_ABSENCE_S = 600.0  # the longest wait for a silent voter, regardless of file size


class Membership:
    """Decides which citizens join and leave one island."""

    def __init__(self, router: Router, target: TargetSize) -> None:
        self.target = target
        self._router = router
        self._leaving: dict[str, str] = {}  # citizen ID -> why it is leaving
        self._failed: set[str] = set()  # citizens that returned but cannot install the state
        self._moving: str | None = None  # the citizen that leaves once its replacement joins
        self._alive: dict[str, str] = {}  # each live citizen's node
        self.may_move: Callable[[], bool] = lambda: True
        """Returns whether a citizen may start moving to a better node now."""
        clock = asyncio.get_running_loop().time
        self.nodes = Nodes(router.island, placement.Needs.of_citizen(router.settings), clock)
        self.joining = Joining(router, lambda: self.target, self.nodes)
        self.renewal = Renewal(router, lambda: self.target, self._cancel_move)
        self.joining.on_old_package = self.renewal.fail
        self.disks = Disks(router.settings.storage, clock)
        self.disks.on_recovered = self._on_disk_recovered
        router.failure_handler.on_disk_in_doubt = self._on_disk_in_doubt
        self._launches = Launches(router, lambda: self.target, self.nodes, self.disks, self.joining)
        self.can_spare: Callable[[bool], bool] = lambda others: True
        """Returns whether a live citizen may leave now, given whether others are leaving."""
        self._file_bytes = 0  # the size of the largest file in the last survey
        self._no_quorum_at = -math.inf  # when a majority was last missing
        self._only_adds = False
        self._finding: asyncio.Task[None] | None = None
        self._found_at = clock()  # when the citizens were last listed
        self._restarts = VoterRestarts(router, lambda: self.target, self.nodes)

    # -- the target ---------------------------------------------------------------------------

    async def want(self, target: TargetSize, why: str = "on request") -> None:
        """Set the target size.

        Every reachable citizen stores it, in case this process is lost. `why` appears in the event.
        """
        if target > self.target:
            self._record_target(target, why)
        self.target = max(self.target, target)
        members = [m for m in self._router.members.values() if m.able and m.introduction]
        await asyncio.gather(*(self.introduce(member) for member in members))
        self._router.changed.notify()

    def _record_target(self, target: TargetSize, why: str) -> None:
        before, rules, router = self.target, target.autoscale, self._router
        if rules != before.autoscale:
            text = "Autoscaling is off."
            if rules is not None:
                text = f"Autoscaling is on, with {rules.minimum} to {rules.maximum} replicas."
            router.events.record("scaling", "info", text)
        if target.citizens != before.citizens:
            size = counted(target.citizens, "replica")
            text = f"The island is scaling from {before.citizens} to {size} {why}."
            router.events.record("scaling", "info", text)
            router.narrator.on_target()

    async def introduce(self, member: Member) -> Introduction | None:
        """Exchange the latest target size with a citizen, and return its introduction.

        Returns None if the citizen does not respond or has a different cluster ID.
        """
        router = self._router
        call = member.citizen.introduce.remote(self.target)
        introduction: Introduction | None = await router.citizens.attempt(member, call)
        if introduction is None or router.reject_if_foreign(member, introduction.identity.republic):
            return None
        router.on_introduced(member, introduction)
        self.target = max(self.target, introduction.target)
        return introduction

    @property
    def shaped(self) -> bool:
        """Whether the island is stable at its target size.

        No voter may be known to be silent, and no citizen may be joining, leaving or awaiting
        replacement. Users see `confirmed_progress` instead.
        """
        return self._is_complete() and not self.left_to_renew()

    @property
    def is_calm(self) -> bool:
        """Whether the island is `shaped`, and no citizen is about to move."""
        return self.shaped and self._moving is None

    @property
    def is_settled(self) -> bool:
        """Whether the island is `shaped` and will stay so, because no move is due or possible."""
        government = self._router.government
        if government is None or not self.shaped:
            return False
        moving = self._moving or self._next_to_move(_seniority(government))
        return moving is None or bool(self._launches.obstacle)

    def left_to_renew(self) -> list[str]:
        """Return the citizens still awaiting replacement, in the order that they will leave."""
        government = self._router.government
        if government is None or not self.renewal.ids:
            return []
        return [id for id in reversed(_seniority(government)) if id in self.renewal.ids]

    def _is_complete(self) -> bool:
        government = self._router.government
        if government is None or self.joining.pending or self._leaving or self._failed:
            return False
        members = [self._router.members.get(id) for id in government.citizens]
        return (
            all(member is not None and not member.dead for member in members)
            and not missing_voters(government, self._router.members)
            and len(members) == self.target.citizens
            and len(government.acclimated) == len(members)
            and len(government.parliament) == self._router.settings.seats(len(members))
        )

    def describe(self) -> list[str]:
        """Return status lines for silent voters, joining and leaving citizens, and errors."""
        government = self._router.government
        missing = [] if government is None else missing_voters(government, self._router.members)
        silent = [f"{id} is not responding" for id in missing]
        joining = [f"{id} {state}" for id, state in self.joining.pending.items()]
        leaving = [f"{id} {state}" for id, state in self._leaving.items()]
        ignored = self._router.failure_handler.refused.items()
        refused = [f"{id} is ignored: {why}" for id, why in ignored]
        errors, to_renew = self.joining.errors, self.left_to_renew()
        if to_renew:
            leaving.append(f"to be replaced, one at a time: {', '.join(to_renew)}")
        elif self._moving is not None:
            leaving.append(f"{self._moving} leaves once a better placed citizen has joined")
        if self._launches.obstacle:
            joining.append(self._launches.obstacle)
        return [*silent, *joining, *leaving, *self._router.queue.notes(), *refused, *errors]

    # -- reconciliation -----------------------------------------------------------------------

    async def run(self, only_adds: bool = False) -> None:
        """Run forever, reconciling with the target periodically and after each change.

        An acting deputy passes `only_adds`. It knows nothing about renewals, and the leader removes
        lost citizens on its own.
        """
        router, seen = self._router, -1
        self._only_adds = only_adds
        if only_adds:  # the coordinator may have launched citizens that have not joined yet
            self._find_others()
        while True:
            seen = await router.changed.wait(seen, _CHECK_INTERVAL_S)
            try:
                await self._reconcile()
            except Exception:
                log.exception("island %s: adding or removing citizens failed", router.island)

    async def _reconcile(self) -> None:
        """Compare the island with its target once, and start any launches and removals."""
        router, joining = self._router, self.joining
        unknown = [m for m in router.members.values() if m.able and self._needs_introduction(m)]
        await asyncio.gather(*(self.introduce(member) for member in unknown))
        government = router.government
        if government is None:
            await self._restarts.restart(None)
            if joining.founding:  # start the others now; they join once the founder leads
                await self._launch(self.target.citizens - len(joining.pending))
            return
        self._handle_outsiders(government)
        self.disks.note_full(router.members.values())
        now = asyncio.get_running_loop().time()
        missing = missing_voters(government, router.members)
        has_majority = 2 * len(missing) < len(government.parliament)
        if has_majority:
            await self._restarts.restart_if_large(government, self._file_bytes)
        else:
            self._no_quorum_at = now
            await self._restarts.restart(government)
        may_be_cut_off = now - self._no_quorum_at < _FIND_INTERVAL_S * 2
        if may_be_cut_off or now - self._found_at >= _ORPHAN_INTERVAL_S:
            self._find_others()
        alive = [id for id in _seniority(government) if id in router.members]
        alive = [id for id in alive if id not in self._leaving and self._is_alive(id)]
        self._failed.intersection_update(government.citizens)
        alive = [id for id in alive if id not in self._failed]
        if not self._alive:
            self._launches.inherit_vacancies(government, alive)
        self._note_losses(alive, now)
        if not self._only_adds:
            self._remove_failed(government, alive)
            self._remove_lost_newcomers(government, alive)
            self.renewal.abandon_if_unattended()
            self._move(alive)
        arriving = [id for id in joining.pending if id not in government.citizens]
        wanted = self.target.citizens + (self._moving is not None)
        # Without a majority, no citizen can join. One that Ray has yet to find may be alive.
        if has_majority and not router.discovery.has_unknown(government.citizens):
            await self._launch(wanted - len(alive) - len(arriving))
        if self._only_adds:
            return
        if len(alive) > wanted:  # arriving citizens may never start, so they displace nobody
            await self._shrink(government, alive, len(alive) - wanted)
        if self.shaped:
            self._end_predecessors()

    def _find_others(self) -> None:
        """Look for citizens that another relay has launched or restarted, in the background."""
        router = self._router

        async def find_others() -> None:
            earlier = {*router.members}
            with suppress(RayError, OSError, RuntimeError):  # the head is down
                listed = await asyncio.to_thread(find, router.island, router.credentials)
                # This relay may have launched or stopped some of them in the meantime.
                own = {*self.joining.pending, *earlier} - router.members.keys()
                router.adopt(member for member in listed if member.id not in own)
            await asyncio.sleep(_FIND_INTERVAL_S)

        if self._finding is None or self._finding.done():
            self._found_at = asyncio.get_running_loop().time()
            self._finding = spawn(find_others())

    def _remove_lost_newcomers(self, government: Government, alive: list[str]) -> None:
        """Remove a stored island's silent newcomers, which its leader would await for long."""
        if self._router.settings.storage is not None:
            for id in government.constituents:
                is_lost = id in self._router.members and id not in (*alive, *self._leaving)
                if is_lost and id not in government.acclimated:
                    self._leave(id, "is being removed")

    async def _shrink(self, government: Government, alive: list[str], surplus: int) -> None:
        """Start removing up to `surplus` of the citizens in `alive`.

        Voters leave one at a time, so that each choice reflects the latest failures.
        """
        if self.target.citizens < 3:  # the leader will be the only voter
            if await self._hand_over_before_leaving(government, alive):
                return
            if government.leader not in self.target.leaving:
                alive = [id for id in alive if id != government.leader]
        members, nodes = self._router.members, self.nodes
        requested = [id for id in self.target.leaving if id in alive][:surplus]
        homes = self._homes(id for id in alive if id not in requested)
        slow = [id for id in homes if members[id].is_slow or homes[id] in self.disks.alarmed]
        unready = [id for id in homes if not members[id].able or id not in government.acclimated]
        keep = len(alive) - surplus
        chosen = placement.surplus(
            nodes.eligible, homes, keep, self._seats, nodes.here, slow, unready
        )
        for id in (*requested, *chosen):
            if id in government.parliament and self._leaving.keys() & government.parliament:
                continue
            if self.can_spare(bool(self._leaving)):
                self._router.narrator.leaving[id] = "because there were more replicas than needed"
                self._leave(id, "is being removed")

    @property
    def _seats(self) -> int:
        """The number of voters at the target size."""
        return self._router.settings.seats(self.target.citizens)

    def _remove_failed(self, government: Government, alive: list[str]) -> None:
        """Remove a citizen that cannot install the state, once its replacement is ready.

        Unlike a newcomer, it is not stopped immediately, because its log and its vote may still be
        needed.
        """
        members = self._router.members
        failed = self._failed & members.keys()
        if failed and not self._leaving:
            ready = [id for id in alive if id in government.acclimated and members[id].able]
            if len(ready) >= self.target.citizens:
                id = min(failed)
                self._router.narrator.leaving[id] = "because it could not install the state"
                self._leave(id, "is being removed, since it cannot install the state")

    async def _hand_over_before_leaving(self, government: Government, alive: list[str]) -> bool:
        """If the leader is due to leave, ask it to hand over while other voters remain.

        Returns whether it was asked.
        """
        router, leaving = self._router, self.target.leaving
        leader = router.leader
        successor = next((id for id in alive if id not in leaving), None)
        if leader is None or leader.id not in leaving or successor is None:
            return False
        if not government.minority or leader.introduction is None:
            return False
        await router.hand_over(leader, successor)
        return True

    def _end_predecessors(self) -> None:
        """Stop the retired citizens of the island that this one was recovered from."""
        router = self._router
        for member, republic in list(router.foreign.values()):
            del router.foreign[member.id]
            if precedes(republic, router.republic):
                spawn(router.stop(member))

    def _note_losses(self, alive: list[str], now: float) -> None:
        """Record the nodes of the citizens lost since the last call.

        The record is used to avoid those nodes for a while and to place the replacements.
        """
        lost = [id for id in self._alive if id not in alive]
        if lost:  # let the election finish before a new process competes for CPU
            joining = self.joining
            joining.paused_until = max(joining.paused_until, now + _REPLACE_DELAY_S)
        for id in lost:
            self.nodes.note_death(self._alive[id])
        self._launches.note_vacancies(self._alive, lost)
        self._alive = self._homes(alive)

    async def _launch(self, missing: int) -> None:
        move = Move.RENEWAL if self._moving in self.renewal.ids else Move.OPTIONAL
        leaving = {*self._leaving, *self._failed, self._moving}
        if not await self._launches.launch(missing, leaving, move if self._moving else Move.NONE):
            self._moving = None

    def _leave(self, id: str, why: str) -> None:
        self._leaving[id] = why
        self._alive.pop(id, None)  # a planned removal does not count as a loss
        spawn(self._remove(self._router.members[id]))

    def homes(self) -> list[str]:
        """Return the node of each citizen that is expected to respond."""
        return [member.node for member in self._router.members.values() if member.able]

    def _homes(self, ids: Iterable[str]) -> dict[str, str]:
        """Return each given citizen's node, or "" where it is unknown."""
        return {id: self._router.members[id].node for id in ids}

    def _move(self, alive: list[str]) -> None:
        """Replace citizens that are on a bad node or due for renewal, one at a time.

        Each leaves after its replacement has joined.
        """
        if self._moving is not None:
            if self._moving not in alive:
                self._moving = None
            elif (
                not self.joining.pending
                and len(alive) > self.target.citizens
                and all(self._router.members[id].able for id in alive)
                and self.can_spare(bool(self._leaving))
            ):
                moving, self._moving = self._moving, None
                self._finish_move(moving, alive)
        elif self._is_complete():
            self._moving = self._next_to_move(alive)
            self._launches.vacancies.clear()
            if self._moving in self._alive:
                self._launches.note_vacancies(self._alive, [self._moving])

    def _cancel_move(self) -> None:
        self._moving = None

    def _finish_move(self, moving: str, alive: list[str]) -> None:
        """Remove the citizen that has moved, or its replacement if that is badly placed."""
        if self._is_replacement_misplaced(moving, alive):
            leaving, why = alive[-1], "because its node would have had a majority of the voters"
            state = "is being removed, since its node has enough voters"
        else:
            leaving, state = moving, "is being removed, since another has joined in its place"
            is_renewed = moving in self.renewal.ids
            why = "as part of the renewal" if is_renewed else "to make way for one on a better node"
            if self._router.members[moving].node in self.disks.alarmed:
                why = "because its disk is full or cannot be written"
        alive.remove(leaving)
        self._router.narrator.leaving[leaving] = why
        self._leave(leaving, state)

    def _is_replacement_misplaced(self, moving: str, alive: list[str]) -> bool:
        """Return whether finishing a move would needlessly gather a majority on one node.

        Ray starts the replacement, the last of `alive`, on any node if the chosen one has died.
        """
        homes, nodes = self._homes(alive), self.nodes
        home, newcomer = homes[moving], alive[-1]
        excess = partial(placement.excess_voters, seats=self._seats)
        if moving in self.renewal.ids:  # it has to leave, so only another attempt can do better
            has_room = any(node.id == home for node in nodes.needs.with_room(nodes.all))
            can_retry = has_room and home not in self._launches.full_disks
            at_home = excess({**homes, newcomer: home}, without=moving)
            return can_retry and at_home < excess(homes, without=moving)
        can_stay = any(node.id == home for node in nodes.eligible)
        return can_stay and excess(homes, without=newcomer) < excess(homes, without=moving)

    def _next_to_move(self, alive: list[str]) -> str | None:
        homes, seats = self._homes(alive), self._seats
        if to_renew := self.left_to_renew():
            excess = placement.excess_voters(homes, seats)
            harmless = (
                id for id in to_renew[:-1] if placement.excess_voters(homes, seats, id) <= excess
            )
            return next(harmless, to_renew[0])
        if not self.may_move():
            return None
        without = {*self.disks.too_small(), *self.disks.alarmed}
        misplaced = self._next_to_evacuate(homes, without)
        if misplaced is None and not self._router.links.separates_relays:  # see `Launches.launch`
            misplaced = self.nodes.move(homes, without, seats)
        return misplaced if self._can_leave(misplaced) else None

    def _next_to_evacuate(self, homes: dict[str, str], without: set[str]) -> str | None:
        """Return a citizen on an unusable disk that can move to a node with fewer citizens.

        A move is a write, so none starts if that could stop a majority that still serves reads.
        """
        disks, voters = self.disks, list(homes.values())[: self._seats]
        unusable = {node for node, state in disks.alarmed.items() if state.is_unusable}
        if not unusable or 2 * sum(map(disks.is_exhausted, voters)) >= len(voters):
            return None
        load, targets = Counter(homes.values()), self.nodes.targets(self.nodes.needs)
        least = min((load[node.id] for node in targets if node.id not in without), default=math.inf)
        movable = (id for id, home in homes.items() if home in unusable and load[home] > least)
        return next(movable, None)

    def _on_disk_in_doubt(self, member: Member) -> None:
        self.disks.on_failure(member.node, member.id)
        if member.id in self.joining.pending:
            self.nodes.note_death(member.node)  # in case no probe can run there either
            self._cancel_move()  # its node may have been the reason to move

    def _on_disk_recovered(self, node: str, failed: set[str]) -> None:
        self._restarts.search_again(node)
        for id in failed:
            self._router.failure_handler.unusable_files.pop(id, None)

    def _can_leave(self, id: str | None) -> bool:
        """Return whether another citizen can take this one's seat. A sole voter cannot leave."""
        government = self._router.government
        seats = () if government is None else government.parliament
        return id not in seats or len(seats) > 2

    def _needs_introduction(self, member: Member) -> bool:
        """Return whether this actor needs to be asked for a new introduction.

        An actor that is being launched is skipped, because the launch already introduces it and an
        early call would time out.
        """
        if member.id in self.joining.pending or member.id in self._leaving:
            return False
        return member.introduction is None or not self._router.has(member)

    def on_report(self, report: IslandReport) -> None:
        """Record file sizes, and which returning citizens keep failing to install the state.

        `Joining` watches newcomers.
        """
        government = self._router.government
        acclimated = () if government is None else government.acclimated
        for citizen in report.citizen_reports:
            id = citizen.id
            if citizen.catch_up is None:
                self._failed.discard(id)
            elif citizen.install_failures >= MAX_INSTALL_FAILURES:
                if id in acclimated and id not in self._failed:
                    self._failed.add(id)
                    self.joining.record_error(
                        f"{id} could not install the state: {citizen.install_error}"
                    )
        self.disks.on_report(report, self._router.events.known.events)
        sizes = (citizen.storage_bytes or 0 for citizen in report.citizen_reports)
        self._file_bytes = max(sizes, default=self._file_bytes)

    def _is_alive(self, id: str) -> bool:
        """Return whether the citizen is neither dead nor hung long enough to be replaced.

        After a period without a majority, every citizen's timeout starts over. On a stored island,
        a voter or newcomer is also allowed roughly the time it takes to copy the state, since its
        return would save that copy.
        """
        router, member = self._router, self._router.members[id]
        if member.dead or member.hung_at is None:
            return not member.dead
        silent_s = router.scheduler.since(max(member.hung_at, self._no_quorum_at))
        government = router.government
        is_awaited = government and (id in government.parliament or id not in government.acclimated)
        copy_s = min(self._file_bytes / READ_BYTES_PER_S, _MAX_ABSENCE_S) if is_awaited else 0.0
        return silent_s <= 2 * router.settings.timeout_ms / 1000 + copy_s

    def _handle_outsiders(self, government: Government) -> None:
        """Handle the actors that are not in the government.

        Stops the ones that have left and adds the ones that have yet to join. Also watches citizens
        that have not installed the state.
        """
        router, joining = self._router, self.joining
        for member in list(router.members.values()):
            id = member.id
            if id in joining.pending or id in self._leaving:
                continue
            if id in government.citizens:
                if router.lacks_state(member) and member.introduction and member.able:
                    joining.watch_install(member)
                continue
            introduction = member.introduction
            if member.dead or member.stopped:
                router.forget(member)
            elif introduction is not None and introduction.number <= government.number:
                if not (introduction.arrived or member.listed):
                    joining.welcome(member)
                elif not self._only_adds:
                    self._leave(id, "has left the government")

    # -- leaving ------------------------------------------------------------------------------

    async def _remove(self, member: Member) -> None:
        """Remove a citizen from the government, and stop its actor once that is committed.

        If the citizen is not in the government, the leader must first confirm that the government
        is still current.
        """
        router = self._router
        try:
            if router.has(member):
                await router.ask(messages.EMIGRATE, member.id)
                self._leaving[member.id] = "has left and is being stopped"
                await router.stop(member)
            else:
                await router.confirm()
                if not router.has(member):
                    await router.stop(member)
        except ValueError as refused:
            self.joining.note_error(f"{member.id} cannot leave: {refused}")
        except UNANSWERED:
            await asyncio.sleep(_CHECK_INTERVAL_S)  # the next reconciliation retries
        finally:
            self._leaving.pop(member.id, None)
            router.changed.notify()


def _seniority(government: Government) -> list[str]:
    """Return all citizen IDs, starting with the one that leaves last.

    The order is leader, majority, minority, constituents with the state, and other constituents.
    """
    late = [id for id in government.constituents if id not in government.acclimated]
    ready = [id for id in government.constituents if id in government.acclimated]
    return [*government.parliament, *ready, *late]
