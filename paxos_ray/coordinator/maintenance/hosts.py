"""Starts and stops durable actor hosts, and reports the ones that die.

Each group's store lists the hosts that should exist (`machines.actors.turns.hosts`), and their IDs
are the names of their Ray actors. The supervisor therefore keeps no state of its own, and two
concurrent coordinators do no harm. Giving up on a host that only appeared dead is also safe. The
deputy runs a supervisor of its own while the coordinator is lost.
"""

import asyncio
import contextlib
import time
from collections import defaultdict
from collections.abc import Collection, Mapping
from functools import partial
from typing import Any, cast

from ray.exceptions import ActorUnavailableError, GetTimeoutError, RayError, RpcError

from paxos_ray.coordinator.maintenance.host_environments import (
    FIELDS,
    CannotStart,
    HostEnvironments,
)
from paxos_ray.coordinator.maintenance.host_losses import SILENT, HostEvents, HostExits, HostProbes
from paxos_ray.coordinator.maintenance.host_placement import (
    HostMoves,
    has_own_strategy,
    host_in_the_way,
    host_needs,
    scheduled,
    suitable_nodes,
)
from paxos_ray.coordinator.maintenance.step_shortages import ShortageWatch
from paxos_ray.coordinator.membership import placement
from paxos_ray.coordinator.membership.membership import Membership
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.coordinator.relaying.witnesses import Verdict
from paxos_ray.durable.activity import STALL_S
from paxos_ray.durable.calling.port import call_store_async
from paxos_ray.durable.data.deployment_fields import source_of
from paxos_ray.durable.runtime.step_processes import ProcessSweeper
from paxos_ray.durable.status import ActorsStatus, status_of
from paxos_ray.hosting.host_actor import HostIntroduction
from paxos_ray.hosting.step_actor import RayStepProcesses
from paxos_ray.machines.actors.calls import ALL_SUMMARIES, Store, StoreCall, change_of, query_of
from paxos_ray.machines.actors.schema.answers import Summary, hosts_in
from paxos_ray.machines.level import OLDEST_SERVED
from paxos_ray.machines.replies import OK, decode_replies
from paxos_ray.machines.user_code.by_value import unpack
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.retry import Backoff, Deadline, spawn, within
from paxos_ray.system.logs import log
from paxos_ray.transport import registry
from paxos_ray.transport.citizens import HostPeer
from paxos_ray.transport.hosts import relayed_hosts
from paxos_ray.transport.probes import choose_responsive, raylet_address
from paxos_ray.transport.ray_calls import find_named
from paxos_ray.transport.ray_internals import actor_record
from paxos_ray.wire import messages
from paxos_ray.wire.codec import seal, unseal
from paxos_ray.wire.errors import UpgradeNeeded
from paxos_ray.wire.reports import RayAddress
from paxos_ray.wire.requests import CountPlaces
from paxos_ray.wire.settings import HOST, namespace

POLL_INTERVAL_S = 1.0
UNSETTLED_POLL_INTERVAL_S = 0.1
"""How often the stores are polled: normally, and while hosts are changing.

An island without durable actors is not polled.
"""

INTRODUCTION_TIMEOUT_S = 1.0
"""How often to probe a host that has not yet introduced itself, or the node that it starts on."""

NO_ROOM_S = 15.0
"""How long a new host waits for Ray before an outdated one is stopped, if that makes room."""

FIRST_START_S = 120.0
"""How long a new, resumed or released group can wait for its hosts without raising an alarm."""

SWEEP_INTERVAL_S = 1.0
"""The interval between sweeps for detached step processes that should have exited."""

_UNKNOWN_TO_RAY = "Ray no longer knows about its process"
_DIES_IN_IMPORT = (
    "its process keeps ending while it starts. A module of the application may crash it, or need "
    "too much memory: see Ray's logs"
)
_BEFORE_RECOVERY = "it was started before the recovery"


