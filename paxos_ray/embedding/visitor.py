"""Lets a command open an embedded island that no program is running."""

import os
import threading
import time
from collections.abc import Callable
from pathlib import Path

from paxos_ray.citizen.citizen import Citizen
from paxos_ray.embedding import folder
from paxos_ray.embedding.citizen_thread import CitizenThread
from paxos_ray.embedding.command_server import CommandServer
from paxos_ray.embedding.opening import start_for_visit
from paxos_ray.embedding.ownership import Ownership, is_wanted
from paxos_ray.embedding.server import EmbeddedServer
from paxos_ray.embedding.succession import end_owner
from paxos_ray.machines.level import OLDEST_SERVED
from paxos_ray.retry import Deadline
from paxos_ray.storage.inventory import citizen_paths
from paxos_ray.wire.errors import IslandShutDown, StorageError
from paxos_ray.wire.settings import Settings
from paxos_ray.wire.signing import Credentials

_POLL_INTERVAL_S = 0.05
_LEAVE_TIMEOUT_S = 5.0
_SUCCESSION_TIMEOUT_S = 600.0


class Visitor:
    """Serves an island to commands, including this one, until a program wants it.

    A visitor runs no hosts. Log time is frozen, so nothing becomes due. Unless a command writes,
    the only new log entry is a new government. The feature level is left unchanged, unless it is
    below `OLDEST_SERVED`, so that the release that stored the island can still start it.

    Raises `Busy`, `StorageError`, `NotAdmitted` or `UnknownIsland`.
    """

    def __init__(self, name: str, directory: Path, credentials: Credentials) -> None:
        folder.check_before_locking(directory)
        _check_user(directory)
        self._ownership = Ownership(directory, None)
        settings = Settings(storage=str(directory), island=name)

        def start(end: Callable[[str], None]) -> Citizen:
            with self._ownership.starting():
                citizen = start_for_visit(settings, credentials, end)
            citizen.is_passive = True
            legislator = citizen.state.legislator
            citizen.state.clock.stands_still = lambda: legislator.log_time(0) is not None
            return citizen

        self._thread = CitizenThread(str(directory), start, self._ownership.release)
        self._thread.begin()
        self._server = EmbeddedServer(self._thread, self._thread.started.result())
        try:
            self._server.raise_level_to(OLDEST_SERVED)
            commands = CommandServer(self._ownership, self._server, self.leave, self._take_over)
            commands.listen(None)
            if not self._ownership.owner.token:
                raise StorageError(directory, "this process cannot open a Unix socket")
        except BaseException:
            self.leave()
            raise
        threading.Thread(target=self._watch, name="paxos_ray visitor", daemon=True).start()

    @property
    def failure(self) -> StorageError | None:
        """The storage error that stopped the island, if any."""
        error = self._thread.error
        return error if isinstance(error, StorageError) else None

    def finish(self) -> None:
        """Close the island after a command, first scrubbing the files if it erased an actor."""
        scrubber = self._server.citizen.scrubber
        if scrubber is not None and scrubber.has_new_erasure and self._thread.error is None:
            self._thread.before_close.callback(scrubber.finish, is_offline=True)
            self.leave(None)
        else:
            self.leave()

    def leave(self, limit_s: float | None = _LEAVE_TIMEOUT_S) -> None:
        """Close the files. No checkpoint is written, so this is fast at any island size."""
        self._server.running = False
        self._thread.stop(IslandShutDown("the command has closed the island"), saves=False)
        self._server.lifetime.close()
        self._server.hold.release()
        self._thread.join(limit_s)

    def _take_over(self) -> None:
        """Release whatever the last program still holds if it crashed."""
        end_owner(self._server, self._ownership.owner.is_ending, Deadline(_SUCCESSION_TIMEOUT_S))

    def _watch(self) -> None:
        while self._thread.error is None and not is_wanted(self._ownership.directory):
            time.sleep(_POLL_INTERVAL_S)
        self.leave()


def _check_user(directory: Path) -> None:
    """Raise `StorageError` if the island's files belong to another user.

    Files created by root would prevent the program from starting.
    """
    for path in citizen_paths(directory):
        if path.exists() and (user := path.stat().st_uid) != os.geteuid():
            raise StorageError(
                directory, f"its files belong to user ID {user}: run this as that user"
            )
