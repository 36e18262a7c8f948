"""A client's connection to an embedded island's worker."""

import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import override

from paxos_ray.client.client import Client
from paxos_ray.embedding.command_calls import ATTACH, ATTACH_FORWARDED, ClientWelcome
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
        self._finder = OwnerFinder(Path(target.location))
        self._tried_token = ""  # identifies the owner that was tried last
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
        outcome = await try_worker(
            self._finder, self.name, owner, address, "this client", self._greet
        )
        self._tried_token = owner.token
        return outcome

    async def _greet(self, owner: Owner, line: Line) -> Line | None:
        if (fields := await introduce(line, ATTACH, self.credentials)) is None:
            return None
        self._accept(owner, ClientWelcome._make(fields), f"in {self._finder.directory.parent}")
        spawn(follow_silence(line, self._note_silence, probes_idle=False))
        return line

    @override
    async def _wait_to_retry(self) -> None:
        await self._finder.wait_to_retry()


async def try_worker[T](
    finder: OwnerFinder,
    name: str,
    owner: Owner,
    address: Address | None,
    caller: str,
    greet: Callable[[Owner, Line], Awaitable[T | None]],
) -> T | str:
    """Open a line to an island's owner, and return the result of `greet`, or else a reason.

    `greet` returns None if the worker has stopped. The line stays open only if it succeeds.
    """
    line = await finder.open_line(None if owner.is_visitor else address)  # it runs no actors
    if line is not None:
        with ExitStack() as on_failure:
            on_failure.callback(line.close)
            if ATTACH_FORWARDED not in line.methods or owner.protocol != PROTOCOL:
                return (
                    f"{owner} runs island {name!r} with paxos_ray {owner.release}, which cannot "
                    f"serve {caller}: restart it with {__version__}"
                )
            if (result := await greet(owner, line)) is not None:
                on_failure.pop_all()
                return result
    unused = "" if owner.pid else f" ({_describe_folder(finder.directory)})"
    return (
        f"no worker is running island {name!r}{unused}: start the program that calls "
        f"paxos_ray.embed({name!r}, storage={str(finder.directory.parent)!r})"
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
