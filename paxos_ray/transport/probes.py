"""Probes that distinguish a lost node or process from a slow one, faster than Ray does.

A node is probed by connecting to one of its ports. The operating system accepts or refuses the
connection no matter how busy the listening process is. Silence is therefore meaningful after a few
round trips, long before it would be safe to give up on a process that is waiting for CPU time.

A process is probed through Ray's gRPC port, which is served by threads that do not need the Python
interpreter. A gRPC server greets every new connection unless the process is suspended or dead, or
its node is unreachable. Ray's own calls use the same port, so if they get through, so does the
probe.
"""

import asyncio
import contextlib
import errno
import select
import socket
from collections.abc import Callable, Collection, Sequence
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

import ray
from ray.exceptions import RayError

from paxos_ray.client.event_loop import in_thread
from paxos_ray.client.interfaces import DISTANT_S
from paxos_ray.lines.line import Line
from paxos_ray.retry import spawn
from paxos_ray.transport.line_rpc import send_echo
from paxos_ray.transport.ray_calls import call_ray
from paxos_ray.wire.reports import RayAddress

ROUND_TRIPS = 4
MIN_TIMEOUT_S = 0.05
"""A node must respond within `ROUND_TRIPS` round trips or this time, whichever is longer."""

FIRST_TIMEOUT_S = 1.0
"""The timeout while the round-trip time is unknown."""

ECHO_AFTER_S = 0.02
"""How long to wait for a response before sending the coordinator an echo.

If the echo also takes this long, the coordinator's node is probed.
"""

PROBE_INTERVAL_S = 0.2
"""The minimum interval between probes of the coordinator's node."""

MEASURE_INTERVAL_S = 1.0
"""The minimum time between a client's measurements of its round trips to the relays."""

PROCESS_TIMEOUT_S = 1.5
"""How long a host or a raylet has to respond to a probe of its process."""

_POLL_INTERVAL_S = 0.002

_HTTP2_HELLO = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0"
"""The start of an HTTP/2 connection: the preface and empty settings."""


class Port(NamedTuple):
    """A port that this process has reached, and its response timeout in seconds."""

    address: RayAddress
    limit_s: float
    samples_s: tuple[float, ...] = (0.0, 0.0, 0.0)  # the last three round trips

    @property
    def round_trip_s(self) -> float:
        """The median sample, so that one lost packet does not count."""
        return sorted(self.samples_s)[1]


def own_ip_toward(address: RayAddress) -> str:
    """Return the IP address from which this machine connects to `address`. Sends nothing.

    In a driver, `ray.util.get_node_ip_address` can return the head's address instead.
    """
    family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as unused:
            unused.connect(address)
            return str(unused.getsockname()[0])
    except OSError:  # there is no route
        return socket.gethostname()


async def measure_port(address: RayAddress) -> Port | None:
    """Measure the port at `address`. Returns None if it is unreachable, as behind a firewall."""
    clock = asyncio.get_running_loop().time
    began = clock()
    sample_s = await _connect_s(Port(address, FIRST_TIMEOUT_S))
    if sample_s is None:
        return None
    return Port(address, max(MIN_TIMEOUT_S, ROUND_TRIPS * (clock() - began)), (sample_s,) * 3)


async def remeasure_port(port: Port) -> Port:
    """Return the port with another sample, or unchanged if it cannot be reached now."""
    sample_s = await _connect_s(Port(port.address, FIRST_TIMEOUT_S))
    if sample_s is None:
        return port
    port = port._replace(samples_s=(*port.samples_s[1:], sample_s))
    return port._replace(limit_s=max(MIN_TIMEOUT_S, ROUND_TRIPS * port.round_trip_s))


async def silent_ports(ports: Sequence[Port]) -> list[Port]:
    """Return the ports whose nodes are unreachable.

    Returns an empty list if every port is silent, because the fault may then be local.
    """
    answers = [time_s is not None for time_s in await asyncio.gather(*map(_connect_s, ports))]
    silent = [port for port, answer in zip(ports, answers, strict=True) if not answer]
    return silent if any(answers) else []


async def _connect_s(port: Port) -> float | None:
    """Return how long a connection takes to be accepted or refused, or None on timeout.

    Makes a second attempt halfway through the timeout, in case a packet was lost.

    The measurement ends at the last poll without a response, so a busy process never overestimates
    it.
    """
    clock = asyncio.get_running_loop().time
    family = socket.AF_INET6 if ":" in port.address[0] else socket.AF_INET
    attempts: dict[int, socket.socket] = {}
    poller = select.poll()  # the event loop could be slow to notice a response
    silent_s = 0.0
    try:
        for _ in range(2):
            attempt = socket.socket(family)
            attempts[attempt.fileno()] = attempt
            attempt.setblocking(False)
            if (error := attempt.connect_ex(port.address)) != errno.EINPROGRESS:
                return silent_s if _is_answer(error) else None
            poller.register(attempt, select.POLLOUT)
            polled_at = clock()
            until = polled_at + port.limit_s / 2
            while polled_at < until:
                now = clock()
                for file, _ in poller.poll(0):
                    error = attempts[file].getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                    return silent_s if _is_answer(error) else None
                silent_s += now - polled_at
                polled_at = now
                if now < until:
                    await asyncio.sleep(_POLL_INTERVAL_S)
        return None
    except OSError:  # such as too many open files, which says nothing about the node
        return silent_s
    finally:
        for attempt in attempts.values():
            attempt.close()


