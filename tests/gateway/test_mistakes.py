"""Each mistake in an address, a secret or a certificate gets its own error."""

import socket
import threading
from contextlib import contextmanager, suppress

import pytest

import paxos_ray
from paxos_ray.lines import gateway_line
from paxos_ray.lines.gateway_protocol import MARK, RECEPTION, Verdict
from paxos_ray.remote_clients import gateway_client, gateway_proxy
from paxos_ray.wire.addresses import parse_gateway
from tests.gateway.peers import local_gateway
from tests.support.gateways import SECRET, disconnect, make_certificate
from tests.support.guide_project import reserved_port
from tests.support.soon import SOON_S, until


def call(address, name="shop", secret=SECRET, **options):
    island = paxos_ray.attach(name, address=address, secret=secret, **options)
    return island.counter("sold").increment(timeout_s=SOON_S)


@contextmanager
def server_that_sends(response):
    """Yield the port of a server that sends this to its first connection."""

    def serve():
        with listener.accept()[0] as accepted, suppress(ConnectionError):
            accepted.recv(1 << 16)
            accepted.sendall(response)
            while accepted.recv(1 << 16):
                pass

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield listener.getsockname()[1]


def test_a_wrong_name_or_secret(served):
    url = served.gateway.url
    with pytest.raises(paxos_ray.UnknownIsland, match="another island than 'shp'"):
        call(url, name="shp")
    with pytest.raises(paxos_ray.WrongSecret, match="rejected the secret"):
        call(url, secret="x" * 16)
    with pytest.raises(paxos_ray.SecretNeeded, match="a gateway needs its secret"):
        call(url, secret=None)


def test_certificates(served, tmp_path, monkeypatch):
    url, _, option = served.gateway.url.partition("?")
    for address in (url, f"{url}?ca={make_certificate(tmp_path / 'other.pem')}"):
        with pytest.raises(paxos_ray.NotAdmitted, match=r"certificate .* is not trusted"):
            call(address)
    with pytest.raises(paxos_ray.InvalidArgument, match=r"missing\.pem cannot be read"):
        call(f"{url}?ca=missing.pem")
    with pytest.raises(paxos_ray.NotAdmitted, match="uses TLS"):
        call(f"{url}?tls=off")
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *rest: resolve("127.0.0.1", *rest))
    with pytest.raises(paxos_ray.NotAdmitted, match="Hostname mismatch"):
        call(f"paxos-ray://shop.invalid:{served.gateway.port}?{option}")


def test_handles_work_once_the_mistake_is_fixed(served, tmp_path, monkeypatch):
    monkeypatch.setattr(gateway_proxy, "REJECTION_S", 0.5)
    url, _, certificate = served.gateway.url.partition("?ca=")
    island = paxos_ray.attach("shop", address=f"{url}?ca={tmp_path}/late.pem", secret=SECRET)
    counter = island.counter("fixed")
    with pytest.raises(paxos_ray.InvalidArgument):
        counter.increment()
    (tmp_path / "late.pem").symlink_to(certificate)
    until(lambda: not island._client.closed)
    assert counter.increment() == 1


def test_a_client_never_falls_back_to_plaintext():
    with local_gateway() as local:
        with pytest.raises(paxos_ray.NotAdmitted, match=r"TLS handshake.*\?tls=off"):
            call(f"paxos-ray://127.0.0.1:{local.port}")
        assert local.island.calls == []


def test_a_closed_port_and_an_unknown_name(monkeypatch):
    def resolve(host, *rest, resolve=socket.getaddrinfo):
        if host == "shop.invalid":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return resolve(host, *rest)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    with reserved_port() as port:
        with pytest.raises(paxos_ray.NoQuorum) as raised:
            call(f"paxos-ray://127.0.0.1:{port},shop.invalid", timeout_s=0)
        disconnect(f":{port}")
    assert f"127.0.0.1:{port}: nothing listens on that port" in str(raised.value)
    assert "shop.invalid cannot be resolved" in str(raised.value)


