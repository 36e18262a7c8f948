"""An embedded island's lifecycle, from startup to shutdown."""

import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path

from paxos_ray.citizen.citizen import Citizen
from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.streams.subscriptions import Subscriptions
from paxos_ray.durable.runtime.program_stop import program_stops
from paxos_ray.embedding import signals
from paxos_ray.embedding.citizen_thread import CitizenThread
from paxos_ray.embedding.command_server import CommandServer
from paxos_ray.embedding.hosts import EmbeddedHosts
from paxos_ray.embedding.opening import End
from paxos_ray.embedding.ownership import Ownership, attach_call
from paxos_ray.embedding.ray_use import LinkWithRay
from paxos_ray.embedding.server import EmbeddedServer
from paxos_ray.embedding.shutdown import Shutdown
from paxos_ray.embedding.succession import end_owner, joined_hosts
from paxos_ray.local.agent_overrides import OverrideWarning
from paxos_ray.machines.classes.running_method import refuse_nested_call
from paxos_ray.retry import Deadline
from paxos_ray.storage.database import drop_inherited
from paxos_ray.wire.errors import IslandShutDown, PaxosError, ProcessForked
from paxos_ray.wire.settings import Settings
from paxos_ray.wire.signing import Credentials

WRITES_TIMEOUT_S = 0.5
STEPS_TIMEOUT_S = 1.0
"""How long shutdown waits for pending calls and running work, after any grace period."""

_POLL_INTERVAL_S = 0.004
_LOOP_TIMEOUT_S = 0.2

live_islands: list[RunningIsland] = []
"""The islands whose directories this process owns, even if starting or stopping."""


