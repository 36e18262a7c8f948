"""What a gateway does with peers that have not authenticated, or send nonsense after they have."""

import os
import pickle
import random
import socket
import ssl
import sys
from contextlib import ExitStack, suppress

import pytest

from paxos_ray.gateway import running
from paxos_ray.gateway.certificate import Certificate
from paxos_ray.lines import frames
from paxos_ray.lines.gateway_protocol import MARK, RECEPTION, Verdict
from paxos_ray.lines.handshake import REPLY_BYTES
from tests.gateway.peers import CREDENTIALS, Peer, greeting, local_gateway
from tests.support.gateways import SECRET, make_certificate
from tests.support.soon import until

SEED = int(os.environ.get("FUZZ_SEED", "1"))
ROUNDS = int(os.environ.get("FUZZ_ROUNDS", "150"))


@pytest.fixture
def local():
    with local_gateway() as local:
        yield local


@pytest.fixture(scope="module")
def contexts(tmp_path_factory):
    """A gateway's certificate and its client's TLS context."""
    certificate = make_certificate(tmp_path_factory.mktemp("tls") / "gateway.pem")
    return Certificate(certificate), ssl.create_default_context(cafile=certificate)


def mutated(chance, data):
    """Return `data` with flipped bits, or with a part removed, added or replaced."""
    changed = bytearray(data)
    while changed == data:
        for _ in range(chance.randint(1, 3)):
            start = chance.randrange(len(changed) + 1)
            if chance.random() < 0.5 and start < len(changed):
                changed[start] ^= 1 << chance.randrange(8)
            else:
                end = start + chance.choice([0, 1, 9, 999])
                changed[start:end] = chance.randbytes(chance.choice([0, 1, 9, 9_999]))
    return bytes(changed)


def send_and_leave(peer, chance, data):
    """Send `data` in two parts, and return everything that the gateway sends back."""
    cut = chance.randrange(len(data) + 1)
    with suppress(OSError):
        peer.socket.sendall(data[:cut])
        peer.socket.sendall(data[cut:])
        peer.socket.shutdown(socket.SHUT_WR)
    return peer.until_closed()


def assert_unharmed(local, tls=None):
    until(lambda: not local.gateway._strangers and not local.gateway._connections)
    with Peer(local.port, tls=tls) as peer:
        assert peer.attach()["root"] == "root"


def test_fuzzed_handshakes_reach_no_unpickler(local, monkeypatch):
    chance = random.Random(SEED)
    call = frames.frame(1, frames.CALL, b"attach\0") + frames.frame(2, frames.CALL, b"call\0N.")
    unpickled = []
    with monkeypatch.context() as patches:
        patches.setattr(pickle, "loads", unpickled.append)
        for round in range(ROUNDS):
            with Peer(local.port) as peer:
                if round % 3 == 0:
                    data = mutated(chance, greeting() + peer.handshake.hello())
                elif round % 3 == 1:
                    data = mutated(chance, b"GET /readyz HTTP/1.1\r\nHost: a\r\n\r\n")
                else:
                    assert peer.greet() is Verdict.ACCEPTED
                    proof = peer.handshake.confirm(peer.receive(REPLY_BYTES))
                    if (data := mutated(chance, proof)).startswith(proof):
                        continue
                assert b"attach" not in send_and_leave(peer, chance, data + call)
    assert unpickled == []
    assert_unharmed(local)


def test_fuzzed_tls_handshakes_leave_nothing_behind(contexts):
    chance = random.Random(SEED)
    outgoing = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        contexts[1].wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost").do_handshake()
    hello = outgoing.read()
    with local_gateway(contexts[0]) as local:
        for _ in range(ROUNDS):
            with Peer(local.port) as peer:
                send_and_leave(peer, chance, mutated(chance, hello))
        assert_unharmed(local, contexts[1])


