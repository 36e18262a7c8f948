"""Decides when and on which nodes an island's missing citizens start. `Joining` starts them."""

import asyncio
import math
from collections import Counter
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from enum import Enum, auto

from paxos_ray.coordinator.membership.disks import Disks
from paxos_ray.coordinator.membership.joining import MAX_STARTING, Joining, Rejection
from paxos_ray.coordinator.membership.nodes import Nodes
from paxos_ray.coordinator.membership.stored_files import list_files, start_again
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.core.government import Government
from paxos_ray.retry import Backoff
from paxos_ray.storage.inventory import plan_restart
from paxos_ray.transport.lookup import exit_if_deposed
from paxos_ray.transport.probes import is_node_silent, silent_among
from paxos_ray.transport.worker_process import was_restarted
from paxos_ray.wire.errors import UpgradeNeeded
from paxos_ray.wire.events import counted, sentence
from paxos_ray.wire.settings import TargetSize

_BURST = 4  # this many lost citizens are replaced immediately
_INTERVAL_S = 5.0  # after that, one citizen is launched per interval

_LARGE_FILE_BYTES = 1 << 30  # the size at which a dead voter's file is worth searching for
_FIRST_SEARCH_DELAY_S = 0.5  # the initial backoff between searches for a stored island's files
_MAX_SEARCH_DELAY_S = 5.0  # the maximum backoff; each search starts a task on every node

_CALLER_TIMEOUT_S = 10.0  # how long a failed renewal waits for its caller to ask


class RateLimit:
    """Limits how fast lost citizens are replaced, and how often the leader or the deputy moves.

    A token bucket that allows a burst set by `refill`, then one action per `interval_s`.
    """

    def __init__(self, interval_s: float, clock: Callable[[], float]) -> None:
        self._interval_s = interval_s
        self._clock = clock
        self._capacity = self._tokens = 0.0
        self._updated_at = clock()

    def refill(self, capacity: int) -> None:
        """Set the burst size to `capacity` and fill the bucket."""
        self._capacity = self._tokens = float(capacity)

    def take(self, wanted: int) -> int:
        """Take up to `wanted` tokens and return how many were granted."""
        now = self._clock()
        self._tokens = min(
            self._capacity, self._tokens + (now - self._updated_at) / self._interval_s
        )
        self._updated_at = now
        granted = min(wanted, int(self._tokens))
        self._tokens -= granted
        return granted

    def give_back(self, unused: int) -> None:
        """Return tokens that were taken but not used."""
        self._tokens += unused


class Move(Enum):
    """Whether one of the missing citizens takes over from a live one, and why."""

    NONE = auto()
    RENEWAL = auto()
    OPTIONAL = auto()  # to reach a better node


