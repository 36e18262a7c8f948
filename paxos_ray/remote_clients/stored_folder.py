"""Gives commands access to the embedded islands in a folder."""

import asyncio
import os
import threading
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING, override
from urllib.parse import unquote

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import in_thread
from paxos_ray.embedding.command_calls import ADMIT, Welcome
from paxos_ray.embedding.owner_finder import OwnerFinder, introduce
from paxos_ray.embedding.ownership import Busy
from paxos_ray.island.island import Island
from paxos_ray.island.names import check_name, directory_of
from paxos_ray.lines.line import Line
from paxos_ray.local.link import LocalLink
from paxos_ray.remote_clients.island_proxy import IslandProxy
from paxos_ray.retry import Deadline, spawn
from paxos_ray.storage.directory import LOCK, STORED
from paxos_ray.storage.file import SUFFIX
from paxos_ray.storage.owner import OWNER, PROTOCOL, Owner
from paxos_ray.storage.paths import local_path
from paxos_ray.wire.errors import (
    IslandShutDown,
    TimedOut,
    UnknownIsland,
    UpgradeNeeded,
)
from paxos_ray.wire.signing import Credentials, credentials_of
from paxos_ray.wire.version import __version__

if TYPE_CHECKING:
    from paxos_ray.embedding.visitor import Visitor

CONNECT_TIMEOUT_S = 30.0
"""How long a command's first connection waits for an unresponsive owner."""

# After a program exits, its successor has this long to start before the command opens the directory
# itself.
_RELOAD_S = 1.0
_CLOSE_TIMEOUT_S = 2.0


class CommandProxy(IslandProxy):
    """Connects a command to the embedded island in `directory`, whoever owns it.

    If there is no owner, this process opens the island as a `Visitor`. Calls wait while ownership
    changes. Raises `StorageError`, `NotAdmitted`, `UnknownIsland`, `UpgradeNeeded` or `TimedOut`.
    """

    def __init__(self, name: str, directory: Path, credentials: Credentials) -> None:
        super().__init__(name, credentials)
        self.directory = directory
        self._finder = OwnerFinder(directory)
        self._visitor: Visitor | None = None
        first = self._connect(Deadline(0.0), Deadline(CONNECT_TIMEOUT_S))
        try:
            line = asyncio.run_coroutine_threadsafe(first, self._loop).result()
        except BaseException:
            self.close()
            raise
        link = LocalLink(name, self, self._hosts)
        self.clients = [Client(link, location=str(directory.resolve()))]
        self._loop.call_soon_threadsafe(spawn, self._stay_connected(line))

    def close(self) -> None:
        """Close the command's session and release the directory."""
        for client in self.clients:
            if self._line is not None:
                client.release(_CLOSE_TIMEOUT_S)
        self.fail(IslandShutDown(f"the command has disconnected from island {self.name!r}"))
        if self._visitor is not None:
            self._visitor.finish()

    # -- in the event loop --------------------------------------------------------------------

    @override
    async def _reconnect(self) -> Line:
        try:
            return await self._connect(Deadline(0 if self.owner.is_visitor else _RELOAD_S))
        except Exception as error:
            raise IslandShutDown(str(error)) from error  # makes the live page reattach

    async def _connect(self, visit_at: Deadline, deadline: Deadline | None = None) -> Line:
        while self._error is None:
            if self._visitor is not None and self._visitor.failure is not None:
                raise self._visitor.failure
            if not self.directory.is_dir():
                raise IslandShutDown(f"{self.directory} was deleted")
            owner, address = self._finder.find()
            line = await self._finder.open_line(address)
            if line is not None and await self._is_admitted(line, owner):
                return line
            if visit_at.expired and await in_thread(self._visit):
                continue
            if deadline is not None and deadline.expired:
                raise TimedOut(
                    f"{owner} owns island {self.name!r} but is not responding. It may be "
                    "suspended or still starting"
                )
            self._expire_queued()
            await self._finder.wait_to_retry()
        raise self._error

    def _visit(self) -> bool:
        """Open the directory in this process. Returns False if another process owns it."""
        from paxos_ray.embedding.visitor import Visitor  # imports most of the citizen code

        with suppress(Busy):
            self._visitor = Visitor(self.name, self.directory, self.credentials.introductory)
            if self._error is not None:  # the command finished in the meantime
                self._visitor.leave()
            return True
        return False

    async def _is_admitted(self, line: Line, owner: Owner) -> bool:
        """Authenticate this command. Returns False if the owner has since exited."""
        with ExitStack() as on_failure:
            on_failure.callback(line.close)
            if owner.protocol != PROTOCOL:
                raise UpgradeNeeded(
                    f"{owner} runs island {self.name!r} with paxos_ray {owner.release}, but this "
                    f"command is from {__version__}: restart the program, or use its `paxos-ray`"
                )
            if (fields := await introduce(line, ADMIT, self.credentials)) is None:
                return False
            welcome = Welcome._make(fields)
            if self.credentials.root not in ("", welcome.root):
                raise IslandShutDown(f"another island has replaced the one in {self.directory}")
            on_failure.pop_all()
        self.credentials = self.credentials.under(welcome.root)
        self.citizen_id = welcome.citizen_id
        self.owner = owner
        return True


class StoredFolder:
    """A folder that programs pass to `embed` as `storage`."""

    def __init__(self, path: str) -> None:
        self.path = local_path(path, "the folder").absolute()
        self._attached: dict[str, tuple[CommandProxy, Island]] = {}
        self._attaching = threading.Lock()

    @property
    def is_of_one_island(self) -> bool:
        """Whether the path is a single island's directory rather than its parent folder."""
        return _has_island(self.path)

    def islands(self) -> list[str]:
        """Return the sorted names of the folder's islands."""
        return sorted(unquote(each.name) for each in self.path.glob("*") if _has_island(each))

    def attach(self, name: str, secret: bytes | None) -> Island:
        """Return an island handle that is valid until `close`.

        Raises the same errors as `CommandProxy`.
        """
        credentials = credentials_of(check_name(name), secret)
        with self._attaching:
            if name not in self._attached or not self._attached[name][0].running:
                directory = Path(str(directory_of(self.path, name)))
                if not _has_island(directory):
                    others = ", ".join(map(repr, self.islands()))
                    raise UnknownIsland(
                        f"no island {name!r} is stored in "
                        f"{self.path}{others and f', only {others}'}"
                    )
                if name in self._attached:
                    self._leave(name)
                proxy = CommandProxy(name, directory, credentials)
                self._attached[name] = proxy, Island(name, proxy.clients[0])
            return self._attached[name][1]

    def has_program(self, name: str) -> bool:
        """Return whether a program is running this island, which must be attached."""
        return not self._attached[name][0].owner.is_visitor

    def close(self) -> None:
        """Disconnect from all islands."""
        for name in list(self._attached):
            self._leave(name)

    def _leave(self, name: str) -> None:
        proxy, _ = self._attached.pop(name)
        proxy.close()


def _has_island(directory: Path) -> bool:
    """Return whether the directory holds or held an island, or one is being created."""
    has_mark = any(os.path.exists(directory / name) for name in (OWNER, LOCK, STORED))
    return has_mark or (os.path.isdir(directory) and any(directory.glob(f"*{SUFFIX}")))
