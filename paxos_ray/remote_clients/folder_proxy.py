"""A client's connection to an embedded island's worker."""

import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import override

from paxos_ray.client.client import Client
from paxos_ray.embedding.command_calls import ATTACH, GROUP_STAGE, ClientWelcome
from paxos_ray.embedding.owner_finder import RESPONSE_TIMEOUT_S, OwnerFinder, introduce
from paxos_ray.embedding.owner_socket import Address
from paxos_ray.lines.line import Line
from paxos_ray.remote_clients.attached_proxy import (
    POLL_INTERVAL_S,
    AttachedProxy,
    Target,
    follow_silence,
)
from paxos_ray.remote_clients.stored_folder import StoredFolder
from paxos_ray.retry import Deadline, spawn
from paxos_ray.storage.owner import PROTOCOL, Owner
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.version import __version__


class FolderProxy(AttachedProxy):
    """Connects to each worker that owns the island's directory."""

    def __init__(self, target: Target, unpickle: Callable[..., Client]) -> None:
        self.directory = Path(target.location)
        self._finder = OwnerFinder(self.directory)
        self._tried_token = ""  # identifies the owner that was tried last
        self._tried_address: Address | None = None
        super().__init__(target, unpickle)

    @override
    def check_new_worker(self) -> None:
        if self._line is None and self.credentials.root:
            with suppress(StorageError):
                token = self._finder.find()[0].token
                deadline = Deadline(RESPONSE_TIMEOUT_S)
                while self.running and token not in ("", self._tried_token):
                    if deadline.expired:
                        break
                    time.sleep(POLL_INTERVAL_S)

    # -- in the event loop --------------------------------------------------------------------

    @override
    def _is_awaiting_worker(self) -> bool:
        """Return whether the worker is down or stopping."""
        if self._line is None or not self._line.methods:
            return super()._is_awaiting_worker()
        with suppress(StorageError):
            return self._finder.find()[0].is_ending
        return False

    @override
    async def _try_to_connect(self) -> Line | str:
        owner, address = self._finder.find()
        self._tried_address = None if owner.is_visitor else address  # a command runs no actors
        outcome = await self._try_worker(owner)
        self._tried_token = owner.token
        return outcome

    @override
    async def _wait_to_retry(self) -> None:
        await self._finder.wait_to_retry(self._tried_address)

    async def _try_worker(self, owner: Owner) -> Line | str:
        if (line := await self._finder.open_line(self._tried_address)) is None:
            return no_worker_message(self.name, self.directory, owner)
        with ExitStack() as on_failure:
            on_failure.callback(line.close)
            if GROUP_STAGE not in line.methods or owner.protocol != PROTOCOL:
                return older_worker_message(self.name, owner, "this client")
            if (fields := await introduce(line, ATTACH, self.credentials)) is None:
                return no_worker_message(self.name, self.directory, owner)
            self._accept(owner, ClientWelcome._make(fields), f"in {self.directory.parent}")
            on_failure.pop_all()
        spawn(follow_silence(line, self._note_silence, probes_idle=False))
        return line


def older_worker_message(name: str, owner: Owner, caller: str) -> str:
    """Explain that an island's worker is too old for the `caller`."""
    return (
        f"{owner} runs island {name!r} with paxos_ray {owner.release}, which cannot serve "
        f"{caller}: restart it with {__version__}"
    )


def no_worker_message(name: str, directory: Path, owner: Owner) -> str:
    """Explain that no worker is running the island in `directory`."""
    unused = "" if owner.pid else f" ({_describe_folder(directory)})"
    return (
        f"no worker is running island {name!r}{unused}: start the program that calls "
        f"paxos_ray.embed({name!r}, storage={str(directory.parent)!r})"
    )


def _describe_folder(directory: Path) -> str:
    """Return a hint that helps spot a mistyped name or folder."""
    folder = StoredFolder(str(directory.parent))
    with suppress(OSError):
        if others := folder.islands():
            return f"this folder has only {', '.join(map(repr, others))}"
        if folder.is_of_one_island:
            return f"did you mean storage={str(folder.path.parent)!r}?"
    return "none has used this folder yet"
