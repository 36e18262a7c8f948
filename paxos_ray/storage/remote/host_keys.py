"""Checks an SFTP server's key against `known_hosts`.

fsspec reads that file with paramiko's parser, which ignores wildcards and revoked keys, and fails
on lines that OpenSSH accepts.
"""

import os
import shlex
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import suppress
from fnmatch import fnmatchcase
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

from fsspec.config import apply_config
from fsspec.implementations.sftp import SFTPFileSystem
from fsspec.utils import infer_storage_options
from paramiko import HostKeys, MissingHostKeyPolicy, SSHException, Transport

_FILES = "~/.ssh/known_hosts", "/etc/ssh/ssh_known_hosts"
_SSH_PORT = 22


class _KnownKey(NamedTuple):
    """A line of `known_hosts`."""

    place: str
    is_revoked: bool
    kind: str
    base64: str


def checking_options(url: str) -> dict[str, Any]:
    """Return the fsspec options that check the server at this URL before logging in."""
    options = apply_config(SFTPFileSystem, infer_storage_options(url))
    file, policy = options.get("known_hosts"), options.get("host_key_policy")
    if "transport_factory" in options or (file and policy):  # the program controls the check
        return {}
    files = tuple(map(os.path.expanduser, [file] if file else _FILES))
    port = int(options.get("port", _SSH_PORT))
    server = _Server(options["host"].lower(), port, files, may_be_unknown=bool(policy))
    checking: dict[str, Any] = {"transport_factory": server}
    if not policy:  # turn off fsspec's own check
        checking |= {"known_hosts": os.devnull, "host_key_policy": MissingHostKeyPolicy}
    return checking


class _Server(NamedTuple):
    """A transport factory with a stable `repr`, since fsspec finds connections by their options."""

    host: str
    port: int
    files: tuple[str, ...]
    may_be_unknown: bool

    @property
    def name(self) -> str:
        """The server's name in `known_hosts`."""
        return self.host if self.port == _SSH_PORT else f"[{self.host}]:{self.port}"

    def __call__(self, *args: Any, **options: Any) -> _CheckingTransport:
        transport = _CheckingTransport(*args, **options)
        transport.server = self
        return transport


class _CheckingTransport(Transport):
    server: _Server

    def start_client(self, *args: Any, **options: Any) -> None:
        known = list(_known_keys(self.server))
        kinds = {key.kind for key in known if not key.is_revoked}
        # A server has several kinds of key, and presents the first one that the client asks for.
        security = self.get_security_options()
        security.key_types = sorted(
            security.key_types,
            key=lambda name: ("ssh-rsa" if name.startswith("rsa-") else name) not in kinds,
        )
        try:
            super().start_client(*args, **options)
            _check(self.server, self.get_remote_server_key().get_base64(), known)
        except BaseException:
            self.close()
            raise


def _check(server: _Server, presented: str, known: list[_KnownKey]) -> None:
    digest = b64encode(sha256(b64decode(presented)).digest()).decode().rstrip("=")
    subject = f"the key of the SFTP server {server.name}, SHA256:{digest},"
    for key in known:
        if key.is_revoked and key.base64 == presented:
            raise SSHException(f"{subject} is revoked in {key.place}. Give the server a new key")
    trusted = [key for key in known if not key.is_revoked]
    if not trusted and not server.may_be_unknown:
        file = Path(server.files[0])
        scan = shlex.join(["ssh-keyscan", "-p", str(server.port), server.host])
        raise SSHException(
            f"{subject} is not in known_hosts. If that is the server's fingerprint, run `mkdir -p "
            f"{shlex.quote(str(file.parent))} && {scan} >> {shlex.quote(str(file))}` on each "
            "machine that connects to it"
        )
    if trusted and all(key.base64 != presented for key in trusted):
        raise SSHException(
            f"{subject} differs from the one in {trusted[0].place}, so another machine may be "
            "posing as the server. If the key was changed on purpose, replace that line"
        )


def _known_keys(server: _Server) -> Iterator[_KnownKey]:
    """Yield the server's keys. Certificate authorities are skipped: paramiko cannot use them."""
    for path in server.files:
        try:
            lines = Path(path).read_text(errors="replace").splitlines()
        except OSError:
            continue
        for number, line in enumerate(lines, 1):
            fields = line.split()
            is_revoked = fields[:1] == ["@revoked"]
            with suppress(ValueError, AssertionError):  # OpenSSH also skips a malformed line
                patterns, kind, base64, *_ = fields[1:] if is_revoked else fields
                if not patterns.startswith(("#", "@")) and _matches(server.name, patterns):
                    yield _KnownKey(f"{path}:{number}", is_revoked, kind, base64)


def _matches(server: str, patterns: str) -> bool:
    if patterns.startswith("|1|"):
        return bool(HostKeys.hash_host(server, patterns) == patterns)
    matching = [
        pattern
        for pattern in patterns.lower().split(",")
        if fnmatchcase(server, pattern.removeprefix("!").replace("[", "[[]"))
    ]
    return bool(matching) and not any(pattern.startswith("!") for pattern in matching)
