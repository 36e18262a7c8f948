"""Each mistake in an address, a secret or a certificate gets its own error."""

import asyncio
import socket
import threading
import time
from contextlib import contextmanager, suppress
from traceback import format_exception
from unittest.mock import Mock

import pytest

import paxos_ray
from paxos_ray.client.home import IslandId, OwnIslands
from paxos_ray.island import ray_cluster
from paxos_ray.lines import gateway_line
from paxos_ray.lines.gateway_protocol import MARK, RECEPTION, Verdict
from paxos_ray.remote_clients import gateway_proxy, remote_client
from paxos_ray.wire.addresses import parse_gateway
from paxos_ray.wire.signing import credentials_of
from tests.gateway.peers import CREDENTIALS, Peer, local_gateway
from tests.support.gateways import SECRET, disconnect, make_certificate
from tests.support.guide_project import reserved_port
from tests.support.soon import SOON_S, until


def call(address, name="shop", secret=SECRET, **options):
    island = paxos_ray.attach(name, address=address, secret=secret, **options)
    return island.counter("sold").increment(timeout_s=SOON_S)


@contextmanager
def server_that_sends(response, delay_s=0, ip="127.0.0.1"):
    """Yield the port of a server that sends this to its first connection."""

    def serve():
        with listener.accept()[0] as accepted, suppress(ConnectionError):
            accepted.recv(1 << 16)
            time.sleep(delay_s)
            accepted.sendall(response)
            while accepted.recv(1 << 16):
                pass

    family = socket.AF_INET6 if ":" in ip else socket.AF_INET
    with socket.create_server((ip, 0), family=family) as listener:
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


def test_a_final_newline_in_the_secret_is_explained(served, monkeypatch):
    monkeypatch.setenv("PAXOS_RAY_SECRET", f"{SECRET}\n")
    explanation = "final newline.*PAXOS_RAY_SECRET.*--secret-file drops"
    with pytest.raises(paxos_ray.WrongSecret, match=explanation):
        call(served.gateway.url, secret=None)
    with pytest.raises(paxos_ray.WrongSecret, match=explanation):  # as the island itself does
        CREDENTIALS.verify("call", credentials_of("shop", None).sign("call", b""))


@pytest.mark.slow
def test_a_gateways_address_without_the_scheme(served):
    endpoint = f"127.0.0.1:{served.gateway.port}"
    served.finish(f"""
        import pytest, ray
        ray.init = lambda *_, **__: pytest.fail("Ray would wait for minutes")
        for address in ("{endpoint}", "ray://{endpoint}"):
            with pytest.raises(paxos_ray.NoCluster, match="is a gateway.*paxos-ray://{endpoint}"):
                paxos_ray.attach("shop", address=address, timeout_s=6)
    """)


@pytest.fixture
def without_ray(monkeypatch):
    monkeypatch.setattr("ray.is_initialized", lambda: False)
    monkeypatch.setattr("ray.init", lambda *_, **__: pytest.fail("Ray would wait for minutes"))


@pytest.mark.parametrize("response", [b"HTTP/1.1 400 Bad Request\r\n\r\n", b"\x15\3\3\0\2\2\x46"])
def test_a_load_balancers_address_without_the_scheme(without_ray, response):
    with server_that_sends(response) as port, pytest.raises(paxos_ray.NoCluster) as raised:
        call(f"127.0.0.1:{port}")
    assert f"paxos-ray://127.0.0.1:{port}" in str(raised.value)


def test_an_ipv6_address_without_the_scheme(without_ray):
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    with server_that_sends(MARK, ip="::1") as port, pytest.raises(paxos_ray.NoCluster) as raised:
        call(f"[::1]:{port}")
    assert f"paxos-ray://[::1]:{port}" in str(raised.value)


