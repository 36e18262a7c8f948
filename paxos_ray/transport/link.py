"""Connects a client to an island on Ray. See `paxos_ray.client.interfaces.Link`.

A link is bound to one incarnation of the island, even if another island later takes its name.
"""

import random
import threading
import time
from collections.abc import Callable
from typing import Any

import ray
from ray.exceptions import RayError

from paxos_ray.client.home import IslandId
from paxos_ray.client.interfaces import ProcessEnded
from paxos_ray.client.steps import (
    TaskOrigin,
    current_step,
    origin_of_task,
    task_of_step,
    task_origin,
    writes_of_task,
)
from paxos_ray.client.waiting_writes import WaitingWrites
from paxos_ray.core.position import Position
from paxos_ray.transport import object_refs
from paxos_ray.transport.citizens import CitizenPeer, CitizenPeers, RelayedCitizen
from paxos_ray.transport.detours import Helpers
from paxos_ray.transport.failover import Failover, Query, answer_of_deputy
from paxos_ray.transport.hosts import RayHosts
from paxos_ray.transport.large_values import RayValueStores
from paxos_ray.transport.line_rpc import ASK_CITIZEN
from paxos_ray.transport.lookup import (
    FOREIGN_ROOT,
    holds_name,
    identified,
    replaced,
    root_at,
    successor,
)
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.ray_calls import RayConnection, call_ray, named, names
from paxos_ray.transport.ray_internals import NO_ACTOR, is_serializing_value
from paxos_ray.transport.relay_lines import RelayLines
from paxos_ray.transport.worker_process import current_task, is_idle, process_tree
from paxos_ray.wire import calls
from paxos_ray.wire.calls import Call
from paxos_ray.wire.errors import (
    IslandReplaced,
    IslandShutDown,
    NotAdmitted,
    RayNotInitialised,
    TimedOut,
    shut_down_error,
)
from paxos_ray.wire.messages import ReplicaRoster, roster_of
from paxos_ray.wire.reports import Progress
from paxos_ray.wire.requests import AskDeputy, Request
from paxos_ray.wire.settings import CITIZEN, COORDINATOR
from paxos_ray.wire.signing import Credentials

_RETRY_DELAY_S = 0.02
_WITNESSES = 3

_ROSTER_TIMEOUT_S = 1.0
"""How long to wait for the coordinator's list of citizens before asking Ray, in seconds."""