class RunningIsland:
    """Acquires an island's directory, waiting until `deadline`, and starts the island.

    Raises `StorageError` or `NotAdmitted`.
    """

    def __init__(
        self,
        settings: Settings,
        credentials: Credentials,
        deadline: Deadline,
        start_citizen: Callable[[Settings, Credentials, End], Citizen],
        grace_s: float,
    ) -> None:
        assert settings.storage is not None
        self.name = settings.island
        self._real_directory = os.path.realpath(settings.storage)
        self._clients: list[Client] = []
        self._clients_lock = threading.RLock()
        self._closed_by: Exception | None = None  # the error for clients
        self._has_taken_over = False
        self.has_started = False
        self._stops = count()
        self._start_citizen = partial(start_citizen, settings, credentials)
        self.thread = CitizenThread(settings.storage, self._start, self._release, self._on_failure)
        self.ownership = Ownership(Path(settings.storage), deadline)
        try:
            live_islands.append(self)
            self.thread.begin()
            self.server = EmbeddedServer(self.thread, self.thread.started.result())
            self.thread.before_close.callback(self._close_server)
            commands = CommandServer(self.ownership, self.server, self.stop)
            self.worker_id = commands.sessions.worker_id
            self._take_over()
            self.hosts = EmbeddedHosts(self.server, self.new_client)
            self.client = self.new_client()
            self.shutdown = Shutdown(self.client, grace_s)
            self.ownership.note(grace_s=float(grace_s))
            program_stops[self.hosts] = self.shutdown.state
            self.server.lifetime.callback(program_stops.pop, self.hosts, None)
            self.client.on_send = OverrideWarning(self.name)
            self.server.reporter.begin(self.hosts, self.ownership.predecessor.is_ending)
            self.has_started = True
            commands.listen(self.hosts)
        except BaseException as error:
            self._close_clients(self._stopped_error())
            self.thread.stop(self._stopped_error(), saves=False)
            if isinstance(error, Exception):  # Ctrl-C does not wait for replay to finish
                self.thread.join(None)
            if hasattr(self, "server"):
                self._close_server()
            raise

    @property
    def error(self) -> Exception | None:
        """The error that all calls raise after the island stops or fails."""
        error = self._closed_by or self.thread.error
        return error and error.with_traceback(None)

    def check(self) -> bool:
        """Return whether the island is running and not shutting down.

        If its folder was just deleted, this call makes it fail.
        """
        citizen = self.server.citizen
        assert citizen.persistence is not None
        if self.error is None and not citizen.persistence.disk.file.path.exists():
            citizen.state.end("its folder was deleted")
        return self.error is None and self.server.running

    def new_client(self) -> Client:
        """Create a client with its own session."""
        link = LinkWithRay(self.name, self.server, self.hosts)
        feed = self.server.citizen.state.applied_log.event_feed
        client = Client(link, subscriptions=Subscriptions(feed), location=self._real_directory)
        with self._clients_lock:
            others = [each for each in self._clients[1:] if not each.closed]
            self.server.clients = self._clients = [*self._clients[:1], *others, client]
        if self._closed_by is not None:
            client.close(self._closed_by)
        return client

    def note_ending(self, is_ending: bool = True) -> None:
        """Record whether this process's exit would be orderly.

        Does nothing until the island has taken over, because the record still describes its
        predecessor.
        """
        if self._has_taken_over:
            self.ownership.note(is_ending=is_ending)

    def resume(self) -> None:
        """Return to normal operation after an aborted shutdown."""
        if self.server.running and not self.shutdown.is_active:
            self.shutdown.resume()
            self.note_ending(False)

    def freeze(self, limit_s: float) -> None:
        """Prepare for `stop` at program exit.

        Unfinished steps are then not cancelled. As with a kill, they never learn of the shutdown.
        """
        # Detached steps might fail because of whatever made the program exit.
        for client in self.hosts.processes.clients.copy().values():
            client.freeze()
        self._finish_work(limit_s)
        for client in self._clients[1:]:
            client.freeze()

    def stop(self, limit_s: float) -> bool:
        """Wait out the grace period, close within `limit_s`, and flush the failure log.

        Open runs resume on the next start. Returns whether the files were closed in time.
        """
        refuse_nested_call(self.name)
        was_running = self.error is None
        try:
            if was_running and self.server.running:
                self.note_ending()
                self.shutdown.await_grace()
        finally:  # Ctrl-C ends only the grace period
            is_closed = self._close(limit_s)
            if was_running:
                self.shutdown.flush_failure_log()
        return is_closed

    def _close(self, limit_s: float) -> bool:
        deadline = Deadline(limit_s)
        if next(self._stops) == 0 and self.error is None:
            try:
                self.note_ending()
                self._finish_work(limit_s)
                self._cut_off()
                with suppress(TimeoutError, PaxosError):  # the next owner does what is left
                    end_owner(self.server, is_orderly=True, deadline=deadline)
                self.server.reporter.end()
            finally:
                self._close_clients(self._stopped_error())
                self.thread.stop(self._stopped_error(), saves=True)
        is_closed = self.thread.join(deadline.timeout_s())
        if all(each.error is not None for each in live_islands):
            signals.restore()
        return is_closed

    def orphan(self) -> None:
        """In a forked child, leave the directory to the parent and make all calls fail."""
        error = self._closed_by = ProcessForked(
            f"this process was forked from the one that embeds island {self.name!r}, so it cannot "
            "use the handles that it inherited. Call embed in one worker process only. In all "
            "others, including forked ones such as gunicorn's workers, call "
            f"{attach_call(self.ownership.directory)}"
        )
        self.ownership.release()
        self.thread.orphan(error)
        self._clients_lock = threading.RLock()
        if hasattr(self, "server"):
            self.server.running = False
        for client in self._clients:
            client.orphan(error)

    # -- starting -----------------------------------------------------------------------------

    def _start(self, end: End) -> Citizen:
        drop_inherited(self.ownership.directory)
        with self.ownership.starting():
            return self._start_citizen(end)

    def _take_over(self) -> None:
        server = self.server
        server.raise_offered_level()
        end_owner(server, self.ownership.predecessor.is_ending, Deadline(None))
        self._has_taken_over = True
        self.note_ending(False)

    # -- stopping -----------------------------------------------------------------------------

    def _finish_work(self, limit_s: float) -> None:
        """Wait briefly for the program's calls, then have the hosts hand over their slots.

        The hosts start nothing new, and commit the turns and steps that finish in time.
        """
        if self.error is not None or not self.server.running:
            return
        self.shutdown.state.is_certain = self.shutdown.state.holds_failures = True
        writes = Deadline(min(limit_s / 4, WRITES_TIMEOUT_S))
        steps = Deadline(min(limit_s / 2, STEPS_TIMEOUT_S))
        while self.client.writing and not (writes.expired or self.thread.is_disk_full):
            time.sleep(_POLL_INTERVAL_S)
        self.server.running = False
        self._hand_over(steps)
        self.shutdown.log_unfinished()

    def _hand_over(self, deadline: Deadline) -> None:
        asked: set[str] = set()
        while not (deadline.expired or self.thread.is_disk_full):
            try:
                hosts = self.thread.inspect(joined_hosts).result(deadline.left_s())
            except TimeoutError, PaxosError:
                return
            owners = {host.id for host in hosts if host.slots}
            if not owners:
                return
            for id in owners - asked:
                shared_loop().call_soon_threadsafe(self.hosts.ask, id, "stop", (), lambda *_: None)
            asked |= owners
            time.sleep(_POLL_INTERVAL_S)

    def _cut_off(self) -> None:
        """Prevent any further client writes."""
        self._close_clients(self._stopped_error())
        # The event loop may be about to send something.
        passed = threading.Event()
        shared_loop().call_soon_threadsafe(passed.set)
        passed.wait(_LOOP_TIMEOUT_S)

    def _close_clients(self, error: Exception) -> None:
        self._closed_by = self._closed_by or error
        # Order matters: the supervisor must not see a host stop, a host must not see a detached
        # step stop, and no step may see the program's own client close.
        clients = self._clients
        for client in (*clients[1:], *clients[:1]):
            client.close(self._closed_by)

    def _on_failure(self, error: Exception) -> None:
        self._close_clients(error)
        self.note_ending()  # no step or message is to blame

    def _close_server(self) -> None:
        self.server.running = False
        self.server.reporter.end()
        self.server.hold.release()
        self.server.lifetime.close()

    def _release(self) -> None:
        self.ownership.release()
        with suppress(ValueError):
            live_islands.remove(self)

    def _stopped_error(self) -> IslandShutDown:
        return IslandShutDown(f"the embedded island {self.name!r} has stopped: call embed again")
