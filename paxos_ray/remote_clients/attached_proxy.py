"""The part of a client's connection that is the same for a folder and a gateway."""

import asyncio
import pickle
import time
from abc import abstractmethod
from collections.abc import Callable
from math import inf
from typing import Any, Final, NamedTuple, override

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import set_outcome
from paxos_ray.client.home import IslandId
from paxos_ray.client.outages import Outage, has_given_up, outages
from paxos_ray.durable.calling.caller import ActorCaller
from paxos_ray.durable.calling.descriptions import about_query, note_about
from paxos_ray.durable.calling.port import ClientPort
from paxos_ray.durable.calling.run_waiting import wake_run_waits
from paxos_ray.embedding import owner_socket
from paxos_ray.embedding.command_calls import CALL, ClientWelcome, Request, Stage
from paxos_ray.embedding.ray_use import LinkWithRay, register_connection
from paxos_ray.lines.line import Line
from paxos_ray.machines.errors import UnknownObject
from paxos_ray.machines.level import OLDEST_SERVED
from paxos_ray.machines.user_code.user_modules import worker_scripts
from paxos_ray.remote_clients.island_proxy import IslandProxy
from paxos_ray.remote_clients.remote_client import RemoteClient
from paxos_ray.retry import Deadline, spawn
from paxos_ray.storage.owner import Owner
from paxos_ray.system import real_time
from paxos_ray.system.logs import log
from paxos_ray.wire import calls
from paxos_ray.wire.errors import IslandReplaced, NoQuorum, ProcessForked
from paxos_ray.wire.signing import Credentials

WARN_AFTER_S = 10.0
"""How long the island may be unreachable before a warning is logged.

A restart usually takes less time.
"""

POLL_INTERVAL_S = 0.004

CHECK_INTERVAL_S: Final = 0.5

UNRESPONSIVE_S: Final = 2.0
"""How long a worker can be silent before it counts as unreachable."""

_PROBE: Final = pickle.dumps(tuple(Request.of(calls.adopt())))  # a no-op in every release


class Target(NamedTuple):
    """The validated arguments of `attach`.

    `location` is the island's own directory, with symlinks resolved, or a gateway's URL.
    """

    name: str
    location: str
    credentials: Credentials


outage_timeouts_s: dict[Target, float] = {}
"""The latest `timeout_s` that `attach` was given for each target."""


class ClientLink(LinkWithRay):
    """A link whose pickled handles connect to `target` by themselves."""

    unpickle: Callable[..., Client]
    target: Target

    @override
    def pickled(self, is_for_step: bool = False) -> tuple[Any, ...]:
        return self.unpickle, tuple(self.target)


