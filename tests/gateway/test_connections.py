"""The limits on an authenticated connection, the probes, and draining."""

import http.client
import pickle
import time

import pytest

import paxos_ray
from paxos_ray import InvalidArgument, UpgradeNeeded
from paxos_ray.gateway import connection, running
from paxos_ray.lines import frames
from paxos_ray.lines.gateway_protocol import MAX_MESSAGE_BYTES, Verdict
from paxos_ray.wire.large_values import PIECE_BYTES
from tests.gateway.peers import Peer, local_gateway
from tests.support.gateways import SECRET, disconnect
from tests.support.soon import SOON_S, until


@pytest.fixture
def local(monkeypatch):
    monkeypatch.setattr(running, "DRAIN_TIMEOUT_S", 0.1)
    with local_gateway(max_connections=2) as local:
        yield local


@pytest.fixture
def peer(local):
    with Peer(local.port) as peer:
        peer.attach()
        yield peer


def probe(port, path):
    web = http.client.HTTPConnection("127.0.0.1", port, timeout=SOON_S)
    web.request("GET", path)
    with web.getresponse() as response:
        return response.status


def assert_forwarded(local, count):
    until(lambda: len(local.island.calls) >= count)
    time.sleep(0.1)
    assert len(local.island.calls) == count


@pytest.mark.parametrize(
    ("call", "error"),
    [
        (("want", 5, ()), InvalidArgument),
        (("autoscale", None), InvalidArgument),
        (("renew",), InvalidArgument),
        (("shutdown",), InvalidArgument),
        (("stop",), InvalidArgument),
        (("request", "RaiseLevel", {}), InvalidArgument),
        (("request", "KeepLevel", {"level": 1}), InvalidArgument),
        (("request", "OfALaterRelease", {}), UpgradeNeeded),
    ],
)
def test_operating_the_island_is_not_forwarded(local, peer, call, error):
    peer.call(*call)
    assert isinstance(pickle.loads(peer.response()[2]), error)
    assert local.island.calls == []


@pytest.mark.parametrize(("limit", "value"), [("MAX_CALLS", 3), ("MAX_CALL_BYTES", 2_500)])
def test_further_calls_wait_for_a_response(local, peer, monkeypatch, limit, value):
    monkeypatch.setattr(connection, limit, value)
    for _ in range(10):
        peer.call("write", bytes(1_000))
    assert_forwarded(local, 3)
    local.island.respond(0, b"")
    assert_forwarded(local, 4)


def test_few_pieces_are_fetched_at_a_time_and_they_delay_no_write(local, peer):
    for number in range(10):
        peer.call("read_piece", None, number)
    peer.call("write", b"")
    assert_forwarded(local, connection.MAX_PIECES + 1)
    assert local.island.calls[-1][0].method == "write"


def test_a_client_that_does_not_read_is_dropped(local, peer, monkeypatch):
    monkeypatch.setattr(connection, "MAX_MESSAGE_BYTES", 1 << 20)
    for _ in range(40):
        peer.call("read", b"")
    assert_forwarded(local, 40)
    for index in range(40):
        local.island.respond(index, bytes(1 << 20))
    until(lambda: not local.gateway._connections)


def test_an_oversized_message_is_rejected_by_its_header(peer):
    peer.socket.sendall((MAX_MESSAGE_BYTES + 1).to_bytes(8) + bytes(9))
    assert peer.response() is None


def test_connections_are_limited(local, peer):
    with Peer(local.port) as second, Peer(local.port) as third:
        second.attach()
        assert third.greet() is Verdict.FULL
    until(lambda: len(local.gateway._connections) == 1)
    with Peer(local.port) as fourth:
        fourth.attach()


def test_probes(local):
    assert [probe(local.port, path) for path in ("/livez", "/readyz?a", "/")] == [200, 200, 404]
    local.island.problem = "the island is down"
    assert [probe(local.port, path) for path in ("/livez", "/readyz")] == [200, 503]


def test_a_stopping_gateway_finishes_calls_but_not_long_polls(local, peer, monkeypatch):
    monkeypatch.setattr(running, "DRAIN_TIMEOUT_S", 10 * SOON_S)
    peer.call("watch")
    peer.call("write", b"")
    assert_forwarded(local, 2)
    local.stop()
    until(lambda: probe(local.port, "/readyz") == 503)
    with Peer(local.port) as newcomer:
        assert newcomer.greet() is Verdict.STOPPING
    peer.call("write", b"late")
    assert_forwarded(local, 2)
    local.island.respond(1, "written")
    assert peer.response() == (3, frames.ANSWER, pickle.dumps(("written", None)))
    assert peer.response() is None


def test_stalled_uploads_delay_no_write(local, monkeypatch):
    """A frozen voter stalls them, which must not keep a client from renewing its locks."""
    monkeypatch.setattr(connection, "MAX_CALL_BYTES", connection.MAX_CALL_BYTES >> 10)
    piece = bytes(PIECE_BYTES >> 10)
    url = f"paxos-ray://127.0.0.1:{local.port}?tls=off"
    island = paxos_ray.attach("shop", address=url, secret=SECRET)

    def forwarded(method):
        calls = enumerate(local.island.calls)
        return [index for index, (request, _) in calls if request.method == method]

    try:
        stores = island._client.link.value_stores
        uploads = [stores.keep(["voter"], None, number, piece)["voter"] for number in range(20)]
        until(lambda: forwarded("keep_piece"))
        island.counter("sold").increment.remote()
        until(lambda: forwarded("open"))
        for number, upload in enumerate(uploads):
            index = until(lambda number=number: forwarded("keep_piece")[number:])[0]
            local.island.respond(index, {"voter": (number, None)})
            assert upload.wait(SOON_S) == number
    finally:
        disconnect(url)