@pytest.mark.parametrize(
    ("response", "error", "text"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", paxos_ray.NotAdmitted, "not a gateway"),
        (RECEPTION.pack(MARK, 9, Verdict.OLD_VERSION), paxos_ray.UpgradeNeeded, "9.*this process$"),
        (RECEPTION.pack(MARK, 0, Verdict.ACCEPTED), paxos_ray.UpgradeNeeded, "0.*the gateway$"),
        (RECEPTION.pack(MARK, 1, Verdict.ACCEPTED) + bytes(999), paxos_ray.WrongSecret, "not have"),
    ],
    ids=["http", "newer", "older", "impostor"],
)
def test_other_servers(response, error, text, monkeypatch):
    monkeypatch.setattr(gateway_line, "CONNECT_TIMEOUT_S", SOON_S)
    with server_that_sends(response) as port, pytest.raises(error, match=text):
        call(f"paxos-ray://127.0.0.1:{port}?tls=off")


@pytest.mark.parametrize(
    "address",
    [
        *("", "a:0", "a:65536", "a:b", "a,", "a/shop", "a..b", "::1", "a b", "x" * 64),
        *("a?tls=on", "a?ca=", "a?tls=off&ca=b", "a?ca=b&tls=off", "a?secret=hidden", "hidden@a"),
    ],
)
def test_invalid_urls(address):
    with pytest.raises(paxos_ray.InvalidArgument) as raised:
        paxos_ray.attach("shop", address=f"paxos-ray://{address}")
    assert "hidden" not in str(raised.value)


@pytest.mark.parametrize("options", [{"address": 3}, {"address": ""}, {"storage": "b"}])
def test_invalid_addresses(options):
    with pytest.raises(paxos_ray.InvalidArgument):
        paxos_ray.attach("shop", **{"address": "a", **options})


def test_a_url_has_one_form_for_every_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    url = parse_gateway("PAXOS-RAY://Shop,[::1]:9/?ca=my%20ca.pem").url
    assert url == f"paxos-ray://shop:7450,[::1]:9?ca={tmp_path}/my%20ca.pem"
    assert parse_gateway(url).url == url


def test_one_setting_selects_a_folder_or_a_gateway(served):
    folder = served.folder / "state"
    first = call(served.gateway.url)
    addresses = folder, str(folder), folder.as_uri()
    assert [call(address, secret=None) - first for address in addresses] == [1, 2, 3]
    disconnect(str(folder))


def test_a_client_neither_deploys_nor_operates(served):
    island = served.attach()
    calls = [
        lambda: island.deploy("stock", dict),
        lambda: island.upgrade("stock", dict),
        lambda: island.autoscale(None),
        island.renew,
        island.recover,
        island.raise_level,
    ]
    for refused in calls:
        with pytest.raises(paxos_ray.InvalidArgument, match="gateway"):
            refused()


def test_a_call_that_is_too_large_does_not_block_the_session(served, monkeypatch):
    monkeypatch.setattr(gateway_client, "_MAX_OPERATION_BYTES", 10_000)
    notes = served.attach().map("notes")
    with pytest.raises(paxos_ray.TooLarge, match="a gateway takes 10,000"):
        notes.put("a", bytes(20_000))
    notes.put("a", bytes(9_000))
    assert served.attach().backlog.calls == 0


@pytest.mark.parametrize(
    "address",
    [
        "https://a:1",
        "paxos://a",
        "paxos_ray://a",
        "paxos-ray:/a",
        " paxos-ray://a",
        '"paxos-ray://a"',
    ],
)
def test_a_mistyped_url_is_not_taken_for_a_ray_cluster_or_a_folder(address):
    with pytest.raises(paxos_ray.InvalidArgument, match="write paxos-ray://HOST:PORT"):
        paxos_ray.attach("shop", address=address)