class Launches:
    """Launches one island's missing citizens. `target` returns the latest target size."""

    def __init__(
        self,
        router: Router,
        target: Callable[[], TargetSize],
        nodes: Nodes,
        disks: Disks,
        joining: Joining,
    ) -> None:
        self.obstacle = ""
        """Why a missing citizen cannot be launched, if there is a reason."""
        self.full_disks: list[str] = []
        """The nodes that the last launch avoided because of their disks."""
        self.vacancies: list[int] = []
        """For each citizen to be replaced, newest first: how many others shared its node."""
        self._router = router
        self._target = target
        self._nodes = nodes
        self._disks = disks
        self._joining = joining
        self._limit = RateLimit(_INTERVAL_S, asyncio.get_running_loop().time)
        self._granted_for = TargetSize(-1, 0)  # the target at the last refill of `_limit`

    def note_vacancies(self, homes: Mapping[str, str], ids: Iterable[str]) -> None:
        """Record that these citizens need replacing. `homes` maps every citizen to its node."""
        load = Counter(homes.values())
        for id in ids:
            load[homes[id]] -= 1
            self.vacancies.insert(0, load[homes[id]])

    def inherit_vacancies(self, government: Government, alive: list[str]) -> None:
        """Record the citizens lost before this relay took over, perhaps with its predecessor.

        The node is unknown for any that the government has already dropped.
        """
        citizens = government.citizens
        is_founded = len(government.parliament) > 1
        self.vacancies = [0] * (self._target().citizens - len(citizens) if is_founded else 0)
        homes = {id: str(citizen.properties.get("node")) for id, citizen in citizens.items()}
        self.note_vacancies(homes, [id for id in citizens if id not in alive])

    async def launch(
        self, missing: int, leaving: Container[str | None] = (), move: Move = Move.NONE
    ) -> bool:
        """Launch as many of the missing citizens as are currently allowed.

        The citizens in `leaving` do not count toward their nodes' load. Returns False if the `move`
        must be reconsidered, because the node that may have been its reason is unusable.
        """
        joining, nodes = self._joining, self._nodes
        if missing <= 0:
            self.obstacle = ""
        if missing <= 0 or asyncio.get_running_loop().time() < joining.paused_until:
            return True
        if not nodes.eligible:  # this process has just started
            await nodes.refresh()
        allowed = self._allowed(min(missing, MAX_STARTING - joining.starting))
        seats = self._router.settings.seats(self._target().citizens)
        is_optional = move is Move.OPTIONAL
        silent: list[str] = []  # Ray would start a citizen there only after a minute
        if self._router.links.separates_relays:  # the other relay would report it as lost
            silent.append(nodes.here)
        for launched in range(allowed):
            staying = [m for m in self._router.members.values() if m.able and m.id not in leaving]
            place = missing - launched - 1
            may_share = self.vacancies[place] if place < len(self.vacancies) else None
            occupied = [member.node for member in staying]
            without = [*self._disks.too_small(), *(self._disks.alarmed if is_optional else ())]
            while node := nodes.for_citizen(occupied, seats, may_share, [*without, *silent]):
                if node != nodes.here and await is_node_silent(node):
                    silent.append(node)
                    if is_optional:
                        self._await_silent_node(allowed - launched)
                        return False
                    continue
                copying = sum(m.node == node and m.id in joining.pending for m in staying)
                if await self._disks.has_room(node, copying, is_optional):
                    break
                if move is not Move.NONE:
                    return False
                without.append(node)
            is_crowded = may_share is not None and 2 * (occupied.count(node or "") + 1) > seats
            if silent and (node is None or is_crowded):
                self._await_silent_node(allowed - launched)
                break
            if node is None and without and nodes.eligible:
                self._note_full_disks()
                break
            self.obstacle = ""
            self.full_disks = without
            if not await joining.launch(node):
                break
        return True

    def _allowed(self, missing: int) -> int:
        """Return how many of the missing citizens to launch now.

        After a new target, all are launched. If citizens keep getting lost, launches are
        rate-limited so that an unstable node does not cause endless government changes.
        """
        if self._granted_for != (target := self._target()):
            self._granted_for = target
            self._limit.refill(target.citizens + _BURST)
        return self._limit.take(missing)

    def _await_silent_node(self, postponed: int) -> None:
        """Postpone launches until a silent node responds or Ray gives up on it.

        That is better than gathering a majority on another node, since the silent one may return
        or may be behind a broken link.
        """
        self._limit.give_back(postponed)
        self.obstacle = "a replacement is waiting for a node that is not responding"

    def _note_full_disks(self) -> None:
        is_new = not self.obstacle
        self.obstacle = self._disks.describe()
        if is_new:
            text = sentence(f"The island cannot grow because {self.obstacle}")
            title = "A replica cannot join."
            self._router.events.record("join_failed", "warning", text, title=title, detail=text)


