"""Certificates are renewed while gateways and their clients keep running."""

import logging
import os
import re
import socket
import ssl
import subprocess
import tempfile
import threading
import time
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

import httpx
import pytest

import paxos_ray
from paxos_ray.gateway import certificate as certificate_module
from paxos_ray.lines.tls import Trust
from tests.gateway.peers import Peer, local_gateway
from tests.support.gateways import SECRET, disconnect, make_certificate
from tests.support.soon import SOON_S, until

DAY_S = 86_400

CONFIGURATION = """
[ca]
default_ca = own
[own]
database = index
serial = serial
new_certs_dir = .
default_md = sha256
policy = policy
[policy]
commonName = supplied
"""
AUTHORITY = "basicConstraints=critical,CA:true\nkeyUsage=keyCertSign"
PLAIN_AUTHORITY = "basicConstraints=critical,CA:true"  # as from `openssl req -x509`
LEAF = "subjectAltName=DNS:localhost,IP:127.0.0.1"


class Pair(NamedTuple):
    certificate: Path
    key: Path

    @property
    def der(self):
        return ssl.PEM_cert_to_DER_cert(self.certificate.read_text())


@pytest.fixture
def issue(tmp_path):
    """Creates a certificate that is valid between two numbers of days from now."""

    def issue(extensions=LEAF, by=None, days=(-1, 90)):
        folder = Path(tempfile.mkdtemp(dir=tmp_path))
        files = {"config": CONFIGURATION, "extensions": extensions, "index": "", "serial": "01"}
        for name, text in files.items():
            (folder / name).write_text(text)
        start, end = (
            time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() + day * DAY_S)) for day in days
        )
        signer = ["-selfsign", "-keyfile", "tls.key"]
        if by is not None:
            signer = ["-cert", by.certificate, "-keyfile", by.key]
        request = "req -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout tls.key"
        sign = "ca -batch -notext -config config -extfile extensions -in request -out tls.crt"
        for words in (
            [*request.split(), "-out", "request", "-subj", f"/CN={folder.name}"],
            [*sign.split(), "-startdate", start, "-enddate", end, *signer],
        ):
            subprocess.run(["openssl", *words], cwd=folder, check=True, capture_output=True)
        return Pair(folder / "tls.crt", folder / "tls.key")

    return issue


def mount(volume, pair):
    """Replace both files with one symlink, as Kubernetes does."""
    volume.mkdir(exist_ok=True)
    (volume / "..new").symlink_to(pair.certificate.parent)
    (volume / "..new").replace(volume / "..data")
    for file in pair:
        if not (volume / file.name).is_symlink():
            (volume / file.name).symlink_to(f"..data/{file.name}")
    return Pair(*(volume / file.name for file in pair))


def start(gateways, served, pair, **popen):
    """Start the command in front of the shared worker, and return its port."""
    files = "--certificate", pair.certificate, "--private-key", pair.key
    options = "--port", 0, "--address", served.folder / "state", *files
    process = gateways.command(*options, stdout=subprocess.PIPE, **popen)
    return int(process.stdout.readline().rpartition(b":")[2])


def certificate_at(port):
    return ssl.PEM_cert_to_DER_cert(ssl.get_server_certificate(("127.0.0.1", port)))


def probe(port, path):
    return httpx.get(f"http://127.0.0.1:{port}/{path}", timeout=SOON_S, trust_env=False).status_code


def attach(port, authority, host="127.0.0.1"):
    url = f"paxos-ray://{host}:{port}?ca={authority}"
    return paxos_ray.attach("shop", address=url, secret=SECRET)


def call_once(port, authority, host="127.0.0.1"):
    try:
        return attach(port, authority, host).counter("sold").increment(timeout_s=SOON_S)
    finally:
        disconnect(f":{port}")


@pytest.fixture
def certificates(monkeypatch):
    """The module that loads a gateway's certificate, which checks its files often."""
    monkeypatch.setattr(certificate_module, "CHECK_INTERVAL_S", 0.01)
    return certificate_module


def warnings_with(caplog, text):
    return [r for r in caplog.records if text in r.getMessage() and r.levelno == logging.WARNING]