class AttachedProxy(IslandProxy):
    """Connects in the background and reconnects whenever the connection is lost.

    Pickled handles are loaded by calling `unpickle` with the fields of `target`.
    """

    _link_class = ClientLink
    _client_class = RemoteClient

    def __init__(self, target: Target, unpickle: Callable[..., Client]) -> None:
        super().__init__(target.name, target.credentials)
        self.is_orphan = False
        """Whether this process is a fork of the one that opened the connection."""
        self._target = target
        self._history: tuple[str, ...] = ()  # see `ClientWelcome`
        self._has_warned = False  # of the current outage
        link = self._link_class(self.name, self, self._hosts)
        link.unpickle = unpickle
        link.target = target
        self.client = self._client_class(link, target.location, self._stages.add)
        self.client.replica_reads.is_awaiting_worker = self._is_awaiting_worker
        # Every worker that accepts clients is at this level or above.
        self.client.level = OLDEST_SERVED
        self.clients = [self.client]
        self._loop.call_soon_threadsafe(spawn, self._stay_connected())

    @property
    def is_replaceable(self) -> bool:
        """Whether existing handles should open a new connection instead of using this one."""
        return self.is_orphan

    def check_new_worker(self) -> None:
        """If a new worker has just started, wait to learn whether it runs the same island."""

    def serves(self, own: IslandId) -> bool | None:
        """Return whether this is a gateway of `own`, an island whose actors run in this process."""
        return False

    def end_session(self) -> None:
        """End the client's session as the program exits, unless disconnecting does that."""

    def flush(self, deadline: Deadline) -> None:
        """Wait for pending calls as the program exits, and warn if any remain."""
        while self.client.writing and self.running and not deadline.expired:
            time.sleep(POLL_INTERVAL_S)
        if self.client.writing and self.running:
            log.warning(
                "this process is exiting with calls to island %r still pending. They may or may "
                "not take effect: wait for their results before you exit",
                self.name,
            )

    def orphan(self) -> None:
        """Leave the connection to the parent process. Call this in a forked child."""
        self.is_orphan = True
        self.running = False
        self._error = ProcessForked(
            f"this object uses the parent process's connection to island {self.name!r}. Get a new "
            "handle from paxos_ray.attach"
        )
        self._end_outages()
        if self._line is not None and (file := self._line.fileno()) is not None:
            owner_socket.leave_to_parent([file])
        self.client.orphan(self._error)

    # -- in the event loop --------------------------------------------------------------------

    @override
    def _note_stage(self, group: str, stage: Stage) -> None:
        super()._note_stage(group, stage)
        if stage is Stage.EXPECTED:
            self.client.open_groups.discard(group)
        elif stage is Stage.READY or group not in self.client.open_groups:
            self._describe(group)
            self.client.open_group(group)
            self._request_hosts(group)
        outage = outages.get((self.client.link, group))
        if outage is not None and outage.is_overdue:
            self.client.interrupt_group(group, _no_quorum(outage))

    @override
    def _request_hosts(self, group: str) -> None:
        # An earlier request would raise an alarm during a normal startup.
        if group in self._used_groups and group in self.client.open_groups:
            super()._request_hosts(group)

    @override
    def _is_overdue(self, since: float) -> bool:
        return real_time.monotonic() - since >= outage_timeouts_s.get(self._target, inf)

    @override
    def _forget_owner(self) -> None:
        super()._forget_owner()
        self.client.open_groups.clear()

    def _is_awaiting_worker(self) -> bool:
        """Return whether eventual reads should wait, because the island is expected back."""
        if self._line is None or not self._line.methods:
            return not has_given_up(self.client.link)
        return False

    def _describe(self, group: str) -> None:
        """Refresh a group's cached class description, which a restart may have changed."""

        def store(description: Any, error: Exception | None) -> None:
            if error is None:
                note_about(self.client, group, description)
            elif isinstance(error, UnknownObject):
                log.warning(
                    "the worker of island %r has not deployed the actors %r", self.name, group
                )

        ClientPort(self.client, lambda: None).read(about_query(group), store)

    @override
    async def _reconnect(self) -> Line:
        began = real_time.monotonic()
        try:
            while self._error is None:
                outcome = await self._try_to_connect()
                if isinstance(outcome, Line):
                    return outcome
                self._note_outage(outcome, began)
                await self._wait_to_retry()
            raise self._error
        finally:
            self._end_outages()

    def _note_silence(self, silent_s: float) -> None:
        """Treat a connected worker as unreachable for as long as it is silent."""
        if silent_s >= UNRESPONSIVE_S and self.running:
            description = unresponsive_message(self.name, self.owner.pid)
            self._note_outage(description, real_time.monotonic() - silent_s)
        else:
            outages.pop((self.client.link, None), None)

    def _note_outage(self, description: str, began: float) -> None:
        key = self.client.link, None
        if key not in outages:
            self._has_warned = False
        outage = outages[key] = Outage(description, self._is_overdue(began))
        if not self._has_warned and real_time.monotonic() - began >= WARN_AFTER_S:
            log.warning("%s", description)
            self._has_warned = True
        if outage.is_overdue:
            self.client.interrupt(_no_quorum(outage))
            wake_run_waits(self.client)  # the next round interrupts their reads
        self._expire_queued(outage.is_overdue)

    @abstractmethod
    async def _try_to_connect(self) -> Line | str:
        """Return a connection, or a message explaining why connecting failed."""

    @abstractmethod
    async def _wait_to_retry(self) -> None:
        """Pause after a failed connection attempt."""

    def _accept(self, owner: Owner, welcome: ClientWelcome, place: str) -> None:
        """Adopt a new connection's island. `place` says where it is, for `IslandReplaced`."""
        # An older copy of the folder reuses log positions, so this client's session could now
        # belong to another client.
        is_rewound = bool(self._history) and self._history[-1] not in welcome.history
        if is_rewound or self.credentials.root not in ("", welcome.root):
            raise IslandReplaced(
                f"island {self.name!r} {place} was restored or replaced. Call "
                "attach again to get a new handle"
            )
        self.credentials = self.credentials.under(welcome.root)
        self.citizen_id = welcome.citizen_id
        self.owner = owner
        self._history = welcome.history
        if welcome.follows_stop:
            for group in self.client.callers.copy():
                ActorCaller.of(self.client, group).excuse_lost_hosts()
        worker_scripts.add(owner.command.removesuffix(".py"))
        register_connection(self.name, self)
        self.client.fetch_limits()


def _no_quorum(outage: Outage) -> NoQuorum:
    return NoQuorum(f"{outage.description}. The call may still take effect")


async def follow_silence(line: Line, report: Callable[[float], None], probes_idle: bool) -> None:
    """Periodically report for how many seconds the worker has been silent, until `line` closes.

    A frozen worker's socket stays open, but the line is never closed for that. Doing so would end
    the sessions of a folder's client, and a worker that is merely busy would have to accept every
    connection and call again.

    Other calls may be slow, so only silence after a probe counts. Checks are counted instead of
    timed, so that a pause of this process counts only once.
    """
    probe: asyncio.Future[None] | None = None
    silent_s = 0.0
    while not (await asyncio.wait([line.closed], timeout=CHECK_INTERVAL_S))[0]:
        is_silent = line.silent_s >= CHECK_INTERVAL_S / 2
        if probe is not None and not probe.done():
            silent_s = silent_s + CHECK_INTERVAL_S if is_silent else 0.0
        else:
            silent_s = 0.0
            if is_silent or probes_idle:
                probe = _send_probe(line)
        report(silent_s)


def _send_probe(line: Line) -> asyncio.Future[None]:
    answered: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    line.call(CALL, _PROBE, lambda *_: set_outcome(answered, None, None))
    return answered


def unresponsive_message(name: str, pid: int) -> str:
    """Explain that the worker of the island with this name is silent."""
    return (
        f"the worker of island {name!r} is not responding: check whether process {pid} is "
        "suspended or overloaded"
    )
