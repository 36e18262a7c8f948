"""Both ends of a gateway's connection still understand a recorded conversation.

The recording was made with nonces of zero bytes, the island "shop" and the tests' secret.
"""

import asyncio
import json
import pickle
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest

from paxos_ray.embedding.command_calls import ATTACH, GatewayWelcome
from paxos_ray.embedding.owner_finder import introduce
from paxos_ray.lines import handshake
from paxos_ray.lines.frames import ANSWER, FrameReader
from paxos_ray.lines.gateway_line import connect_to_gateway
from paxos_ray.lines.gateway_protocol import OLDEST_VERSION, RECEPTION, VERSION
from paxos_ray.wire.addresses import Endpoint
from paxos_ray.wire.signing import NO_SECRET
from tests.gateway.peers import CREDENTIALS, Peer, local_gateway
from tests.support.soon import SOON_S, until

HERE = Path(__file__).parent


@pytest.fixture(params=range(OLDEST_VERSION, VERSION + 1))
def recorded(request, monkeypatch):
    monkeypatch.setattr(handshake, "os", SimpleNamespace(urandom=bytes))
    messages = json.loads((HERE / f"gateway-{request.param}/conversation.json").read_text())
    return {name: bytes.fromhex(text) for name, text in messages.items()}


def test_a_gateway_serves_the_recorded_client(recorded):
    bodies = [body.removeprefix(b"call\0") for _, _, body in FrameReader().feed(recorded["calls"])]
    with local_gateway() as local, Peer(local.port) as peer:
        peer.socket.sendall(recorded["greeting"])
        reception = peer.receive(len(recorded["reception"]))
        assert reception[RECEPTION.size :] == recorded["reception"][RECEPTION.size :]
        peer.socket.sendall(recorded["confirmation"] + recorded["attach"])
        assert peer.response()[:2] == (1, ANSWER)
        peer.socket.sendall(recorded["calls"])
        until(lambda: len(local.island.calls) == len(bodies))
        assert [request for request, _ in local.island.calls] == list(map(pickle.loads, bodies))
        if "staged" in recorded:  # a write that is staged in two parts
            peer.socket.sendall(recorded["staged"])
            until(lambda: local.island.calls[-1][0] == ("write", (b"head and tail",), None))


def test_a_client_attaches_to_the_recorded_gateway(recorded):
    def serve(listener):
        with listener.accept()[0] as accepted:
            script = {"greeting": "reception", "confirmation": "methods", "attach": "welcome"}
            for expected, response in script.items():
                accepted.recv(len(recorded[expected]), socket.MSG_WAITALL)
                accepted.sendall(recorded[response])
            accepted.recv(1)

    async def attach(port):
        endpoint = Endpoint("localhost", port)
        line = await connect_to_gateway("shop", endpoint, "127.0.0.1", CREDENTIALS, None)
        try:
            return GatewayWelcome.parse(await introduce(line, ATTACH, NO_SECRET))
        finally:
            line.close()
            await line.closed

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        listener.settimeout(SOON_S)
        pool.submit(serve, listener)
        welcome = asyncio.run(attach(listener.getsockname()[1]))
    assert welcome[:7] == ("root", True, "3.11", ("00112233445566ff",), True, 17, "worker.py")


def welcome_on_ray():
    messages = json.loads((HERE / "gateway-2/conversation.json").read_text())
    ((_, _, body),) = FrameReader().feed(bytes.fromhex(messages["welcome on Ray"]))
    return bytes(body)


def test_the_recorded_welcome_names_its_ray_cluster():
    welcome = GatewayWelcome.parse(pickle.loads(welcome_on_ray()))
    assert welcome.ray_session == "session_2027-01-01_00-00-00_000000_17"


def test_a_pickled_handle_loads(paxos_island):
    island = pickle.loads((HERE / "gateway-1/island.pickle").read_bytes())
    assert island.counter("sold").increment() == 1
