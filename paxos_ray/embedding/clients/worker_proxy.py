"""A client's connection to an embedded island's worker."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from math import inf
from pathlib import Path
from typing import Any, NamedTuple

from typing_extensions import override

from paxos_ray import real_time
from paxos_ray.client.client import Client
from paxos_ray.client.outages import Outage, has_given_up, outages
from paxos_ray.durable.calling.caller import ActorCaller
from paxos_ray.durable.calling.descriptions import about_query, note_about
from paxos_ray.durable.calling.port import ClientPort
from paxos_ray.durable.calling.run_waiting import wake_run_waits
from paxos_ray.embedding import owner_socket
from paxos_ray.embedding.clients.worker_client import WorkerClient
from paxos_ray.embedding.command_calls import ATTACH, GROUP_STAGE, ClientWelcome, Stage
from paxos_ray.embedding.owner_proxy import RESPONSE_TIMEOUT_S, OwnerProxy
from paxos_ray.embedding.owner_record import PROTOCOL, Owner
from paxos_ray.embedding.ray_use import LinkWithRay, register_connection
from paxos_ray.embedding.stored_folder import StoredFolder
from paxos_ray.lines.line import Line
from paxos_ray.machines.errors import UnknownObject
from paxos_ray.machines.level import OLDEST_SERVED
from paxos_ray.machines.pickling.user_modules import worker_scripts
from paxos_ray.retry import Deadline, spawn
from paxos_ray.wire.errors import IslandReplaced, NoQuorum, ProcessForked, StorageError
from paxos_ray.wire.signing import Credentials
from paxos_ray.wire.version import __version__

log = logging.getLogger("paxos_ray")

WARN_AFTER_S = 10.0
"""How long the worker may be unreachable before a warning is logged.

A restart usually takes less time.
"""

_POLL_INTERVAL_S = 0.004


class Target(NamedTuple):
    """The validated arguments of `attach`.

    `directory` is the island's own directory, with symlinks resolved.
    """

    name: str
    directory: str
    credentials: Credentials


outage_timeouts_s: dict[Target, float] = {}
"""The latest `timeout_s` that `attach` was given for each target."""


class _Link(LinkWithRay):
    unpickle: Callable[..., Client]
    target: Target

    @override
    def pickled(self, is_for_step: bool = False) -> tuple[Any, ...]:
        return self.unpickle, tuple(self.target)


class WorkerProxy(OwnerProxy):
    """Connects in the background and reconnects after each worker restart.

    Pickled handles are loaded by calling `unpickle` with the fields of `target`.
    """

    _pauses_older_owners = True

    def __init__(self, target: Target, unpickle: Callable[..., Client]) -> None:
        super().__init__(target.name, Path(target.directory), target.credentials)
        self.is_orphan = False
        """Whether this process is a fork of the one that opened the connection."""
        self._target = target
        self._history: tuple[str, ...] = ()  # see `ClientWelcome`
        self._tried_token = ""  # identifies the owner that was tried last
        link = _Link(self.name, self, self._hosts)
        link.unpickle = unpickle
        link.target = target
        self.client = WorkerClient(link, target.directory, self._stages.add)
        self.client.replica_reads.is_awaiting_worker = self._is_awaiting_worker
        # Every worker that accepts clients is at this level or above.
        self.client.level = OLDEST_SERVED
        self.clients = [self.client]
        self._loop.call_soon_threadsafe(spawn, self._stay_connected())

    def check_new_worker(self) -> None:
        """If a new worker has just started, wait to learn whether it runs the same island."""
        if self._line is None and self.credentials.root:
            with suppress(StorageError):
                token = self._find_owner()[0].token
                deadline = Deadline(RESPONSE_TIMEOUT_S)
                while self.running and token not in ("", self._tried_token):
                    if deadline.expired:
                        break
                    time.sleep(_POLL_INTERVAL_S)

    def flush(self, deadline: Deadline) -> None:
        """Wait for pending calls as the program exits, and warn if any remain."""
        while self.client.writing and self.running and not deadline.expired:
            time.sleep(_POLL_INTERVAL_S)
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
            f"handle from paxos_ray.attach({self.name!r}, storage={str(self.directory.parent)!r})"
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
        """Return whether the worker is down, stopping, or delaying all calls as it starts."""
        if self._line is None or not self._line.methods:
            return not has_given_up(self.client.link)
        if GROUP_STAGE not in self._line.methods and self._stages.unready_since:
            return not self._is_overdue(min(self._stages.unready_since.values()))
        with suppress(StorageError):
            return self._find_owner()[0].is_ending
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
        warning = Deadline(WARN_AFTER_S)
        try:
            while self._error is None:
                owner, address = self._find_owner()
                if owner.is_visitor:  # a command runs no actors
                    address = None
                outcome = await self._try_worker(owner, address)
                self._tried_token = owner.token
                if isinstance(outcome, Line):
                    return outcome
                outage = Outage(outcome, self._is_overdue(began))
                outages[self.client.link, None] = outage
                if warning.expired:
                    log.warning("%s", outcome)
                    warning = Deadline(None)
                if outage.is_overdue:
                    self.client.interrupt(_no_quorum(outage))
                    wake_run_waits(self.client)  # the next round interrupts their reads
                await self._wait_to_retry(address, outage.is_overdue)
            raise self._error
        finally:
            self._end_outages()

    async def _try_worker(self, owner: Owner, address: owner_socket.Address | None) -> Line | str:
        """Return a connection, or a message explaining why connecting failed."""
        if (line := await self._open_line(address)) is None:
            return self._no_worker_message(owner)
        with ExitStack() as on_failure:
            on_failure.callback(line.close)
            if ATTACH not in line.methods or owner.protocol != PROTOCOL:
                return (
                    f"{owner} runs island {self.name!r} with paxos_ray {owner.release}, which "
                    f"cannot serve this client: restart it with {__version__}"
                )
            if (fields := await self._introduce(line, ATTACH)) is None:
                return self._no_worker_message(owner)
            self._accept(owner, ClientWelcome._make(fields))
            on_failure.pop_all()
        return line

    def _accept(self, owner: Owner, welcome: ClientWelcome) -> None:
        # An older copy of the folder reuses log positions, so this client's session could now
        # belong to another client.
        is_rewound = bool(self._history) and self._history[-1] not in welcome.history
        if is_rewound or self.credentials.root not in ("", welcome.root):
            raise IslandReplaced(
                f"island {self.name!r} in {self.directory.parent} was restored or replaced. Call "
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

    def _no_worker_message(self, owner: Owner) -> str:
        unused = "" if owner.pid else f" ({self._describe_folder()})"
        return (
            f"no worker is running island {self.name!r}{unused}: start the program that calls "
            f"paxos_ray.embed({self.name!r}, storage={str(self.directory.parent)!r})"
        )

    def _describe_folder(self) -> str:
        """Return a hint that helps spot a mistyped name or folder."""
        folder = StoredFolder(str(self.directory.parent))
        with suppress(OSError):
            if others := folder.islands():
                return f"this folder has only {', '.join(map(repr, others))}"
            if folder.is_of_one_island:
                return f"did you mean storage={str(folder.path.parent)!r}?"
        return "none has used this folder yet"


def _no_quorum(outage: Outage) -> NoQuorum:
    return NoQuorum(f"{outage.description}. The call may still take effect")