@pytest.mark.slow
@pytest.mark.parametrize("change", ["renewed", "deleted"])
def test_a_running_client_reconnects_after_its_authority_file_changes(served, gateways, change):
    gateway = gateways.start("--address", served.folder / "state")
    authority = gateways.folder / "ca.pem"
    authority.write_bytes(gateways.certificate.read_bytes())
    counter = attach(gateway.port, authority).counter(change)
    assert counter.increment(timeout_s=SOON_S) == 1
    if change == "renewed":
        authority.write_bytes(make_certificate(gateways.certificate).read_bytes())
    else:
        authority.unlink()
    gateway.process.terminate()
    gateway.process.wait(SOON_S)
    gateways.start("--address", served.folder / "state", port=gateway.port)
    assert counter.increment(timeout_s=SOON_S) == 2


@pytest.mark.slow
def test_the_command_is_ready_once_an_expired_certificate_is_replaced(
    served, gateways, issue, tmp_path
):
    volume = tmp_path / "volume"
    port = start(gateways, served, mount(volume, expired := issue(days=(-90, -1))))
    assert (probe(port, "livez"), probe(port, "readyz")) == (200, 503)
    until(lambda: "clients reject it" in gateways.output)
    with pytest.raises(paxos_ray.NotAdmitted, match=r"has expired\. Check this machine's clock"):
        call_once(port, expired.certificate)
    mount(volume, renewed := issue())
    until(lambda: probe(port, "readyz") == 200)
    assert call_once(port, renewed.certificate) > 0


@pytest.mark.slow
def test_a_key_can_come_from_a_pipe(served, gateways, issue, tmp_path):
    pair = issue()
    os.mkfifo(pipe := tmp_path / "pipe")
    threading.Thread(target=pipe.write_bytes, args=[pair.key.read_bytes()], daemon=True).start()
    port = start(gateways, served, Pair(pair.certificate, pipe))
    pair.certificate.touch()
    until(lambda: "not a regular file" in gateways.output)
    assert call_once(port, pair.certificate) > 0


def test_a_swapped_volume_is_loaded_without_dropping_connections(certificates, issue, tmp_path):
    old, new = issue(), issue()
    files = mount(tmp_path / "volume", old)
    trust = ssl.create_default_context(cafile=old.certificate)
    with local_gateway(certificates.Certificate(*files)) as local, Peer(local.port, tls=trust) as a:
        a.attach()
        mount(tmp_path / "volume", new)
        until(lambda: certificate_at(local.port) == new.der)
        a.call("read", b"")
        until(lambda: local.island.calls)
        local.island.respond(0, None)
        assert a.response() is not None


@pytest.mark.parametrize("first", [0, 1], ids=["certificate", "key"])
def test_files_can_be_replaced_one_at_a_time(certificates, issue, caplog, first):
    files, new = issue(), issue()
    old = files.der
    with local_gateway(certificates.Certificate(*files)) as local:
        files[first].write_bytes(new[first].read_bytes())
        until(lambda: warnings_with(caplog, "keeps its current certificate"))
        assert (certificate_at(local.port), probe(local.port, "readyz")) == (old, 200)
        files[1 - first].write_bytes(new[1 - first].read_bytes())
        until(lambda: certificate_at(local.port) == new.der)


@pytest.mark.parametrize("flaw", ["missing", "empty", "expired", "early", "malformed"])
def test_an_unusable_pair_is_reported_once_and_not_served(
    certificates, issue, tmp_path, caplog, flaw
):
    old, new = issue(), issue(days={"expired": (-9, -1), "early": (1, 9)}.get(flaw, (-1, 9)))
    if flaw == "missing":
        new.key.unlink()
    elif flaw == "empty":
        new.certificate.write_bytes(b"")
    elif flaw == "malformed":  # OpenSSL loads it
        der = re.sub(rb"\d{12}Z", b"999999999999Z", new.der)
        new.certificate.write_text(ssl.DER_cert_to_PEM_cert(der))
    certificate = certificates.Certificate(*mount(tmp_path / "volume", old))
    context = certificate.context
    mount(tmp_path / "volume", new)
    certificate.check()
    certificate.check()
    assert certificate.context is context
    assert len(warnings_with(caplog, "keeps its current certificate")) == 1


def set_clock(monkeypatch, certificates, days):
    clock = SimpleNamespace(time=lambda: time.time() + days * DAY_S)
    monkeypatch.setattr(certificates, "time", clock)