def _is_answer(error: int) -> bool:
    return error not in (errno.EHOSTUNREACH, errno.ENETUNREACH)


async def process_answers(address: RayAddress, limit_s: float) -> bool:
    """Return whether the process at a gRPC address responds within `limit_s` seconds."""
    try:
        async with asyncio.timeout(limit_s):
            reader, writer = await asyncio.open_connection(*address)
            try:
                writer.write(_HTTP2_HELLO)
                # Any reaction counts: with TLS, Ray may close the connection.
                with contextlib.suppress(ConnectionError):
                    await reader.read(1)
                return True
            finally:
                writer.transport.abort()
    except OSError, TimeoutError:
        return False


class RelayNodeProbe:
    """Calls `on_cut_off` when a deputy's node is reachable but the coordinator's is not.

    Used on the clients' event loop.
    """

    def __init__(self) -> None:
        self.on_cut_off: Callable[[], None] = lambda: None
        self._ports: WeakKeyDictionary[Line, Port | None] = WeakKeyDictionary()
        self._probing: asyncio.Task[None] | None = None
        self._measuring: asyncio.Task[None] | None = None

    async def measure(self, line: Line) -> None:
        """Measure how quickly the node at the other end of a new line responds."""
        self._ports[line] = await measure_port(line.address[:2])

    def round_trip_s(self, line: Line | None) -> float:
        """Return a line's network round-trip time, or 0 if it is unknown."""
        port = None if line is None else self._ports.get(line)
        return 0.0 if port is None else port.round_trip_s

    def refresh(self, line: Line | None) -> None:
        """Measure the relays again if the line in use is slow, or was slow last time."""
        if line is None or not line.busy or max(line.silent_s, self.round_trip_s(line)) < DISTANT_S:
            return
        if self._measuring is None or self._measuring.done():
            self._measuring = spawn(self._remeasure())

    async def _remeasure(self) -> None:
        for line, port in list(self._ports.items()):
            if port is not None and not line.closed.done():
                self._ports[line] = await remeasure_port(port)
        await asyncio.sleep(MEASURE_INTERVAL_S)

    def check(self, coordinator: Line | None, *deputies: Line) -> None:
        """Start a probe if the line to the coordinator is silent."""
        if coordinator is None or coordinator.silent_s < ECHO_AFTER_S:
            return
        apart = (line for line in deputies if line.address[0] != coordinator.address[0])
        port, others = self._ports.get(coordinator), [*filter(None, map(self._ports.get, apart))]
        if port and others and (self._probing is None or self._probing.done()):
            self._probing = spawn(self._probe(coordinator, port, others))

    async def _probe(self, line: Line, port: Port, deputy_ports: Sequence[Port]) -> None:
        clock = asyncio.get_running_loop().time
        echoed = send_echo(line)
        sent_at = clock()
        await asyncio.sleep(ECHO_AFTER_S)
        silent = () if echoed.is_set() else await silent_ports((port, *deputy_ports))
        # A saturated link delays the echo and the probe, but other responses still arrive.
        has_received = clock() - sent_at > line.silent_s
        if port in silent and not (echoed.is_set() or has_received):
            self.on_cut_off()
        await asyncio.sleep(PROBE_INTERVAL_S)


async def raylet_address(node: str) -> RayAddress | None:
    """Return the gRPC address of a node's raylet, or None if Ray cannot tell."""
    return (await _raylet_addresses()).get(node)


async def _raylet_addresses() -> dict[str, RayAddress]:
    with contextlib.suppress(RayError, OSError, RuntimeError):
        records: list[dict[str, Any]] = await in_thread(call_ray, ray.nodes)
        return {r["NodeID"]: (r["NodeManagerAddress"], r["NodeManagerPort"]) for r in records}
    return {}


async def silent_among(nodes: Collection[str]) -> list[str]:
    """Return the nodes whose raylets ignore or refuse a probe, although Ray may still list them.

    With its default health checks, Ray takes a minute to give up on a silent node. Until then, it
    keeps scheduling actors there, and they never start.
    """
    known = await _raylet_addresses() if nodes else {}
    addresses = {id: address for id, address in known.items() if id in nodes}
    probes = (process_answers(address, PROCESS_TIMEOUT_S) for address in addresses.values())
    answers = await asyncio.gather(*probes)
    return [id for id, answer in zip(addresses, answers, strict=True) if not answer]


async def is_node_silent(node: str) -> bool:
    """Return whether a node's raylet ignores or refuses a probe. False if the node is unknown."""
    return bool(await silent_among([node]))


async def choose_responsive(choose: Callable[[Collection[str]], str | None]) -> str | None:
    """Return the best node that responds, or else the best node.

    `choose` returns the best node except for the given ones, or None if there is no other.
    """
    silent: list[str] = []
    while (node := choose(silent)) is not None:
        if not await is_node_silent(node):
            return node
        silent.append(node)
    return silent[0] if silent else None
