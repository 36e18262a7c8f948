"""An SFTP server's key is compared with `known_hosts` before the client logs in."""

import os
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from paxos_ray import StorageError
from paxos_ray.storage.locations import write_bytes
from tests.released.framed import BACKUPS

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("store", ["sftp"], indirect=True)]

OTHER_KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
UNKNOWN = "is not in known_hosts"


@pytest.fixture
def know(store, tmp_path, monkeypatch):
    """Writes `known_hosts` from a template with the server's name and keys."""
    from paramiko import HostKeys

    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / ".ssh").mkdir()
    port = urlsplit(store.url).port
    name = f"[127.0.0.1]:{port}"
    fields = {"name": name, "port": port, "hashed": HostKeys.hash_host(name), "other": OTHER_KEY}
    for path in store.root.parents[1].rglob("id_*.pub"):
        fields[path.stem.removeprefix("id_")] = path.read_text().strip()
    return lambda text: (tmp_path / ".ssh" / "known_hosts").write_text(text.format(**fields))


@pytest.mark.parametrize(
    "text",
    [
        "{name} {ed25519}",
        "{name} {rsa}",
        "{hashed} {ecdsa} a comment",
        "{name} {other}\nbackups,{name}\t{ed25519}",
        "@cert-authority * {other}\n|1|x|y {other}\nnonsense\n#,{name} {other}\n*:{port} {rsa}",
    ],
)
def test_a_known_key_is_accepted(store, know, caplog, text):
    know(text)
    write_bytes(f"{store.url}/file", b"content")
    assert os.listdir(store.root) == ["file"]
    assert UNKNOWN not in caplog.text


@pytest.mark.parametrize(
    ("text", "scheme"),
    [
        ("{name} {other}", "sftp"),
        ("{name} {other}", "ssh"),
        ("{name} {other}", "simplecache::sftp"),
        ("{hashed} {other}", "sftp"),
        ("[127.0.0.?]:{port} {other}", "sftp"),
        ("{name} ssh-dss AAAA", "sftp"),
        ("{name} {ed25519}\n@revoked * {ed25519}", "sftp"),
    ],
)
def test_a_contradicting_key_is_rejected(store, know, monkeypatch, text, scheme):
    from paramiko import Transport

    logins = []

    def log_in(*arguments, auth_password=Transport.auth_password):
        logins.append(arguments)
        return auth_password(*arguments)

    monkeypatch.setattr(Transport, "auth_password", log_in)
    know(text)
    with pytest.raises(StorageError, match=r"SHA256:.*known_hosts") as caught:
        write_bytes(f"{scheme}{store.url.removeprefix('sftp')}/file", b"content")
    assert not logins
    assert urlsplit(store.url).password not in str(caught.value)


@pytest.mark.parametrize("text", [None, "127.0.0.1 {other}", "*,!{name} {other}"])
def test_an_unknown_key_is_reported(store, know, caplog, text):
    if text is not None:
        know(text)
    write_bytes(f"{store.url}/file", b"content")
    store.stop()
    store.resume()
    write_bytes(f"{store.url}/file", b"content")
    assert caplog.text.count(UNKNOWN) == 1


def test_a_command_shows_the_warning(store, know):
    (store.root / "backup").write_bytes((BACKUPS / "plain.backup").read_bytes())
    command = [Path(sys.executable).with_name("paxos-ray"), "verify", f"{store.url}/backup"]
    assert UNKNOWN in subprocess.run(command, capture_output=True, text=True, check=False).stderr
