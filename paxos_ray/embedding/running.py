"""An embedded island from its start to its stop."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from paxos_ray.citizen.citizen import Citizen
from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.embedding.citizen_thread import CitizenThread
from paxos_ray.embedding.hosts import EmbeddedHosts
from paxos_ray.embedding.opening import start_citizen
from paxos_ray.embedding.ownership import Ownership
from paxos_ray.embedding.server import EmbeddedServer
from paxos_ray.embedding.succession import end_owner
from paxos_ray.local.link import LocalLink
from paxos_ray.machines import LEVEL, encode_raise
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import IslandShutDown, PaxosError
from paxos_ray.wire.settings import Settings
from paxos_ray.wire.signing import Credentials

_POLL_INTERVAL_S = 0.002
_START_TIMEOUT_S = 3_600.0  # for the first writes, which wait only for the disk


class RunningIsland:
    """Takes the directory of these `settings`, for which it waits until the `deadline`, and starts
    the island in it. Raises `StorageError`, `NotAdmitted`."""

    def __init__(
        self,
        settings: Settings,
        credentials: Credentials,
        deadline: Deadline,
        start_citizen: Callable[..., Citizen] = start_citizen,
    ) -> None:
        assert settings.storage is not None
        self.name = settings.island
        self.ownership = Ownership(Path(settings.storage), deadline)
        start = partial(start_citizen, settings, credentials)
        self.thread = CitizenThread(settings.storage, start, self.ownership.release)
        try:
            self.thread.begin()
            self.server = EmbeddedServer(self.thread, self.thread.started.result())
            self._take_over()
        except BaseException:
            self.thread.stop(self._stopped_error(), saves=False)
            raise
        self.hosts = EmbeddedHosts(self.server, self.new_client)
        self.client = self.new_client()

    def new_client(self) -> Client:
        """Another client, with a session of its own."""
        client = Client(LocalLink(self.name, self.server, self.hosts))
        self.server.clients = [*(each for each in self.server.clients if not each.closed), client]
        return client

    def stop(self, limit_s: float) -> bool:
        """Stop in good order, within this time. Open runs go on at the next start. Returns whether
        the files are closed by then."""
        server, deadline = self.server, Deadline(limit_s)
        if server.running:
            self.ownership.note_ending()
            drain = Deadline(min(limit_s / 4, 1.0))
            while self.client.writing and not drain.expired:
                time.sleep(_POLL_INTERVAL_S)
            server.running = False
            error = self.thread.error or self._stopped_error()
            for client in server.clients:
                client.close(error)
            with suppress(CallFailed, PaxosError):  # the next owner does it
                end_owner(server, is_orderly=True, deadline=deadline)
            self.thread.stop(error, saves=True)
            server.hold.release()
            server.lifetime.close()
        return self.thread.join(deadline.left_s())

    def _take_over(self) -> None:
        server, deadline = self.server, Deadline(_START_TIMEOUT_S)
        if server.citizen.state.applied_log.replica.level < LEVEL:
            server.call("write", (encode_raise(LEVEL, (server.citizen_id,)),)).wait()
        end_owner(server, self.ownership.predecessor.is_ending, deadline)

    def _stopped_error(self) -> IslandShutDown:
        return IslandShutDown(f"the embedded island {self.name!r} has stopped: call embed again")