class Renewal:
    """Tracks the citizens that a renewal has yet to replace. `Membership` replaces them.

    `target` returns the latest target size. `on_abandoned` is called when a renewal is given up.
    """

    def __init__(
        self, router: Router, target: Callable[[], TargetSize], on_abandoned: Callable[[], None]
    ) -> None:
        self.ids: dict[str, None] = {}
        """The citizens to replace. Some may have left since the last request."""
        self._router = router
        self._target = target
        self._on_abandoned = on_abandoned
        self._failure: Rejection | None = None  # until the renewal is abandoned

    def request(self, items: Sequence[str | int]) -> None:
        """Replace these citizens one at a time, with the leader last.

        Each leaves after its replacement has joined. The caller repeats this call while it waits.
        If a replacement's release was too old, abandons the renewal and raises `UpgradeNeeded`.

        `items` holds their IDs. See `Coordinator.renew` for the number that may follow them.
        """
        if any(isinstance(item, int) and item < self._target().version for item in items):
            return
        if (failure := self._failure) is not None:
            self._abandon()
            raise UpgradeNeeded(f"the renewal was abandoned, because {failure.why}")
        ids = [*self.ids, *(item for item in items if isinstance(item, str))]
        government = self._router.government
        if government is not None:  # forget those that have left
            ids = [id for id in ids if id in government.citizens]
        if new := {*ids} - self.ids.keys():
            text = (
                f"A renewal is replacing {counted(len(new), 'replica')}, one at a time, with "
                "processes that run the currently installed paxos_ray."
            )
            self._router.events.record("renewal", "info", text)
        self.ids = dict.fromkeys(ids)
        self._router.changed.notify()

    def fail(self, rejection: Rejection) -> None:
        """Mark a renewal as failed. It stays pending, or its caller would take it for complete."""
        government = self._router.government
        is_underway = government is not None and not self.ids.keys().isdisjoint(government.citizens)
        if is_underway and self._failure is None:
            self._failure = rejection

    def abandon_if_unattended(self) -> None:
        """Abandon a failed renewal whose caller has stopped asking."""
        if self._failure is not None and self._failure.age_s > _CALLER_TIMEOUT_S:
            self._abandon()

    def _abandon(self) -> None:
        self.ids = {}
        self._on_abandoned()
        self._failure = None
        text = "The renewal was abandoned because a node's paxos_ray is too old for the island."
        self._router.events.record("renewal", "warning", text)
        self._router.changed.notify()


class VoterRestarts:
    """Restarts a stored island's dead voters from their files, where Ray could not.

    `target` returns the latest target size.
    """

    def __init__(self, router: Router, target: Callable[[], TargetSize], nodes: Nodes) -> None:
        self._router = router
        self._target = target
        self._nodes = nodes
        self._search_at = -math.inf  # when to search for files again, if too few citizens are left
        self._searched: set[tuple[str, str]] = set()  # dead voters, and the nodes searched for them
        self._search_backoff = Backoff(_FIRST_SEARCH_DELAY_S, _MAX_SEARCH_DELAY_S)

    async def restart_if_large(self, government: Government, file_bytes: int) -> None:
        """If the state is large, restart dead voters whose files survive, as after a reboot.

        Call this while there is a majority. `file_bytes` is the size of the largest file. Each node
        is searched once per dead voter. Replacements do not wait for the search.

        A file written without fsync may have lost its tail in a power failure, so it gets no vote.
        """
        router = self._router
        self._search_backoff.reset()
        if file_bytes < _LARGE_FILE_BYTES or not router.settings.storage_sync:
            return
        living = {member.id for member in router.members.values() if not member.dead}
        dead = {*government.parliament} - living
        places = {(id, node.id) for id in dead for node in self._nodes.all}
        if not places <= self._searched:
            self._searched |= places
            self._search_at = -math.inf
            await self.restart(government)

    def search_again(self, node: str) -> None:
        """Let `restart_if_large` search this node once more, because its disk has recovered."""
        self._searched = {(id, searched) for id, searched in self._searched if searched != node}

    async def restart(self, government: Government | None) -> None:
        """Restart a stored island's permanently dead voters on the nodes with their files.

        Ray may have tried to restart them elsewhere, because a restarted node has a new ID.
        `government` is None if no citizen knows it.
        """
        router, now = self._router, asyncio.get_running_loop().time()
        storage = router.settings.storage
        living = [member.id for member in router.members.values() if not member.dead]
        if storage is None or now < self._search_at:
            return
        if government is None:
            if living or not was_restarted():  # the island is being launched, or a citizen is alive
                return
        elif {*government.parliament} <= {*living}:
            return
        self._search_at = now + self._search_backoff.next_s()
        # Listing a silent node would hold up all replacements for a minute.
        silent = await silent_among({node.id for node in self._nodes.all} - {self._nodes.here})
        needs = self._nodes.needs
        _, files = await asyncio.to_thread(
            list_files, storage, needs, living=living, without=silent
        )
        if government is None:
            restart = plan_restart(router.island, files)
            files = list(restart.returning) if restart is not None and restart.enough else []
        for file in files:
            is_listed = government is None or government.lists(file.id, file.cookie)
            if is_listed and not file.problem and file.id not in living:
                await asyncio.to_thread(exit_if_deposed, router.island)
                id, text = file.id, f"Replica {file.id} is restarting from its file."
                router.events.record(
                    "restarted", "warning", text, citizen=id, node_id=file.node, subject=id
                )
                arguments = router.island, file, router.settings, self._target(), router.credentials
                router.on_restarted(await asyncio.to_thread(start_again, *arguments))