def test_a_certificate_is_served_once_it_becomes_valid(certificates, issue, tmp_path, monkeypatch):
    certificate = certificates.Certificate(*mount(tmp_path / "volume", issue()))
    context = certificate.context
    mount(tmp_path / "volume", issue(days=(1, 20_000)))  # after 2049, dates have another format
    certificate.check()
    set_clock(monkeypatch, certificates, 2)
    certificate.check()
    assert certificate.context is not context


def test_a_gateway_warns_daily_before_expiry_and_is_not_ready_afterward(
    certificates, issue, caplog, monkeypatch
):
    certificate = certificates.Certificate(*issue(days=(0, 90)))
    # By day 61, cert-manager has only just renewed it.
    for day, warnings in ((61, 0), (80, 1), (80.5, 1), (81.5, 2), (89.9, 3)):
        set_clock(monkeypatch, certificates, day)
        certificate.check()
        assert len(warnings_with(caplog, "expires on")) == warnings
    with local_gateway(certificate) as local:
        assert probe(local.port, "readyz") == 200
        set_clock(monkeypatch, certificates, 90.1)
        assert (probe(local.port, "livez"), probe(local.port, "readyz")) == (200, 503)
        until(lambda: warnings_with(caplog, "clients reject it"))


def with_issuer(issue, days):
    """Create a certificate for 90 days, followed by an issuer that is valid for these days."""
    issuer = issue(AUTHORITY, issue(AUTHORITY), days)
    pair = issue(by=issuer, days=(-1, 90))
    pair.certificate.write_text(pair.certificate.read_text() + issuer.certificate.read_text())
    return pair


def test_a_gateway_warns_of_an_issuer_that_expires_first(certificates, issue, caplog, monkeypatch):
    certificate = certificates.Certificate(*with_issuer(issue, (-365, 40)))
    for day, warnings in ((0, 0), (20, 1), (20.5, 1), (41, 2)):
        set_clock(monkeypatch, certificates, day)
        certificate.check()
        assert len(warnings_with(caplog, "has an issuer")) == warnings
    assert warnings_with(caplog, "clients may reject it")
    assert certificate.is_valid, "clients may know another path, as with a cross-signed root"


def test_a_chain_with_an_expired_issuer_is_served_only_as_a_last_resort(
    certificates, issue, tmp_path, caplog, monkeypatch
):
    certificate = certificates.Certificate(*mount(tmp_path / "volume", issue(days=(-1, 9))))
    context = certificate.context
    mount(tmp_path / "volume", with_issuer(issue, (-9, -1)))
    certificate.check()
    assert certificate.context is context
    assert warnings_with(caplog, "has an issuer")
    set_clock(monkeypatch, certificates, 10)
    certificate.check()
    assert certificate.context is not context


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["intermediate", "plain"])
def test_any_issuer_can_be_the_authority(served, gateways, issue, kind):
    issuer = (
        issue(AUTHORITY, issue(AUTHORITY)) if kind == "intermediate" else issue(PLAIN_AUTHORITY)
    )
    port = start(gateways, served, issue(by=issuer))
    assert call_once(port, issuer.certificate) > 0
    with pytest.raises(paxos_ray.NotAdmitted, match="not trusted"):
        call_once(port, issue(AUTHORITY).certificate)


def test_the_systems_authorities_keep_pythons_checks():
    assert Trust("").context().verify_flags == ssl.create_default_context().verify_flags


@pytest.mark.slow
@pytest.mark.parametrize("listed", ["shop.invalid", "shop.invalid."])
def test_a_name_can_end_with_a_dot(served, gateways, issue, monkeypatch, listed):
    def resolve(host, *rest, resolve=socket.getaddrinfo):
        looked_up.add(host)
        return resolve("127.0.0.1", *rest)

    looked_up = set()
    pair = issue(f"subjectAltName=DNS:{listed}")
    port = start(gateways, served, pair)
    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    assert call_once(port, pair.certificate, "shop.invalid.") > 0
    assert looked_up == {"shop.invalid."}, "the dot turns off the resolver's search domains"
    with pytest.raises(paxos_ray.NotAdmitted, match="Hostname mismatch"):
        call_once(port, pair.certificate, "bank.invalid.")