class HostSupervisor:
    """Keeps the hosts of all durable actor groups running.

    `addresses` are those of the hosts that another relay knew, by ID. These hosts can be removed
    without the help of Ray's control service. The `suspects` among them have just ignored a probe,
    and are removed if they ignore another.
    """

    def __init__(
        self,
        router: Router,
        membership: Membership,
        suspects: Mapping[str, RayAddress] = {},
        addresses: Mapping[str, RayAddress] = {},
    ) -> None:
        self._suspects = dict(suspects)
        self._probes = HostProbes(router)
        self.addresses = dict(addresses)
        """The gRPC address of each host that has introduced itself, by ID."""
        self._router = router
        self._membership = membership
        self._nodes = membership.nodes
        self._events = HostEvents(router, self._nodes)
        self.environments = HostEnvironments(router)
        self._versions: dict[str, int] = {}  # each group's version when its deployment was read
        self._needs: dict[str, placement.Needs] = {}  # for groups that the island places itself
        self._moves = HostMoves(membership, self._ask)
        self._exits = HostExits(router, self._ask)
        self._changed = asyncio.Event()
        self._tasks: dict[str, asyncio.Task[None]] = {}  # keyed by host ID
        self._homes: dict[str, tuple[str, str]] = {}  # each host's group and node
        self._joined: set[str] = set()
        self._groups: dict[str, ActorsStatus] = {}
        self._first_starts: dict[str, float] = {}  # when each pending first start began, by group
        self._inherited: set[str] = set()  # hosts from an earlier launch of the island
        self._answered_at: dict[str, float] = {}  # when each joined host last responded
        self._dismissing: asyncio.Task[None] | None = None
        processes = RayStepProcesses(router.island, router.credentials)
        self._sweeper = ProcessSweeper(processes, self._ask)
        self.shortages = ShortageWatch(processes, self._ask, self._nodes)
        self._sweeping: asyncio.Task[None] | None = None
        self.activity: dict[str, Fields] = {}
        """The `HostActivity` from each host's latest response, as plain fields."""
        self._backoffs: dict[tuple[str, int], Backoff] = defaultdict(lambda: Backoff(0.25, 30.0))

    def wake(self) -> None:
        """Poll the stores now, because a program may have deployed or scaled durable actors."""
        self._changed.set()

    async def count_places(self, request: CountPlaces) -> int:
        """Return how many hosts with the request's needs fit on the cluster's current nodes."""
        await self._nodes.refresh()
        needs = host_needs(request.plain().fields, self._router.settings)
        return needs.places(self._nodes.all, request.only_free)

    def silent_hosts(self) -> dict[str, float]:
        """Return the hosts that are alive but long unresponsive, with the seconds for each.

        Time without a majority does not count, because this relay may have been cut off.
        """
        now, majority_s = time.monotonic(), self._router.majority_s
        silences = {id: min(now - at, majority_s) for id, at in self._answered_at.items()}
        for id in silences.keys() - self.activity.keys():  # the first call may need Ray's head
            silences[id] = min(silences[id], self._nodes.head_up_s)
        return {id: silent_s for id, silent_s in silences.items() if silent_s >= STALL_S}

    def node_addresses(self) -> dict[str, str]:
        """Return the IP address of each node whose hosts have responded, by node ID."""
        known = self.addresses.keys() & self._homes.keys()
        return {self._homes[id][1]: self.addresses[id][0] for id in known & self._joined}

    def starting_groups(self) -> tuple[str, ...]:
        """Return the groups whose first hosts are still starting but not yet overdue."""
        now = time.monotonic()
        # The status can see that an inherited host was removed before the next poll does.
        starts = dict.fromkeys(self._resumed_groups(), now) | self._first_starts
        return tuple(name for name, at in starts.items() if now - at < FIRST_START_S)

    def _resumed_groups(self) -> list[str]:
        """Return the groups that had a host from an earlier launch at the last poll."""
        return [
            name
            for name, group in self._groups.items()
            if any(host.id in self._inherited for host in group.hosts)
        ]

    def close(self) -> None:
        """Stop watching the hosts, once `run` has been cancelled. They keep running."""
        self._exits.close()
        for task in (*self._tasks.values(), self._dismissing, self._sweeping):
            if task is not None:
                task.cancel()

    async def run(self, is_new_launch: bool) -> None:
        """Run forever. `is_new_launch` means that the listed hosts stopped with the island."""
        while True:
            self._changed.clear()
            try:
                groups = await self._read_groups()
            except Exception as error:  # noqa: BLE001 - the island currently has no leader
                log.debug("island %s: cannot list its actors: %s", self._router.island, error)
                await asyncio.sleep(POLL_INTERVAL_S)
                continue
            self._note_groups(groups)
            self._follow(groups)
            self._exits.follow_departed(groups)
            if is_new_launch:
                self._inherited, is_new_launch = set(self._joined), False
            if self._dismissing is None or self._dismissing.done():
                self._dismissing = spawn(self._moves.dismiss_misplaced(groups, self._needs))
            is_due = self._sweeper.is_due(groups, time.time_ns() // 1_000_000)
            if is_due and (self._sweeping is None or self._sweeping.done()):
                self._sweeping = spawn(self._sweep(groups))
            self._follow_versions(groups)
            self._events.on_summaries(groups)
            is_settled = all(group["settled"] or group.get("held") for group in groups.values())
            interval_s = POLL_INTERVAL_S if is_settled else UNSETTLED_POLL_INTERVAL_S
            with contextlib.suppress(TimeoutError):
                await within(self._changed.wait(), interval_s if groups else None)

    async def _read_groups(self) -> dict[str, Summary]:
        answer = unseal(await self._router.ask(messages.READ, seal([ALL_SUMMARIES])))
        if answer.level < OLDEST_SERVED:  # hosts assume that level's features
            raise UpgradeNeeded("its feature level has not been raised yet")
        (reply,) = decode_replies(answer.replies)
        groups: dict[str, Summary] = reply.value if reply.status is OK else {}
        return groups

    def _note_groups(self, groups: dict[str, Summary]) -> None:
        """Record the status of groups that should have hosts, and track their first starts."""
        known, starts, resumed = self._groups, self._first_starts, self._resumed_groups()
        self._groups = {name: status_of(name, g) for name, g in groups.items() if not g.get("held")}
        served = {
            name for name, group in self._groups.items() if name in known or group.running_hosts
        }
        self._first_starts = {
            name: starts.get(name, time.monotonic())
            for name, group in self._groups.items()
            if not group.settled and (name in starts or name in resumed or name not in served)
        }

    async def _sweep(self, groups: dict[str, Summary]) -> None:
        with contextlib.suppress(Exception):  # the next poll tries again
            now_ms = time.time_ns() // 1_000_000
            await self.shortages.check(await self._sweeper.sweep(groups, now_ms), now_ms)
        await asyncio.sleep(SWEEP_INTERVAL_S)
        self.wake()  # nothing else polls once the last group is retired

    def _follow(self, groups: dict[str, Summary]) -> None:
        """Keep one task running per host of these groups, and stop all other hosts."""
        had_joined = self._joined
        wanted, self._joined = {}, set()
        for name, group in groups.items():
            for host in hosts_in(group):
                wanted[host.id] = name, host
                if host.node:
                    self._homes[host.id] = name, host.node
                    self._joined.add(host.id)
        self._answered_at = {id: self._answered_at.get(id, time.monotonic()) for id in self._joined}
        self.activity = {id: each for id, each in self.activity.items() if id in self._joined}
        for id in [id for id in self._tasks if id not in wanted]:
            task = self._tasks.pop(id)
            leaves_by_plan = id in had_joined and not task.done()
            task.cancel()
            self._homes.pop(id, None)
            self.addresses.pop(id, None)
            self._exits.stop(id, flush=leaves_by_plan)
        for id, (name, host) in wanted.items():
            if id not in self._tasks or self._tasks[id].done():
                self._tasks[id] = spawn(self._keep(name, id, host.version, bool(host.node)))

    def _follow_versions(self, groups: dict[str, Summary]) -> None:
        """Read each new deployment for its host requirements and whether its starter is lost."""
        for name in [name for name in self._versions if name not in groups]:
            del self._versions[name]
            self._needs.pop(name, None)
            self._moves.forget(name)
            self.environments.forget(name)
        for name, group in groups.items():
            if self._versions.get(name) != group["version"]:
                self._versions[name] = group["version"]
                self._needs.pop(name, None)
                spawn(self._load_host_needs(name))

    async def _load_host_needs(self, name: str) -> None:
        try:
            deployment = await self._read_deployment(name)
            options = unpack(deployment["ray_options"])
            if not has_own_strategy(options):
                self._needs[name] = host_needs(options, self._router.settings)
            await self.environments.find_starter(name, deployment)
        except Exception:  # noqa: BLE001 - the next poll tries again
            self._versions[name] = 0

    async def _keep(self, name: str, id: str, version: int, has_joined: bool) -> None:
        """Start a host if it is new, and report when it dies."""
        backoff, error = self._backoffs[name, version], None
        try:
            if (address := self._suspects.pop(id, None)) is not None:
                if not await self._probes.answers_second_probe(address):
                    self._events.on_lost(name, id, SILENT, was_watched=True)
                    await self._remove(name, id, None)
                    return
            actor = relayed_hosts(self._router.island, self._router.credentials).actor_of(id)
            if actor is None:
                actor = await asyncio.to_thread(find_named, HOST + id, self._router.island)
            if actor is None and not has_joined:
                await asyncio.sleep(
                    backoff.delay_s(backoff.failures - 1) if backoff.failures else 0
                )
                try:
                    actor = await self._create(name, id)
                except CannotStart as refused:
                    backoff.next_s()
                    error = str(refused)
            if actor is not None:
                self._inherited.discard(id)
                error = await self._watch(name, id, actor, backoff, has_joined)
            elif has_joined and id not in self._inherited:
                self._events.on_lost(name, id, _UNKNOWN_TO_RAY)
            await self._remove(name, id, error)
        except Exception as failure:  # noqa: BLE001 - the next poll tries again
            log.warning("island %s: host %s of %r: %s", self._router.island, id, name, failure)
            await asyncio.sleep(POLL_INTERVAL_S)

    async def _remove(self, name: str, id: str, error: str | None) -> None:
        await self._ask(change_of(name, Store.remove, id, error))
        self._changed.set()

    async def _watch(
        self, name: str, id: str, actor: Any, backoff: Backoff, has_joined: bool
    ) -> str | None:
        """Wait for a host to die.

        If it failed to start and another would fail too, returns the reason.
        """
        peer = HostPeer(actor, self._router.credentials)
        introducing = asyncio.ensure_future(self._introduce(id, peer))
        try:
            make_room = Deadline(NO_ROOM_S)
            while not (await asyncio.wait([introducing], timeout=INTRODUCTION_TIMEOUT_S))[0]:
                has_joined = id in self._joined
                if has_joined:
                    address = self.addresses.get(id) or (await actor_record(actor)).address
                    if await self._is_lost(name, id, address):
                        self._events.on_lost(name, id, SILENT)
                        return None
                elif await self._is_stranded(name, (await actor_record(actor)).node):
                    return None
                elif make_room.expired:
                    await self._make_room(name, id, actor)
                    make_room = Deadline(NO_ROOM_S)
            introduction = introducing.result()
            if introduction.error is not None:
                backoff.next_s()
                return introduction.error
            backoff.reset()
            self._changed.set()
            # After a recovery, a host may remember commits that the island has lost.
            how = "" if introduction.republic == self._router.republic else _BEFORE_RECOVERY
            if (address := introduction.ray_address) is not None:
                self.addresses[id] = address
                self._router.changed.notify()  # brief the deputy
            while not how:
                how = await self._probes.check(peer, address, partial(self._note_answer, id))
                if how == SILENT and await self._must_stay(name, id, address):
                    how = ""
            self._events.on_lost(name, id, how, was_watched=how != _BEFORE_RECOVERY)
        except RpcError, GetTimeoutError:  # Ray's control service is down, not the host
            raise
        except RayError as error:
            if has_joined:
                self._events.on_lost(name, id, "Ray cannot reach its process")
            backoff.next_s()
            why = self.environments.explain(name, error)
            if (
                why is None
                and not has_joined
                and backoff.failures >= self._max_startup_deaths(name)
            ):
                query = query_of(name, Store.deployment, ["source", "fingerprint"])
                return _DIES_IN_IMPORT if source_of(await self._ask(query)) else None
            return why
        finally:
            introducing.cancel()
            peer.close()
        return None

    async def _introduce(self, id: str, peer: HostPeer) -> HostIntroduction:
        """Ask for a host's introduction. A broken connection does not show that a host is lost."""
        while True:
            try:
                return cast(HostIntroduction, await peer.introduce.remote())
            except ActorUnavailableError:
                if id not in self._joined:  # it has no actors yet, and is not being probed
                    raise
            await asyncio.sleep(INTRODUCTION_TIMEOUT_S)

    async def _is_lost(self, name: str, id: str, address: RayAddress | None) -> bool:
        return not (await self._probes.lives(address) or await self._must_stay(name, id, address))

    async def _must_stay(self, name: str, id: str, address: RayAddress | None) -> bool:
        """Return whether a silent host is only cut off from this relay, and fits no other node.

        Its successors would run on the same node, and be removed one after another.
        """
        _, node = self._homes.get(id, (name, ""))
        if address is None or self._has_other_node(name, node):
            return False
        is_reachable = await self._router.links.ask_voters(address) is Verdict.REACHABLE
        if is_reachable:  # the link explains its silence, and it may be serving other callers
            self._answered_at[id] = time.monotonic()
        return is_reachable

    async def _is_stranded(self, name: str, node: str) -> bool:
        """Return whether Ray is starting a host on a lost node, although another has capacity."""
        if not self._has_other_node(name, node):
            return False
        return not await self._probes.lives(await raylet_address(node))

    def _has_other_node(self, name: str, node: str) -> bool:
        needs = self._needs.get(name)
        return needs is not None and any(n.id != node for n in needs.with_room(self._nodes.all))

    def _max_startup_deaths(self, name: str) -> int:
        """Return how many startup deaths show that a group's hosts cannot start.

        Losing a node can kill all of a group's starting hosts at once, but is unlikely to do so
        three times.
        """
        return 2 * sum(not host.outdated for host in self._groups[name].hosts) + 1

    def _note_answer(self, id: str, activity: Fields) -> None:
        self._answered_at[id] = time.monotonic()
        self.activity[id] = activity

    async def _make_room(self, name: str, id: str, actor: Any) -> None:
        """Remove an outdated host if the new host `id` is waiting for its resources."""
        outdated = [host.id for host in self._groups[name].hosts if host.outdated]
        island = self._router.island
        found = {old: await asyncio.to_thread(find_named, HOST + old, island) for old in outdated}
        running = {old: handle for old, handle in found.items() if handle is not None}
        if not running or (old := await host_in_the_way(actor, running)) is None:
            return
        if old == outdated[0]:  # this works at every feature level
            await self._ask(change_of(name, Store.make_room, id))
        else:
            await self._ask(change_of(name, Store.evict, id, old))

    async def _create(self, name: str, id: str) -> Any:
        router, settings = self._router, self._router.settings
        deployment = await self._read_deployment(name)
        options = unpack(deployment["ray_options"])
        needs, node = host_needs(options, settings), None
        if needs.reserved or not self._nodes.all:  # pick up resources freed by a dead host
            await self._nodes.refresh()
        if not has_own_strategy(options):
            node = await choose_responsive(partial(self._choose_node, name, id, needs))
            self._homes[id] = name, node or ""
        options = {
            **scheduled(options, needs, node, self._nodes),
            "name": HOST + id,
            "namespace": namespace(router.island),
            "lifetime": "detached",
            "get_if_exists": True,
            "max_concurrency": 10_000,
            "enable_task_events": False,
        }
        arguments = router.island, router.republic, settings, router.credentials, name, id
        starter = await self.environments.find_starter(name, deployment)
        return await self.environments.create_host(name, starter, options, arguments)

    def _choose_node(
        self, name: str, id: str, needs: placement.Needs, without: Collection[str]
    ) -> str | None:
        """Choose a host's node, and note it so that hosts starting concurrently are spread out."""
        ignored = {id, *(host.id for host in self._groups[name].hosts if host.outdated)}
        homes = (home for host, home in self._homes.items() if host not in ignored)
        occupied = [node for group, node in homes if group == name]
        node = self._nodes.choose(needs, suitable_nodes(self._membership), occupied, without)
        self._homes[id] = name, node or ""
        return node

    async def _read_deployment(self, name: str) -> dict[str, Any]:
        return await self._ask(query_of(name, Store.deployment, FIELDS))

    async def _ask[T](self, call: StoreCall[T]) -> T:
        client = registry.connect(self._router.island, self._router.credentials)
        return await call_store_async(client, call)