@pytest.fixture(params=["frozen", "closing"])
def silent_address(request, monkeypatch):
    """The address of a frozen gateway, or of a load balancer that hangs up on plaintext."""

    def hang_up():
        with suppress(OSError):
            while True:
                listener.accept()[0].close()

    monkeypatch.setattr(ray_cluster, "_CONNECT_TIMEOUT_S", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        if request.param == "closing":
            threading.Thread(target=hang_up, daemon=True).start()
        yield f"127.0.0.1:{listener.getsockname()[1]}"


@pytest.mark.parametrize("scheme", ["", "ray://"])
def test_a_silent_address_fails_after_the_timeout(without_ray, silent_address, scheme):
    with (
        ray_cluster._connecting,  # another thread is waiting in Ray
        pytest.raises(paxos_ray.NoCluster, match=f"not respond.*paxos-ray://{silent_address}"),
    ):
        call(scheme + silent_address, timeout_s=0.3)


class RayWasCalled(Exception):
    pass


@pytest.fixture
def until_ray(without_ray, monkeypatch):
    monkeypatch.setattr("ray.init", Mock(side_effect=RayWasCalled))


def test_without_a_timeout_a_silent_address_gets_a_warning(until_ray, silent_address, caplog):
    with pytest.raises(RayWasCalled):
        call(silent_address)
    assert f"paxos-ray://{silent_address}" in caplog.text


def test_a_slow_head_has_the_whole_timeout(until_ray, monkeypatch):
    monkeypatch.setattr(ray_cluster, "_CONNECT_TIMEOUT_S", 0.2)
    with server_that_sends(b"\0\0\0\4\0\0\0\0\0", 0.5) as port, pytest.raises(RayWasCalled):
        call(f"127.0.0.1:{port}", timeout_s=SOON_S)


@pytest.mark.parametrize("silent_address", ["closing"], indirect=True)
def test_a_head_with_tls_may_hang_up(until_ray, silent_address, monkeypatch):
    monkeypatch.setenv("RAY_USE_TLS", "1")
    monkeypatch.setattr(ray_cluster, "_CONNECT_TIMEOUT_S", SOON_S)
    with pytest.raises(RayWasCalled):
        call(silent_address, timeout_s=0)


@pytest.mark.parametrize("rest", ["?hidden", "#hidden"])
@pytest.mark.parametrize("connect", [call, lambda url: ray_cluster.connected(url).__enter__()])
def test_ray_client_gets_its_address_without_a_query_or_fragment(monkeypatch, connect, rest):
    monkeypatch.setattr("ray.is_initialized", lambda: False)
    monkeypatch.setattr("ray.init", init := Mock(side_effect=ConnectionError("timeout")))
    with (
        server_that_sends(b"\0\0\0\4\0\0\0\0\0") as port,
        pytest.raises(paxos_ray.NoCluster) as raised,
    ):
        connect(f"ray://127.0.0.1:{port}{rest}")
    assert [made.args for made in init.call_args_list] == [(f"ray://127.0.0.1:{port}",)]
    assert "hidden" not in str(raised.value)


@pytest.mark.parametrize(
    ("scheme", "rest"),
    [
        *(("", rest) for rest in ("?ca=hidden", ",127.0.0.1:2", "#hidden", "/hidden")),
        *(("ray://", rest) for rest in (",127.0.0.1:2", "&hidden", "/hidden")),
    ],
)
def test_a_url_without_the_scheme(without_ray, monkeypatch, scheme, rest):
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: pytest.fail("looked up"))
    with pytest.raises(paxos_ray.NoCluster, match="starts with paxos-ray://") as raised:
        call(f"{scheme}127.0.0.1:1{rest}")
    assert "hidden" not in str(raised.value)


@contextmanager
def proxy_that_prepends(header, port):
    """Yield the port of a proxy that forwards one request and its response."""

    def serve():
        with listener.accept()[0] as client, Peer(port) as upstream, suppress(ConnectionError):
            upstream.socket.sendall(header + client.recv(1 << 16))
            client.sendall(upstream.until_closed())
            while client.recv(1 << 16):
                pass

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield listener.getsockname()[1]


