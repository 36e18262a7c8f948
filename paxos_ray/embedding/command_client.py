"""Connects a command with the embedded island in a directory, whichever process has that."""

from __future__ import annotations

import asyncio
import pickle
import time
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from typing_extensions import override

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import in_thread, set_outcome, shared_loop
from paxos_ray.client.interfaces import ConnectionLost, RemoteCall
from paxos_ray.embedding.command_calls import ADMIT, CALL, Request, Welcome
from paxos_ray.embedding.large_values import CitizenValueStores
from paxos_ray.embedding.owner_record import PROTOCOL, Owner
from paxos_ray.embedding.owner_socket import open_line
from paxos_ray.embedding.ownership import Busy, present_owner
from paxos_ray.lines.line import Line
from paxos_ray.local.hosts import LocalHosts
from paxos_ray.local.link import LocalLink
from paxos_ray.local.processes import LocalProcesses
from paxos_ray.local.server import Done, IslandServer, LocalCall, settle
from paxos_ray.retry import Deadline, spawn
from paxos_ray.wire.errors import (
    IslandShutDown,
    StorageError,
    TimedOut,
    UpgradeNeeded,
)
from paxos_ray.wire.signing import Credentials
from paxos_ray.wire.version import __version__

if TYPE_CHECKING:
    from paxos_ray.embedding.visitor import Visitor

CONNECT_TIMEOUT_S = 30.0
"""How long a command first waits for a process that has the directory, and does not answer."""

_ANSWER_TIMEOUT_S = 2.5
_RETRY_DELAY_S = 0.05
_RELOAD_S = 1.0  # after the end of a program, the next one gets this time before a visit
_CLOSE_TIMEOUT_S = 2.0


