"""The lines of a relay: one to each citizen that accepts lines, and those of clients, whose calls
take the shortest way to the leader. Where there is no line, Ray is used.

When the process of a citizen ends, its lines are closed at once, and its port refuses new ones.
That is noticed sooner than Ray tells. So the others are then told that the citizen does not answer,
and can elect another leader. But only Ray's word, or a long silence, has a citizen replaced.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable

import ray
from ray.exceptions import RayError

from paxos_ray.coordinator.relaying.failure_detector import error_of
from paxos_ray.coordinator.relaying.failure_handler import FailureHandler
from paxos_ray.coordinator.relaying.leader_queue import ResultCallback, ResultSink
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.lines.line import connect
from paxos_ray.lines.server import LineMethod, LineServer, Respond
from paxos_ray.transport.line_rpc import ECHO, passed_by_line
from paxos_ray.wire import messages
from paxos_ray.wire.errors import NotAdmitted
from paxos_ray.wire.reports import LineAddress
from paxos_ray.wire.settings import Settings
from paxos_ray.wire.signing import Credentials

log = logging.getLogger("paxos_ray")

CONNECT_S = 2.0
"""How long it may take to open a line, in seconds."""

ELECTION_S = 0.02
"""Ray is asked so much later whether a citizen is dead, in seconds: the election comes first."""

AGAIN_S = 0.1
AGAIN_MOST_S = 30.0
"""The pause after a failed attempt, in seconds. It doubles each time, up to this."""


async def keep_line(member: Member, address: LineAddress, notices: FailureHandler) -> None:
    """Keep a line open to this citizen until it is dead or stopped. If its port refuses another
    one, it is suspected."""
    pause_s, was_open = AGAIN_S, False
    while not (member.dead or member.stopped):
        try:
            line = await connect(address, CONNECT_S)
        except OSError as error:
            log.debug("there is no line to citizen %s: %s", member.id, error)
            if was_open and isinstance(error, ConnectionRefusedError) and member.able:
                notices.suspect(member, asyncio.ensure_future(_probe_later(member)))
            was_open = False
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, AGAIN_MOST_S)
            address = await _moved_to(member) or address
            continue
        member.citizen.line, was_open, pause_s = line, True, AGAIN_S
        await line.closed
        member.citizen.line = None


async def _probe_later(member: Member) -> Exception | None:
    await asyncio.sleep(ELECTION_S)
    return await error_of(member.handle.probe.remote())


async def _moved_to(member: Member) -> LineAddress | None:
    """Where a citizen accepts lines now, if its process can start again; None if it does not
    answer."""
    if not member.stored:
        return None
    with contextlib.suppress(RayError, NotAdmitted, TimeoutError):
        async with asyncio.timeout(CONNECT_S):
            member.introduction = introduction = await member.citizen.introduce.remote()
        line: LineAddress | None = introduction.line
        return line
    return None


async def accept_lines(
    submit: Callable[[str, bytes, ResultSink], None],
    settings: Settings,
    credentials: Credentials,
    **others: LineMethod,
) -> LineAddress | None:
    """Accept lines of clients, and give their writes and reads to `submit`, see `Engine.submit`.
    `others` are further methods. Returns the address for clients; None if there are to be no lines,
    or there is no port for them."""
    if not settings.lines:
        return None

    def passed(method: str, kind: str) -> LineMethod:
        def call(payload: bytes, answer: Respond) -> None:
            submit(kind, payload, ResultCallback(answer))

        return passed_by_line(credentials, method, call)

    server = LineServer(
        {
            ECHO: lambda argument, answer: answer(argument, None),
            "write": passed("write", messages.WRITE),
            "read": passed("read", messages.READ),
            **others,
        }
    )
    try:
        return await server.listen(ray.util.get_node_ip_address(), settings.ports)
    except OSError as error:
        log.warning("clients cannot open lines to this relay: %s", error)
        return None