@pytest.mark.parametrize("option", ["?tls=off", ""])
@pytest.mark.parametrize(
    "header",
    [b"PROXY TCP4 127.0.0.1 127.0.0.1 1 2\r\n", b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0"],
    ids=["v1", "v2"],
)
def test_the_proxy_protocol(header, option, caplog, monkeypatch):
    monkeypatch.setattr(gateway_line, "CONNECT_TIMEOUT_S", SOON_S)
    with local_gateway() as local:
        for _ in range(2):
            with (
                proxy_that_prepends(header, local.port) as port,
                pytest.raises(paxos_ray.NotAdmitted, match="PROXY protocol"),
            ):
                call(f"paxos-ray://127.0.0.1:{port}{option}")
    assert caplog.text.count("PROXY protocol") == 1, "the gateway logs it once"


def test_certificates(served, tmp_path, monkeypatch):
    url, _, option = served.gateway.url.partition("?")
    for address in (url, f"{url}?ca={make_certificate(tmp_path / 'other.pem')}"):
        with pytest.raises(paxos_ray.NotAdmitted, match=r"certificate .* is not trusted"):
            call(address)
    with pytest.raises(paxos_ray.InvalidArgument, match=r"\?ca= cannot be read: No such file"):
        call(f"{url}?ca=missing.pem")
    with pytest.raises(paxos_ray.NotAdmitted, match="uses TLS"):
        call(f"{url}?tls=off")
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *rest: resolve("127.0.0.1", *rest))
    with pytest.raises(paxos_ray.NotAdmitted, match="Hostname mismatch"):
        call(f"paxos-ray://shop.invalid:{served.gateway.port}?{option}")


@pytest.mark.parametrize(
    "path",
    ["hidden", "{}/hidden", "{}/missing.pem/hidden", "{}/ca.pem,hidden", "{}/ca.pem%20hidden"],
)
def test_a_secret_after_ca_is_not_quoted(served, tmp_path, path):
    url = served.gateway.url.partition("?")[0]
    with pytest.raises(paxos_ray.InvalidArgument, match="cannot be read") as raised:
        call(f"{url}?ca={path.format(tmp_path)}")
    assert "hidden" not in "".join(format_exception(raised.value))


def test_a_secret_after_ca_is_not_logged(tmp_path, monkeypatch, caplog):
    async def hang(_):
        await asyncio.Event().wait()

    monkeypatch.setattr(gateway_proxy, "_look_up", hang)
    monkeypatch.setattr(gateway_proxy, "GREETING_TIMEOUT_S", 0.01)
    url = f"paxos-ray://127.0.0.1:1?ca={tmp_path}/hidden"
    island = paxos_ray.attach("shop", address=url, secret=SECRET)
    try:
        assert OwnIslands(IslandId("shop"))[island._client.island_id] is None
    finally:
        disconnect(url)
    assert "the gateway at paxos-ray://127.0.0.1:1 is not responding" in caplog.text
    assert "hidden" not in f"{caplog.text} {island._client.island_id} {island!r}"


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
        (RECEPTION.pack(MARK, 2, Verdict.ACCEPTED) + bytes(999), paxos_ray.WrongSecret, "not have"),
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
        *("a/hidden", "a:1#hidden", "a&secret=hidden", "a:hidden", "a?tls=off#hidden"),
        *("a?ca=b&hidden", "a?ca=b#hidden", "a?ca=b?hidden", "a?ca=ca.pem/hidden/hidden"),
    ],
)
def test_invalid_urls(address, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "ca.pem").touch()
    with pytest.raises(paxos_ray.InvalidArgument) as raised:
        paxos_ray.attach("shop", address=f"paxos-ray://{address}")
    assert "hidden" not in str(raised.value)


@pytest.mark.parametrize("rest", ["a/hidden", "a:1#hidden", "a&hidden", "hidden@a", "a?hidden"])
@pytest.mark.parametrize("scheme", ["paxos-ray", "PAXOS-RAY"])
def test_a_url_in_the_wrong_place_is_not_quoted_with_its_secret(scheme, rest):
    url = f"{scheme}://{rest}"
    for options in ({"storage": url}, {"address": url.encode()}):
        with pytest.raises(paxos_ray.InvalidArgument) as raised:
            paxos_ray.attach("shop", **options)
        assert "hidden" not in str(raised.value)


@pytest.mark.parametrize("rest", ["", ":7450", "?tls=off", "?ca=/ca.pem"])
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_a_url_from_a_file_may_end_with_a_newline(rest, newline):
    url = f"paxos-ray://shop{rest}"
    assert parse_gateway(url + newline) == parse_gateway(url)


def test_an_existing_authority_file_can_have_any_name(tmp_path):
    (tmp_path / "ca#1?").touch()
    assert parse_gateway(f"paxos-ray://a?ca={tmp_path}/ca#1?").authority == f"{tmp_path}/ca#1?"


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
    monkeypatch.setattr(remote_client, "_MAX_OPERATION_BYTES", 10_000)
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
