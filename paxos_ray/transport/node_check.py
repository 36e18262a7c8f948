"""Finds out quickly whether a node is cut off.

The operating system accepts or refuses a connection itself, however busy the process behind the
port is. So silence means something here after a few round trips, and not only after the longest
time that a process may have to wait for the processor.
"""

from __future__ import annotations

import asyncio
import errno
import select
import socket
from collections.abc import Sequence
from typing import NamedTuple

from paxos_ray.wire.reports import RayAddress

LEAST_S = 0.05
TRIPS = 4
"""A node answers within so many round trips, or `LEAST_S` seconds if that is more."""

FIRST_S = 1.0
"""How long to wait while the time of a round trip is not known, in seconds."""

_LOOK_S = 0.002


class Port(NamedTuple):
    """A port that this process could reach, and within how many seconds it should answer."""

    address: RayAddress
    limit_s: float


async def measure_port(address: RayAddress) -> Port | None:
    """The port at this address; None if it cannot be reached, for example because of a firewall."""
    clock = asyncio.get_running_loop().time
    began = clock()
    if not await _answers(Port(address, FIRST_S)):
        return None
    return Port(address, max(LEAST_S, TRIPS * (clock() - began)))


async def silent_ports(ports: Sequence[Port]) -> list[Port]:
    """Those of these ports that are silent. None are if all are: then the fault may be here."""
    answers = await asyncio.gather(*map(_answers, ports))
    silent = [port for port, answer in zip(ports, answers, strict=True) if not answer]
    return silent if any(answers) else []


async def _answers(port: Port) -> bool:
    """Whether a connection is accepted or refused in time. After half of it there is a second
    attempt, since a packet may be lost."""
    clock = asyncio.get_running_loop().time
    family = socket.AF_INET6 if ":" in port.address[0] else socket.AF_INET
    attempts: dict[int, socket.socket] = {}
    ended = select.poll()  # and not the event loop, which may be late to notice an answer
    try:
        for _ in range(2):
            attempt = socket.socket(family)
            attempts[attempt.fileno()] = attempt
            attempt.setblocking(False)
            if (error := attempt.connect_ex(port.address)) != errno.EINPROGRESS:
                return _is_answer(error)
            ended.register(attempt, select.POLLOUT)
            until = clock() + port.limit_s / 2
            while not (found := ended.poll(0)) and clock() < until:  # noqa: ASYNC110
                await asyncio.sleep(_LOOK_S)
            for file, _ in found:
                return _is_answer(attempts[file].getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))
        return False
    except OSError:  # such as too many open files, which says nothing about the node
        return True
    finally:
        for attempt in attempts.values():
            attempt.close()


def _is_answer(error: int) -> bool:
    return error not in (errno.EHOSTUNREACH, errno.ENETUNREACH)