def test_fuzzed_frames_affect_only_their_connection(local):
    """Only the framing is mutated, since a damaged pickle can do anything."""
    chance = random.Random(SEED)
    bodies = b"call\0", b"call\0N.", b"call\0).", b"attach\0", b"group_stage\0", b"\xff", b""
    for _ in range(ROUNDS):
        body = chance.choice(bodies)
        head = frames.frame_head(chance.getrandbits(64), chance.randrange(6), body)
        with Peer(local.port) as peer:
            peer.attach()
            send_and_leave(peer, chance, mutated(chance, head)[: len(head)] + body)
    assert local.island.calls == []
    assert_unharmed(local)


def test_a_recorded_handshake_cannot_be_replayed(local):
    with Peer(local.port) as first, Peer(local.port) as second:
        assert first.greet() is Verdict.ACCEPTED
        proof = first.handshake.confirm(first.receive(REPLY_BYTES))
        second.handshake = first.handshake
        assert second.greet() is Verdict.ACCEPTED
        second.receive(REPLY_BYTES)
        second.socket.sendall(proof)
        assert second.until_closed() == b""
        for secret in (SECRET.encode(), CREDENTIALS._key, first.handshake._key):
            assert secret not in greeting() + first.handshake.hello() + proof


@pytest.mark.parametrize("start", [b"GET /", MARK, b"\0"])
def test_endless_input_is_cut_off(local, start):
    with Peer(local.port) as peer, pytest.raises(ConnectionError):
        peer.socket.sendall(start + bytes(64 << 20))


def test_a_silent_stranger_is_dropped(local, monkeypatch):
    monkeypatch.setattr(running, "HANDSHAKE_TIMEOUT_S", 0.05)
    for sent in (b"", b"pax"):
        with Peer(local.port) as peer:
            peer.socket.sendall(sent)
            assert peer.until_closed() == b""


@pytest.mark.skipif(sys.platform != "linux", reason="it needs a second loopback address")
@pytest.mark.parametrize("sent", [b"", b"p", b"\x16\x03\x01"])
def test_a_flood_displaces_neither_a_client_nor_a_slow_newcomer(contexts, monkeypatch, sent):
    monkeypatch.setattr(running, "MAX_STRANGERS", 8)
    monkeypatch.setattr(running, "HANDSHAKE_TIMEOUT_S", 3600)
    monkeypatch.setattr("paxos_ray.lines.server.HANDSHAKE_TIMEOUT_S", 3600)
    with local_gateway(contexts[0], max_connections=3) as local, ExitStack() as stack:
        client = stack.enter_context(Peer(local.port, "127.0.0.2", contexts[1]))
        client.attach()
        newcomer = stack.enter_context(Peer(local.port, tls=contexts[1]))
        flood = []
        for _ in range(50):
            flood.append(stack.enter_context(Peer(local.port, "127.0.0.2")))
            flood[-1].socket.sendall(sent)
        for stranger in flood[:-7]:
            stranger.until_closed()
        assert sum(map(len, local.gateway._strangers.values())) <= 8
        newcomer.attach()
        stack.enter_context(Peer(local.port, "127.0.0.2", contexts[1])).attach()
        client.call("read", b"")
        until(lambda: local.island.calls)
        local.island.respond(0, None)


def test_a_gateway_with_a_certificate_rejects_plaintext(contexts):
    with local_gateway(contexts[0]) as local, Peer(local.port) as peer:
        assert peer.greet() is Verdict.TLS_NEEDED
        assert peer.until_closed() == b""


def test_only_versions_before_the_window_are_rejected(local):
    with Peer(local.port) as older, Peer(local.port) as newer:
        assert older.greet(version=1) is Verdict.OLD_VERSION
        assert newer.greet(version=3) is Verdict.ACCEPTED


def test_other_protocols_get_a_reception(local):
    with Peer(local.port) as peer:
        peer.socket.sendall(b"SSH-2.0-OpenSSH\r\n")
        assert RECEPTION.unpack(peer.until_closed())[0] == MARK