class RayLink(RayConnection):
    """The `Link` to an island on Ray."""

    references = object_refs
    has_real_time = True
    is_idle = staticmethod(is_idle)

    def __init__(
        self,
        island: str,
        coordinator: Peer,
        known: bool = True,
        reopen: Callable[[str, Credentials], Any] | None = None,
        citizens: CitizenPeers | None = None,
    ) -> None:
        """Create a link.

        Args:
            island: The island's name.
            coordinator: The island's coordinator.
            known: If False, the coordinator may be `NO_ACTOR`, or belong to an island that does not
                match its credentials. `identify` resolves this before the first call.
            reopen: Given the island's name and credentials, returns a client in another process.
            citizens: Another link's citizen peers, whose lines this link will share.
        """
        super().__init__()
        self.island = island
        self.known = threading.Event()
        if known:
            self.known.set()
        self._reopen = reopen
        self._citizen_peers = CitizenPeers() if citizens is None else citizens
        process_tree()  # as early as possible, so that more of the subprocesses are marked
        self._relay_lines = RelayLines(lambda: self.failover, lambda: self.end() is None)
        self.value_stores = RayValueStores(self.query, self.citizen)
        helpers = Helpers(lambda: self.coordinator, self.relays, self._witnesses)
        self.hosts = RayHosts(island, helpers, self.query, reopen)
        self._use(coordinator)

    def _use(self, coordinator: Peer) -> None:
        self.coordinator = coordinator
        self.failover = Failover(self.island, coordinator)
        self.round_trip_s = 0.0

    @property
    def relay(self) -> Any:
        """The coordinator, or its deputy while the coordinator is unavailable."""
        return self.failover.relay

    def relays(self) -> list[Peer]:
        """Return the known relays that can forward a call, starting with the current one."""
        relays = self.relay, self.coordinator, *self.failover.deputies.values()
        return [relay for relay in dict.fromkeys(relays) if relay is not None]

    def query(self, query: Call[Any] | Request[Any]) -> Query:
        """See `Link.query`."""
        return Query(self.failover, query)

    async def ask_deputy(self, call: Call[Any], limit_s: float) -> Any:
        """See `Link.ask_deputy`."""
        query = AskDeputy(method=call.method, arguments=call.arguments)
        return await answer_of_deputy(self.failover, query, limit_s)

    def fail_over(self, silent_s: float, lost: bool) -> bool:
        """See `Link.fail_over`. Also checks the line if calls are pending."""
        self._relay_lines.check(silent_s)
        self.round_trip_s = self._relay_lines.node_probe.round_trip_s(self.relay.line)
        return self.failover.choose_relay(silent_s, lost)

    async def keep_line(self, lost: Callable[[], None]) -> None:
        """See `Link.keep_line`. Without a line, calls go through Ray."""
        try:
            await self._relay_lines.keep(lost)
        finally:
            self._citizen_peers.close()
            self.hosts.close()

    def report_session(self, session: Position | None) -> None:
        """See `Link.report_session`."""
        self._relay_lines.report_session(session)

    def defer_until_line(self, callback: Callable[[], None]) -> bool:
        """See `Link.defer_until_line`."""
        return self._relay_lines.defer_until_line(callback)

    def pinned(self) -> RayLink:
        """Return a link that is tied to the current coordinator and shares the citizen lines."""
        return RayLink(self.island, self.coordinator, citizens=self._citizen_peers)

    def pickled(self, is_for_step: bool = False) -> tuple[Any, ...]:
        """Pickle a client so that another process reopens the island with its credentials."""
        assert self._reopen is not None
        if is_for_step:
            arguments = self._reopen, self.island, self.credentials
            origin = current_step.get()._task_origin(IslandId(self.island))  # noqa: SLF001 - not for users
            # Any other pickle may be reused for other steps or compared with an earlier one.
            if origin is not None and is_serializing_value():
                return _reopen_for_step, (*arguments, tuple(origin))
            return _reopen_for_step, arguments
        return self._reopen, (self.island, self.credentials)

    # -- identity of the island ---------------------------------------------------------------

    @property
    def credentials(self) -> Credentials:
        """The credentials, including the island's root, which is fetched if it is not known yet."""
        credentials = self.coordinator.credentials
        if credentials.root:
            return credentials
        try:
            known = self.known.wait(_ROSTER_TIMEOUT_S)
            root = root_at(self.coordinator.actor, credentials) if known else None
        except NotAdmitted:
            return credentials  # they would be rejected in any process
        except ProcessEnded:
            raise self._shut_down_error() from None
        if root is None:
            raise TimedOut(
                f"island {self.island!r} is not responding, so handles cannot be pickled yet"
            )
        return credentials.under(root)

    def identify(self) -> Exception | None:
        """See `Link.identify`. `known` stays unset if no island actor responds in time."""
        error: Exception | None = None
        try:
            coordinator = self.coordinator
            if coordinator.actor is NO_ACTOR:
                found = named(COORDINATOR, self.island)
                coordinator = Peer(found, coordinator.credentials)
                self._use(coordinator)
            self._use(identified(self.island, coordinator.actor, coordinator.credentials))
        except TimedOut:
            return None
        except (IslandReplaced, NotAdmitted, RayNotInitialised) as reason:
            error = reason
        except ValueError, RayError, OSError, RuntimeError:
            # The coordinator has exited, or Ray cannot tell.
            time.sleep(_RETRY_DELAY_S)
            return self.follow()
        self.known.set()
        return error

    def follow(self) -> Exception | None:
        """See `Link.follow`. Keeps the current coordinator while its successor is unknown."""
        found = successor(self.island, self.coordinator.actor)
        if found is None:
            return self._shut_down_error()
        if found is self.coordinator.actor:
            return None
        try:
            root = root_at(found, self.coordinator.credentials)
        except ProcessEnded:
            return None
        except NotAdmitted:
            root = FOREIGN_ROOT
        return None if root is None else self.switch_to(found, root)

    def switch_to(self, coordinator: Any, root: str) -> Exception | None:
        """Switch to the coordinator that now has the island's name, if the island is the same.

        `root` identifies the island that it serves, and is unchanged by a recovery. The return
        value is the same as for `identify`.
        """
        own_root = self.coordinator.credentials.root
        if not own_root and not self.known.is_set():
            return None  # `identify` finds out which island has the name
        if not root or root != own_root:
            return replaced(self.island)
        self._use(Peer(coordinator, self.coordinator.credentials))
        return None

    def _shut_down_error(self) -> IslandShutDown:
        elsewhere = " or is on another cluster" if self.coordinator.actor is NO_ACTOR else ""
        return shut_down_error(self.island, elsewhere)

    # -- citizens -----------------------------------------------------------------------------

    def roster(self) -> ReplicaRoster | None:
        """See `Link.roster`. Asks the coordinator first, then Ray."""
        try:
            progress: Progress = self.query(calls.progress()).wait(_ROSTER_TIMEOUT_S)
            if progress.government is not None:
                roster = roster_of(progress.government)
                living = tuple(id for id in roster.citizens if id in progress.living)
                return roster._replace(citizens=living)
        except ProcessEnded:
            raise
        except Exception:  # noqa: BLE001 - the coordinator is unavailable, or Ray was shut down
            if not ray.is_initialized():
                return None
        try:
            return ReplicaRoster(0, self._named_citizens())
        except Exception:  # noqa: BLE001 - Ray's control service is unavailable too
            return None

    def citizens(self) -> tuple[str, ...]:
        """Return the IDs of the citizens named in Ray, or an empty tuple if the lookup fails."""
        try:
            return self._named_citizens()
        except Exception:  # noqa: BLE001 - raised by Ray while the head node is down
            return ()

    def _named_citizens(self) -> tuple[str, ...]:
        found = names(self.island)
        if not holds_name(self.island, self.coordinator):
            return ()  # another island has taken the name
        return tuple(name.removeprefix(CITIZEN) for name in found if name.startswith(CITIZEN))

    def relayed_citizen(self, id: str) -> RelayedCitizen | None:
        """See `Link.relayed_citizen`."""
        for relay in self.relays():
            if relay.line is not None and ASK_CITIZEN in relay.line.methods:
                return RelayedCitizen(relay, id)
        return None

    def citizen(self, id: str) -> CitizenPeer | None:
        """Return a citizen by ID, or None if it does not exist or Ray cannot find it right now."""
        try:
            actor = named(CITIZEN + id, self.island)
            citizen = self._citizen_peers.get(id, actor, self.coordinator.credentials)
            # Ray Client waits for a task the first time a handle's method is accessed. On the event
            # loop, that would block all calls and heartbeats.
            call_ray(hasattr, citizen.actor, "introduce")
        except RayError, OSError, RuntimeError, ValueError:
            return None
        return citizen

    def _witnesses(self) -> list[CitizenPeer]:
        """Return a few citizens that may reach a host. See `Helpers.citizens`."""
        ids = self.citizens()
        return list(filter(None, map(self.citizen, random.sample(ids, min(len(ids), _WITNESSES)))))


def _reopen_for_step(
    reopen: Callable[[str, Credentials], Any],
    island: str,
    credentials: Credentials,
    origin: tuple[Any, ...] | None = None,
) -> Any:
    """Restore the client of a handle passed on by a step. Pickles refer to this by name."""
    task = current_task()
    if task is not None:
        if origin is not None or origin_of_task() is None:  # keep an origin set by another handle
            task_origin.set(None if origin is None else TaskOrigin._make(origin))
        task_of_step.set(lambda: current_task() == task)
        writes_of_task.set(WaitingWrites())
    return reopen(island, credentials)
