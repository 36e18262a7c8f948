"""A relay's lines: one to each citizen that accepts lines, plus incoming lines from clients.

Calls on client lines take the shortest path to the leader. Without a line, calls go through Ray.

When a citizen's process exits, its lines close immediately and its port refuses new connections.
This reveals the loss before Ray reports it, so the citizen is suspected and the others can elect a
new leader. However, it is replaced only after Ray's report or a long silence.
"""

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

import ray
from ray.exceptions import RayError

from paxos_ray.client.interfaces import ProcessLost
from paxos_ray.coordinator.relaying.failure_detector import error_of
from paxos_ray.coordinator.relaying.failure_handler import FailureHandler
from paxos_ray.coordinator.relaying.leader_queue import ResultCallback, ResultSink
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.core.position import Position
from paxos_ray.lines.line import connect
from paxos_ray.lines.server import LineServer, Respond, ServedLine
from paxos_ray.machines.operations import encode_close
from paxos_ray.retry import Backoff, Deadline, spawn, within
from paxos_ray.system.logs import log
from paxos_ray.transport.line_rpc import ASK_CITIZEN, WATCH, line_methods
from paxos_ray.transport.peer import CONNECT_TIMEOUT_S, Peer
from paxos_ray.transport.process_exits import ProcessTree, await_exits
from paxos_ray.transport.ray_calls import as_remote, call_ray
from paxos_ray.transport.scheduling import pinned_to
from paxos_ray.wire import messages
from paxos_ray.wire.errors import NotAdmitted
from paxos_ray.wire.reports import LineAddress
from paxos_ray.wire.settings import Settings
from paxos_ray.wire.signing import Credentials

WATCH_S = 3.0
"""How long after its line has closed a process is checked again."""

TASK_TIMEOUT_S = 30.0
"""The timeout for a check on another node, which may have to start a worker or may be lost."""


PROBE_DELAY_S = 0.02
"""The delay before asking Ray whether a suspected citizen is dead, so the election goes first."""

RECONNECT_DELAY_S = 0.1
MAX_RECONNECT_DELAY_S = 30.0
"""The backoff after a failed attempt to open a line."""


class _Client(NamedTuple):
    session: Position
    tree: ProcessTree


class DeadClients:
    """Ends the session of a Ray task or actor as soon as its process has exited.

    A worker tells its relay which session it has, over its line. When that line closes, the relay
    checks on the worker's node whether the process is gone. The closed line proves nothing by
    itself, but it means that nothing has to poll. Whenever the check fails or the relay restarts,
    the session simply expires.

    For `submit`, see `Router.submit`.
    """

    def __init__(self, submit: Callable[[str, bytes, ResultSink], None]) -> None:
        self._submit = submit
        self._suspects: dict[str, dict[_Client, Deadline]] = {}  # by node

    def watch(self, line: ServedLine, session: tuple[int, int] | None, tree: Any) -> None:
        """Record the current session of the worker at the other end of `line`."""
        line.on_close = None
        if session is not None:
            client = _Client(Position(*session), ProcessTree._make(tree))
            line.on_close = partial(self._suspect, client)

    def _suspect(self, client: _Client) -> None:
        node = client.tree.node
        if node not in self._suspects:
            self._suspects[node] = {}
            spawn(self._check_node(node))
        self._suspects[node][client] = Deadline(WATCH_S)

    async def _check_node(self, node: str) -> None:
        """Check a node's suspects in batches, so that a lost job costs only a few tasks."""
        suspects = self._suspects[node]
        while suspects:
            batch = list(suspects)
            overdue = {deadline for deadline in suspects.values() if deadline.expired}
            try:
                exits = await _await_exits_on(node, [tuple(client.tree) for client in batch])
            except Exception as error:  # noqa: BLE001 - the sessions expire instead
                log.debug("cannot check the processes on node %s: %r", node, error)
                exits = [False] * len(batch)
                overdue = {suspects[client] for client in batch}
            for client, has_exited in zip(batch, exits, strict=True):
                if has_exited:
                    self._end(client.session)
                if has_exited or suspects[client] in overdue:
                    del suspects[client]
        del self._suspects[node]

    def _end(self, session: Position) -> None:
        with contextlib.suppress(Exception):  # the relay is overloaded or about to restart
            self._submit(messages.WRITE, encode_close(session), ResultCallback(lambda *_: None))


async def _await_exits_on(node: str, trees: list[tuple[Any, ...]]) -> list[bool]:
    if node == call_ray(ray.get_runtime_context).get_node_id():
        return await asyncio.to_thread(await_exits, trees)
    return await _await_exits_in_task(node, trees)


async def _await_exits_in_task(node: str, trees: list[tuple[Any, ...]]) -> list[bool]:
    task = as_remote(await_exits).options(num_cpus=0, max_retries=0, **pinned_to(node))
    reference = await asyncio.to_thread(call_ray, task.remote, trees)  # it may need Ray's head node
    try:
        exits: list[bool] = await within(reference, TASK_TIMEOUT_S)
    except TimeoutError:
        call_ray(ray.cancel, reference)
        raise
    return exits


async def keep_line(member: Member, address: LineAddress, failures: FailureHandler) -> None:
    """Keep a line open to this citizen until it is dead or stopped.

    Suspects the citizen if its port refuses a reconnection.
    """
    backoff, was_open = Backoff(RECONNECT_DELAY_S, MAX_RECONNECT_DELAY_S), False
    while not (member.dead or member.stopped):
        try:
            line = await connect(address, CONNECT_TIMEOUT_S)
        except OSError as error:
            log.debug("cannot open a line to citizen %s: %s", member.id, error)
            if was_open and isinstance(error, ConnectionRefusedError) and member.able:
                probe = asyncio.ensure_future(_probe_later(member))
                failures.suspect(member, probe, "its connection was closed")
            was_open = False
            await asyncio.sleep(backoff.next_s())
            address = await _current_line_address(member) or address
        else:
            was_open = True
            backoff.reset()
            with member.citizen.using(line):
                await line.closed


async def _probe_later(member: Member) -> Exception | None:
    await asyncio.sleep(PROBE_DELAY_S)
    return await error_of(member.handle.probe.remote())


async def _current_line_address(member: Member) -> LineAddress | None:
    """Return the current line address of a citizen whose process may have restarted.

    Returns None if the citizen cannot restart or does not respond.
    """
    if not member.stored or member.dead or member.stopped:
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