class OwnerProxy(IslandServer):
    """Passes calls to the process that has the island `name` in `directory`. If none has, this
    process visits it. Calls wait while the island changes hands.

    Raises `StorageError`, `NotAdmitted`, `UnknownIsland`, `UpgradeNeeded`, `TimedOut`."""

    def __init__(self, name: str, directory: Path, credentials: Credentials) -> None:
        super().__init__("")
        self.name = name
        self.directory = directory
        self.credentials = credentials
        self.value_stores = CitizenValueStores(self)
        self.owner = Owner()
        """The process that has the island, or had it last."""
        self._loop = shared_loop()
        self._line: Line | None = None
        self._waiting: list[tuple[Request, Done]] = []
        self._used_groups: set[str] = set()
        self._visitor: Visitor | None = None
        self._error: Exception | None = None
        first = self._connect(Deadline(0.0), Deadline(CONNECT_TIMEOUT_S))
        try:
            line = asyncio.run_coroutine_threadsafe(first, self._loop).result()
        except BaseException:
            self.close()
            raise
        self.clients = [Client(LocalLink(name, self, _OwnersHosts(self)))]
        self._loop.call_soon_threadsafe(spawn, self._stay_connected(line))

    @property
    @override
    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000

    @override
    def end(self, island: str) -> Exception | None:
        return None if self._error is None else self._error.with_traceback(None)

    @override
    def ask(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        self.send(Request(method, arguments), done)

    @override
    def call(self, method: str, arguments: tuple[Any, ...]) -> RemoteCall:
        future: Future[Any] = Future()

        def done(result: Any, error: Exception | None) -> None:
            if isinstance(error, ConnectionLost):
                self.ask(method, arguments, done)
            else:
                settle(future, result, error)

        self._loop.call_soon_threadsafe(self.ask, method, arguments, done)
        return LocalCall(future)

    def note_use(self, group: str) -> None:
        """Tell the owner, and each later one, that this command needs the hosts of a group."""
        if group not in self._used_groups:
            self._used_groups.add(group)
            self._loop.call_soon_threadsafe(self.ask, "start_hosts", (group,), _ignore)

    def close(self) -> None:
        """End the command's session, and leave the directory."""
        for client in self.clients:
            if self._line is not None:
                client.release(_CLOSE_TIMEOUT_S)
        self._fail(IslandShutDown(f"the command has left island {self.name!r}"))
        self.lifetime.close()
        self.hold.release()
        if self._visitor is not None:
            self._visitor.leave()

    # -- in the event loop --------------------------------------------------------------------

    def send(self, request: Request, done: Done) -> None:
        """Make a call, now or when there is a connection again."""
        if self._error is not None:
            self._loop.call_soon(done, None, self._error)
        elif self._line is None or not self._line.methods:
            self._waiting.append((request, done))
        else:
            self._line.call(CALL, pickle.dumps(tuple(request)), partial(_on_answer, done))

    async def _stay_connected(self, line: Line) -> None:
        while self._error is None:
            self._line = line
            sessions = tuple(each.session.name for each in self.clients if each.session)
            self.ask("adopt", sessions, _ignore)
            for group in self._used_groups.copy():
                self.ask("start_hosts", (group,), _ignore)
            self._send_waiting()
            await line.closed
            self._line = None
            try:
                line = await self._connect(Deadline(0 if self.owner.is_visitor else _RELOAD_S))
            except Exception as error:  # noqa: BLE001 - or else calls would wait for ever
                self._fail(IslandShutDown(str(error)))  # so the live page attaches anew

    def _send_waiting(self) -> None:
        waiting, self._waiting = self._waiting, []
        for request, done in waiting:
            self.send(request, done)

    def _fail(self, error: Exception) -> None:
        def end() -> None:
            self._send_waiting()
            if self._line is not None:
                self._line.close()

        self._error = self._error or error
        self.running = False
        for client in self.clients:
            client.close(self._error)
        self._loop.call_soon_threadsafe(end)

    async def _connect(self, visit_at: Deadline, deadline: Deadline | None = None) -> Line:
        while self._error is None:
            if self._visitor is not None and self._visitor.failure is not None:
                raise self._visitor.failure
            if not self.directory.is_dir():
                raise IslandShutDown(f"{self.directory} was deleted")
            try:
                owner, address = present_owner(self.directory)
            except OSError as error:
                why = f"it cannot be read: {error.strerror}. Run this as the user of its program"
                raise StorageError(self.directory, why) from None
            line = None if address is None else await open_line(address, _ANSWER_TIMEOUT_S)
            if line is not None and await self._is_admitted(line, owner):
                return line
            if visit_at.expired and await in_thread(self._visit):
                continue
            if deadline is not None and deadline.expired:
                raise TimedOut(
                    f"{owner} has island {self.name!r}, but does not answer. It may be stopped, or "
                    "still be starting. If it is in a container, run the command there"
                )
            await asyncio.sleep(_RETRY_DELAY_S)
        raise self._error

    def _visit(self) -> bool:
        """Open the directory in this process. Returns False if another one has it."""
        from paxos_ray.embedding.visitor import Visitor  # most of a citizen's code

        with suppress(Busy):
            self._visitor = Visitor(self.name, self.directory, self.credentials.introductory)
            if self._error is not None:  # the command has ended meanwhile
                self._visitor.leave()
            return True
        return False

    async def _is_admitted(self, line: Line, owner: Owner) -> bool:
        """Introduce this command. Returns False if the owner has ended meanwhile."""
        try:
            if owner.protocol != PROTOCOL:
                raise UpgradeNeeded(
                    f"{owner} runs island {self.name!r} with paxos_ray {owner.release}, and this "
                    f"command is of {__version__}: restart the program, or use its `paxos-ray`"
                )
            answer: asyncio.Future[bytes] = self._loop.create_future()
            proof = self.credentials.introductory.sign(ADMIT, b"")
            line.call(ADMIT, proof, partial(set_outcome, answer))
            async with asyncio.timeout(_ANSWER_TIMEOUT_S):
                welcome = Welcome._make(pickle.loads(await answer))
            if self.credentials.root not in ("", welcome.root):
                raise IslandShutDown(f"another island has taken the place of {self.directory}")
        except (ConnectionLost, TimeoutError):
            line.close()
            return False
        except BaseException:
            line.close()
            raise
        self.credentials = self.credentials.under(welcome.root)
        self.citizen_id = welcome.citizen_id
        self.owner = owner
        return True


def _on_answer(done: Done, pickled: bytes | None, error: Exception | None) -> None:
    done(*((None, error) if pickled is None else pickle.loads(pickled)))


def _ignore(result: Any, error: Exception | None) -> None:
    pass


class _OwnersHosts(LocalHosts):
    """The hosts in the process of the owner. This process starts none."""

    def __init__(self, proxy: OwnerProxy) -> None:
        def client() -> Client:
            return proxy.clients[0]

        super().__init__(proxy, client, LocalProcesses("", client, _RETRY_DELAY_S))
        self._proxy = proxy

    @override
    def ask(self, host: str, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        self._proxy.send(Request(method, arguments, host), done)

    @override
    def supervise(self) -> None:
        shared_loop().call_soon_threadsafe(self._proxy.ask, "supervise", (), _ignore)
