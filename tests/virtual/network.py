"""Machines, and TCP connections between their processes that behave like real ones in an outage.

A blocked link drops packets without an error. TCP resends with exponential backoff, so an existing
connection stays stuck for about as long after the repair as the outage lasted, whereas a new one
works immediately. If only one direction is blocked, a few messages still get through in the other,
but they are never acknowledged.
"""

import asyncio
import random
from collections import deque
from collections.abc import Callable
from itertools import count
from typing import Any

from tests.virtual.loop import Process, current, outside

_FIRST_RESEND_S = 0.2
_MAX_RESEND_S = 120.0
_LINE_TIMEOUT_S = 30.0  # see `keep_alive`
_WINDOW = 4  # the number of messages that are sent without an acknowledgment


def address(machine: int) -> str:
    """Return a machine's IP address."""
    return f"10.0.0.{machine}"


def machine_at(ip: str) -> int:
    """Return the machine with this IP address."""
    return int(ip.rpartition(".")[2])


class Network:
    """The links between the machines, and the ports on which processes listen."""

    def __init__(self, machines: int, seed: int) -> None:
        self.machines = range(machines)
        self.blocked: set[tuple[int, int]] = set()
        """The sender and receiver of each link that drops its packets."""
        self._random = random.Random(seed)
        self._listeners: dict[tuple[str, int], tuple[Process, Any]] = {}
        self._ports = count(10_000)

    def cut(self, machine: int) -> None:
        """Drop all packets to and from a machine."""
        for other in self.machines:
            if other != machine:
                self.blocked |= {(machine, other), (other, machine)}

    def connects(self, one: int, other: int) -> bool:
        """Return whether packets pass in both directions."""
        return (one, other) not in self.blocked and (other, one) not in self.blocked

    def latency_s(self) -> float:
        """Return the time that the next message takes."""
        return self._random.uniform(0.0005, 0.002)

    def listen(self, process: Process, accept: Any = None) -> tuple[str, int]:
        """Open a port and return its address. `accept` creates each connection's protocol."""
        place = address(process.machine), next(self._ports)
        self._listeners[place] = process, accept
        return place

    def answers(self, place: tuple[str, int]) -> bool:
        """Return whether a process at this address would greet the current one."""
        process, _ = self._listeners[place]
        is_running = not process.has_ended and process.postponed is None
        return is_running and self.connects(current.get().machine, process.machine)

    def refuses(self, place: tuple[str, int]) -> bool:
        """Return whether a connection to this address would be refused."""
        process, _ = self._listeners[place]
        return process.has_ended and self.connects(current.get().machine, process.machine)

    async def connect(self, protocol_factory: Any, ip: str, port: int, **_: Any) -> None:
        """Open a connection, like an event loop's `create_connection`."""
        caller, delay_s = current.get(), 1.0
        callee, accept = self._listeners[ip, port]
        while not self.connects(caller.machine, callee.machine):
            await asyncio.sleep(delay_s)
            delay_s *= 2
        await asyncio.sleep(2 * self.latency_s())
        if callee.has_ended:
            raise ConnectionRefusedError
        near, far = _Transport(self, caller, callee), _Transport(self, callee, caller)
        near.other, far.other = far, near
        callee.run(lambda: far.open(accept()))
        near.open(protocol_factory())


class Pipe:
    """One direction of a connection, which delivers messages in order."""

    def __init__(self, network: Network, sender: Process, receiver: Process) -> None:
        self._network = network
        self._link = sender.machine, receiver.machine
        self._receiver = receiver
        self._unsent: deque[tuple[Any, ...]] = deque()
        self._in_flight: deque[tuple[Any, ...]] = deque()
        self._unacknowledged = 0
        self.stuck_since: float | None = None

    def send(self, callback: Callable[..., Any], *arguments: Any) -> None:
        """Run a callback in the receiver once a message has arrived there."""
        network = self._network
        if self.stuck_since is None and not network.connects(*self._link):
            self.stuck_since = asyncio.get_running_loop().time()
            self._unacknowledged = _WINDOW * (self._link in network.blocked)
            outside(_FIRST_RESEND_S, self._resend, _FIRST_RESEND_S)
        is_stuck = self.stuck_since is not None
        if is_stuck and (self._unacknowledged >= _WINDOW or self._link in network.blocked):
            self._unacknowledged = _WINDOW
            self._unsent.append((callback, *arguments))
            return
        self._unacknowledged += is_stuck
        self._in_flight.append((callback, *arguments))
        outside(network.latency_s(), self._deliver)

    def _deliver(self) -> None:
        self._receiver.run(*self._in_flight.popleft())

    def _resend(self, waited_s: float) -> None:
        if not self._network.connects(*self._link):
            delay_s = min(2 * waited_s, _MAX_RESEND_S)
            outside(delay_s, self._resend, delay_s)
            return
        self.stuck_since = None
        while self._unsent:
            self.send(*self._unsent.popleft())


class _Transport(asyncio.Transport):
    """One end of a connection."""

    other: _Transport

    def __init__(self, network: Network, process: Process, peer: Process) -> None:
        super().__init__({"peername": (address(peer.machine), 0)})
        self._process = process
        self._pipe = Pipe(network, process, peer)
        self._protocol: Any = None
        self._is_closed = False
        process.on_end.append(self.abort)

    def open(self, protocol: asyncio.Protocol) -> None:
        self._protocol = protocol
        protocol.connection_made(self)

    def write(self, data: Any) -> None:
        if not self._is_closed:
            was_stuck = self._pipe.stuck_since
            self._pipe.send(self.other._receive, bytes(data))
            if self._pipe.stuck_since != was_stuck:
                outside(_LINE_TIMEOUT_S, self._time_out, self._pipe.stuck_since)

    def abort(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._process.run(lambda: self._protocol.connection_lost(None))
            self._pipe.send(self.other.abort)

    def is_closing(self) -> bool:
        return self._is_closed

    def _time_out(self, stuck_since: float) -> None:
        if self._pipe.stuck_since == stuck_since:
            self.abort()

    def _receive(self, data: bytes) -> None:
        if not self._is_closed:
            self._protocol.data_received(data)
