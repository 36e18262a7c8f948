"""A gateway in this process, and raw connections to it."""

import asyncio
import pickle
import socket
import struct
from contextlib import contextmanager, suppress
from typing import NamedTuple

from paxos_ray.client.event_loop import shared_loop
from paxos_ray.embedding.command_calls import GatewayWelcome
from paxos_ray.gateway.running import Gateway
from paxos_ray.gateway.upstream import Channel, Upstream
from paxos_ray.lines import frames
from paxos_ray.lines import gateway_protocol as protocol
from paxos_ray.lines.handshake import REPLY_BYTES, Handshake
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.wire.signing import credentials_of
from tests.support.gateways import SECRET
from tests.support.soon import SOON_S, until

CREDENTIALS = credentials_of("shop", SECRET)


class HeldCalls(Upstream, Channel):
    """An island that keeps each call in `calls` until the test responds to it."""

    def __init__(self):
        super().__init__("shop")
        self.welcome = GatewayWelcome("root", has_secret=False, python=PYTHON)
        self.calls = []

    async def run(self):
        self.closed = asyncio.get_running_loop().create_future()
        self._report(None)
        await asyncio.Event().wait()

    async def open_channel(self):
        return self

    def send(self, request, done):
        self.calls.append((request, done))

    def close(self):
        pass

    def respond(self, index, result):
        shared_loop().call_soon_threadsafe(self.calls[index][1], result, None)


class Local(NamedTuple):
    gateway: Gateway
    island: HeldCalls
    port: int
    stop: object


@contextmanager
def local_gateway(tls=None, max_connections=100):
    island = HeldCalls()
    gateway = Gateway(island, CREDENTIALS, tls, max_connections)
    stopping = asyncio.Event()
    loop = shared_loop()

    def stop():
        loop.call_soon_threadsafe(stopping.set)

    with socket.create_server(("127.0.0.1", 0), backlog=socket.SOMAXCONN) as listener:
        serving = asyncio.run_coroutine_threadsafe(gateway.serve(listener, bool, stopping), loop)
        try:
            until(island.is_checked.is_set)
            yield Local(gateway, island, listener.getsockname()[1], stop)
        finally:
            stop()
            serving.result(SOON_S)


def greeting(version=protocol.VERSION):
    return protocol.GREETING.pack(protocol.MARK, version, protocol.name_digest("shop"))


class Peer:
    """Speaks the protocol step by step."""

    def __init__(self, port, source="127.0.0.1", tls=None):
        self.socket = socket.create_connection(("127.0.0.1", port), SOON_S, (source, 0))
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_hostname="localhost")
        self.handshake = Handshake(protocol.key_of(CREDENTIALS))
        self._number = 0

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def receive(self, size):
        """Return this many bytes, or fewer if the gateway closes the connection."""
        received = bytearray()
        with suppress(ConnectionError):
            while len(received) < size and (data := self.socket.recv(size - len(received))):
                received += data
        return bytes(received)

    def until_closed(self):
        return self.receive(1 << 20)

    def greet(self, version=protocol.VERSION):
        self.socket.sendall(greeting(version) + self.handshake.hello())
        return protocol.Verdict(protocol.RECEPTION.unpack(self.receive(protocol.RECEPTION.size))[2])

    def attach(self):
        assert self.greet() is protocol.Verdict.ACCEPTED
        self.socket.sendall(self.handshake.confirm(self.receive(REPLY_BYTES)))
        self.send("attach", b"")
        return pickle.loads(self.response()[2])

    def send(self, method, body):
        self._number += 1
        self.socket.sendall(frames.frame(self._number, frames.CALL, method.encode() + b"\0" + body))

    def call(self, method, *arguments):
        self.send("call", pickle.dumps((method, arguments, None)))

    def response(self):
        """Return the next frame that responds to a call, or None if the connection is closed."""
        while len(head := self.receive(17)) == 17:
            size, number, kind = struct.unpack(">QQB", head)
            body = self.receive(size)
            if number:
                return number, kind, body
        return None
