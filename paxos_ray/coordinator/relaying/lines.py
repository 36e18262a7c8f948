"""A relay's lines: one to each citizen that accepts lines, plus incoming lines from clients.

Calls on client lines take the shortest path to the leader. Without a line, calls go through Ray.

When a citizen's process exits, its lines close immediately and its port refuses new connections.
This reveals the loss before Ray reports it, so the citizen is suspected and the others can elect a
new leader. However, it is replaced only after Ray's report or a long silence.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from typing import Any, override

import ray
from ray.exceptions import RayError

from paxos_ray.client.interfaces import ProcessLost
from paxos_ray.coordinator.relaying.dead_clients import DeadClients
from paxos_ray.coordinator.relaying.failure_detector import error_of
from paxos_ray.coordinator.relaying.failure_handler import FailureHandler
from paxos_ray.coordinator.relaying.leader_queue import ResultCallback, ResultSink
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.lines.line import Line, connect
from paxos_ray.lines.server import LineServer, Respond
from paxos_ray.retry import Backoff
from paxos_ray.transport.line_rpc import ASK_CITIZEN, WATCH, line_methods
from paxos_ray.transport.peer import CONNECT_TIMEOUT_S, LinePolicy, Peer
from paxos_ray.wire import messages
from paxos_ray.wire.errors import NotAdmitted
from paxos_ray.wire.reports import LineAddress
from paxos_ray.wire.settings import Settings
from paxos_ray.wire.signing import Credentials

log = logging.getLogger("paxos_ray")

PROBE_DELAY_S = 0.02
"""The delay before asking Ray whether a suspected citizen is dead, so the election goes first."""

RECONNECT_DELAY_S = 0.1
MAX_RECONNECT_DELAY_S = 30.0
"""The backoff after a failed attempt to open a line."""


async def keep_line(member: Member, address: LineAddress, failures: FailureHandler) -> None:
    """Keep a line open to this citizen until it is dead or stopped.

    Suspects the citizen if its port refuses a reconnection.
    """
    await member.citizen.keep_line(_CitizenLinePolicy(member, address, failures))


class _CitizenLinePolicy(LinePolicy):
    def __init__(self, member: Member, address: LineAddress, failures: FailureHandler) -> None:
        super().__init__(Backoff(RECONNECT_DELAY_S, MAX_RECONNECT_DELAY_S))
        self._member = member
        self._address = address
        self._failures = failures
        self._was_open = False  # whether the last attempt succeeded

    @override
    def wanted(self) -> bool:
        return not (self._member.dead or self._member.stopped)

    @override
    async def connect(self) -> Line | None:
        member = self._member
        if self.backoff.failures:
            self._address = await _current_line_address(member) or self._address
            if not self.wanted():
                return None
        was_open, self._was_open = self._was_open, False
        try:
            line = await connect(self._address, CONNECT_TIMEOUT_S)
        except OSError as error:
            log.debug("cannot open a line to citizen %s: %s", member.id, error)
            if was_open and isinstance(error, ConnectionRefusedError) and member.able:
                probe = asyncio.ensure_future(_probe_later(member))
                self._failures.suspect(member, probe, "its connection was closed")
            return None
        self._was_open = True
        return line


async def _probe_later(member: Member) -> Exception | None:
    await asyncio.sleep(PROBE_DELAY_S)
    return await error_of(member.handle.probe.remote())


async def _current_line_address(member: Member) -> LineAddress | None:
    """Return the current line address of a citizen whose process may have restarted.

    Returns None if the citizen cannot restart or does not respond.
    """
    if not member.stored:
        return None
    with contextlib.suppress(RayError, NotAdmitted, TimeoutError):
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            member.introduction = introduction = await member.citizen.introduce.remote()
        address: LineAddress | None = introduction.line
        return address
    return None


def client_server(
    submit: Callable[[str, bytes, ResultSink], None],
    citizen: Callable[[str], Any | None],
    credentials: Credentials,
    **others: Callable[..., Any],
) -> LineServer:
    """Return a server that passes client reads and writes to `submit`.

    See `Router.submit`. `citizen` returns the actor with a given ID, if it is known. `others` holds
    additional methods to serve.
    """

    def write(body: bytes, respond: Respond) -> None:
        submit(messages.WRITE, body, ResultCallback(respond))

    def read(queries: bytes, respond: Respond) -> None:
        submit(messages.READ, queries, ResultCallback(respond))

    def watch(session: tuple[int, int] | None, tree: tuple[Any, ...]) -> None:
        assert server.caller is not None
        dead_clients.watch(server.caller, session, tree)

    async def ask_citizen(id: str, method: str, arguments: tuple[Any, ...]) -> Any:
        actor = citizen(id)
        if actor is None:
            raise ProcessLost(f"citizen {id} cannot be found")
        # Through Ray, so that a long poll does not occupy the line that carries pulses.
        return await getattr(Peer(actor, credentials), method).remote(*arguments)

    dead_clients = DeadClients(submit)
    others |= {"write": write, "read": read, WATCH: watch, ASK_CITIZEN: ask_citizen}
    server = LineServer(line_methods(credentials, others))
    return server


async def accept_lines(server: LineServer, settings: Settings) -> LineAddress | None:
    """Start listening and return the address for clients.

    Returns None if lines are disabled or no port is free.
    """
    if not settings.lines:
        return None
    try:
        return await server.listen(ray.util.get_node_ip_address(), settings.ports)
    except OSError as error:
        log.warning("clients cannot open lines to this relay: %s", error)
        return None
