"""Forwards calls to the worker of an embedded island.

Each client gets its own line to the worker, so the worker paces it, reports its groups' stages and
finishes its watches just as for a client of the folder.
"""

import pickle
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, override

from paxos_ray.client.interfaces import ProcessLost
from paxos_ray.embedding.command_calls import (
    ATTACH_FORWARDED,
    CALL,
    GROUP_STAGE,
    ClientWelcome,
    GatewayWelcome,
    Request,
)
from paxos_ray.embedding.owner_finder import OwnerFinder, introduce
from paxos_ray.gateway.upstream import Channel, Upstream
from paxos_ray.lines.line import Done as LineDone
from paxos_ray.lines.line import Line
from paxos_ray.local.server import Done
from paxos_ray.remote_clients.attached_proxy import (
    UNRESPONSIVE_S,
    follow_silence,
    unresponsive_message,
)
from paxos_ray.remote_clients.folder_proxy import try_worker
from paxos_ray.remote_clients.island_proxy import on_response
from paxos_ray.storage.owner import Owner
from paxos_ray.wire import calls
from paxos_ray.wire.calls import Receiver, Routes
from paxos_ray.wire.errors import NotAdmitted, StorageError, WrongSecret
from paxos_ray.wire.signing import NO_SECRET, Credentials


class _WorkerChannel(Channel):
    def __init__(self, line: Line, welcome: GatewayWelcome, citizen_id: str) -> None:
        self.welcome = welcome
        self.closed = line.closed
        self.line = line
        ids = (citizen_id,)
        self._lists = Routes(
            calls.roster.route(lambda: (1, ids)),
            calls.citizens.route(lambda: ids),
            calls.voters.route(lambda: (ids, ids)),
        )

    @override
    def send(self, request: Request, done: Done) -> None:
        method = calls.METHODS[request.method]
        if method.receiver is Receiver.GATEWAY:
            done(self._lists.serve(request.call), None)
            return
        if method is calls.keep_piece:  # in the form of `keep_piece_on`
            ids, *arguments = request.arguments
            request = Request.of(calls.keep_piece(*arguments))
            done = partial(_report_for, ids, done)
        elif method.receiver in (Receiver.CITIZEN, Receiver.VALUE_STORE):
            request = Request.of(request.call)  # the worker would take its citizen for a host
        self.line.call(CALL, pickle.dumps(tuple(request)), partial(on_response, done))

    @override
    def ask_stage(self, pickled_group: bytes, done: LineDone) -> None:
        self.line.call(GROUP_STAGE, pickled_group, done)

    @override
    def close(self) -> None:
        self.line.close()


def _report_for(ids: tuple[str, ...], done: Done, result: Any, error: Exception | None) -> None:
    done(dict.fromkeys(ids, (result, None)), error)


class FolderUpstream(Upstream):
    """The island in `directory`, which is the island's own."""

    def __init__(self, name: str, directory: Path, credentials: Credentials) -> None:
        super().__init__(name)
        self._credentials = credentials
        self._finder = OwnerFinder(directory)

    @override
    async def run(self) -> None:
        while True:
            try:
                channel = await self._connect()
            except (ProcessLost, NotAdmitted, StorageError) as error:
                if not isinstance(error, ProcessLost) and not self.is_checked.is_set():
                    raise
                self._report(str(error))
                await self._finder.wait_to_retry()
            else:
                self._report(None)
                with closing(channel):
                    report = partial(self._note_silence, channel.welcome.worker_pid)
                    await follow_silence(channel.line, report, probes_idle=True)
                self.silent_s = 0.0

    def _note_silence(self, pid: int, silent_s: float) -> None:
        self.silent_s = silent_s
        self._report(unresponsive_message(self.name, pid) if silent_s >= UNRESPONSIVE_S else None)

    @override
    async def open_channel(self) -> Channel:
        try:
            return await self._connect()
        except (NotAdmitted, StorageError) as error:  # not the client's fault, so it waits
            raise ProcessLost(f"it cannot use island {self.name!r}: {error}") from None

    async def _connect(self) -> _WorkerChannel:
        owner, address = self._finder.find()
        outcome = await try_worker(
            self._finder, self.name, owner, address, "a gateway", self._greet
        )
        if isinstance(outcome, str):
            raise ProcessLost(outcome)
        return outcome

    async def _greet(self, owner: Owner, line: Line) -> _WorkerChannel | None:
        response, has_secret = await self._introduce(line)
        if response is None:
            return None
        fields, python = response
        worker = ClientWelcome._make(fields)
        welcome = GatewayWelcome(
            root=worker.root,
            has_secret=has_secret,
            python=python,
            history=worker.history,
            follows_stop=worker.follows_stop,
            worker_pid=owner.pid,
            worker_command=owner.command,
        )
        return _WorkerChannel(line, welcome, worker.citizen_id)

    async def _introduce(self, line: Line) -> tuple[Any, bool]:
        """Return the worker's response, and whether the island has the gateway's secret."""
        try:
            return await introduce(line, ATTACH_FORWARDED, self._credentials), True
        except WrongSecret as mismatch:
            try:
                return await introduce(line, ATTACH_FORWARDED, NO_SECRET), False
            except NotAdmitted:
                raise mismatch from None
