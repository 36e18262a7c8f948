"""An SFTP server's key is compared with `known_hosts` before the client logs in."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from paxos_ray import StorageError
from paxos_ray.storage.locations import write_bytes
from paxos_ray.storage.remote.requests import resolve
from tests.released.framed import BACKUPS

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("store", ["sftp"], indirect=True)]

OTHER_KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
UNKNOWN = "is not in known_hosts"


@pytest.fixture
def know(store, tmp_path, monkeypatch):
    """Writes `known_hosts` from a template with the server's name and keys."""
    from fsspec.config import conf
    from paramiko import HostKeys

    monkeypatch.delitem(conf["sftp"], "known_hosts")
    monkeypatch.setenv("FSSPEC_SFTP", json.dumps(conf["sftp"]))
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / ".ssh").mkdir()
    port = urlsplit(store.url).port
    name = f"[127.0.0.1]:{port}"
    fields = {"name": name, "port": port, "hashed": HostKeys.hash_host(name), "other": OTHER_KEY}
    for path in store.root.parents[1].rglob("id_*.pub"):
        fields[path.stem.removeprefix("id_")] = path.read_text().strip()
    return lambda text: (tmp_path / ".ssh" / "known_hosts").write_text(text.format(**fields))


@pytest.fixture
def logins(store, monkeypatch):
    from paramiko import Transport

    def log_in(*arguments, auth_password=Transport.auth_password):
        made.append(arguments)
        return auth_password(*arguments)

    made = []
    monkeypatch.setattr(Transport, "auth_password", log_in)
    return made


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
def test_a_known_key_is_accepted(store, know, logins, text):
    know(text)
    write_bytes(f"{store.url}/file", b"content")
    assert os.listdir(store.root) == ["file"]
    assert logins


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
def test_a_contradicting_key_is_rejected(store, know, logins, text, scheme):
    know(text)
    with pytest.raises(StorageError, match=r"SHA256:.*known_hosts") as caught:
        write_bytes(f"{scheme}{store.url.removeprefix('sftp')}/file", b"content")
    assert not logins
    assert urlsplit(store.url).password not in str(caught.value)


@pytest.mark.parametrize("text", [None, "127.0.0.1 {other}", "*,!{name} {other}"])
def test_an_unknown_key_is_rejected(store, know, logins, text):
    if text is not None:
        know(text)
    with pytest.raises(StorageError, match=UNKNOWN) as caught:
        write_bytes(f"{store.url}/file", b"content")
    assert not logins
    assert urlsplit(store.url).password not in str(caught.value)


@pytest.mark.skipif(not shutil.which("ssh-keyscan"), reason="needs OpenSSH")
@pytest.mark.parametrize("file", [None, "my hosts"])
def test_the_command_in_the_error_adds_the_key(store, know, tmp_path, monkeypatch, file):
    from fsspec.config import conf

    (tmp_path / ".ssh").rmdir()
    if file is not None:
        monkeypatch.setitem(conf["sftp"], "known_hosts", str(tmp_path / file))
    with pytest.raises(StorageError, match=UNKNOWN) as caught:
        write_bytes(f"{store.url}/file", b"content")
    subprocess.run(["sh", "-c", str(caught.value).split("`")[1]], check=True)
    write_bytes(f"{store.url}/file", b"content")
    assert os.listdir(store.root) == ["file"]


def test_an_explicit_policy_decides_only_about_unknown_servers(store, know, monkeypatch):
    from fsspec.config import conf

    monkeypatch.setitem(conf["sftp"], "host_key_policy", "auto_add")
    know("*:{port} {other}")
    with pytest.raises(StorageError, match="differs"):
        write_bytes(f"{store.url}/file", b"content")
    know("")
    write_bytes(f"{store.url}/file", b"content")


def test_sshfs_is_told_to_check_unless_it_is_configured(store, know, monkeypatch):
    import fsspec
    from fsspec.registry import _registry

    class SSHFileSystem(fsspec.AbstractFileSystem):
        protocol = "ssh", "sftp"

    monkeypatch.setitem(_registry, "sftp", SSHFileSystem)
    assert resolve(store.url)[0].storage_options["known_hosts"] == ()
    monkeypatch.setitem(fsspec.config.conf["sftp"], "known_hosts", "mine")
    assert resolve(store.url)[0].storage_options["known_hosts"] == "mine"


def test_a_command_shows_the_error(store, know):
    (store.root / "backup").write_bytes((BACKUPS / "plain.backup").read_bytes())
    command = [Path(sys.executable).with_name("paxos-ray"), "verify", f"{store.url}/backup"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode
    assert UNKNOWN in " ".join((done.stdout + done.stderr).split())
