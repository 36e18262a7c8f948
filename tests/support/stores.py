"""Real S3, SFTP and WebDAV servers on the loopback interface, provided by rclone.

Clients connect through a relay, which simulates outages. Killing rclone instead could leave half an
object, which a real object store never does.
"""

import json
import math
import os
import re
import shutil
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.support.extras import MUST
from tests.support.soon import SOON_S, until

CLIENT_PACKAGES = {"s3": "s3fs", "sftp": "paramiko", "webdav": "webdav4"}

_HOST = "127.0.0.1"
_USER, _PASSWORD = "nobody", "open-sesame"


class Store:
    """A running server.

    `url` is an existing bucket or directory whose files are stored in `root`. The server caches
    listings, so add files there only before the first request. Clients need the variables in
    `environment`.
    """

    def __init__(self, protocol: str, folder: Path, server_port: int) -> None:
        self.protocol, self.root = protocol, folder / "data" / "bucket"
        self.is_stalling = False
        """Whether a client is waiting because of `hang`."""
        self._server_port = server_port
        self._changed = threading.Condition()
        self._is_stopped = False
        self._bytes_left = self._bytes_per_s = math.inf
        self._sockets: set[socket.socket] = set()
        self._listener = socket.create_server((_HOST, 0))
        address = f"{_HOST}:{self._listener.getsockname()[1]}"
        authority = f"{_USER}:{_PASSWORD}@{address}/" if protocol == "sftp" else ""
        self.url = f"{protocol}://{authority}bucket"
        self.environment = _client_environment(protocol, address, folder)
        threading.Thread(target=self._accept, daemon=True).start()

    def stop(self) -> None:
        """Drop all current and future connections."""
        with self._changed:
            self._is_stopped = True
            for connection in self._sockets:
                _disconnect(connection)
            self._changed.notify_all()

    def hang(self, after_bytes: int = 0) -> None:
        """Keep accepting connections, but stop responding after this much more traffic."""
        with self._changed:
            self._bytes_left = after_bytes

    def throttle(self, bytes_per_s: float) -> None:
        """Limit the bandwidth of each connection."""
        self._bytes_per_s = bytes_per_s

    def resume(self) -> None:
        """Undo `stop`, `hang` and `throttle`."""
        with self._changed:
            self._is_stopped = self.is_stalling = False
            self._bytes_left = self._bytes_per_s = math.inf
            self._changed.notify_all()

    def close(self) -> None:
        self.stop()
        _disconnect(self._listener)
        self._listener.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                threading.Thread(target=self._relay, args=(client,), daemon=True).start()

    def _relay(self, client: socket.socket) -> None:
        address = _HOST, self._server_port
        with client, suppress(OSError), socket.create_connection(address) as server:
            with self._changed:
                if self._is_stopped:
                    return
                self._sockets |= {client, server}
            responses = threading.Thread(target=self._copy, args=(server, client), daemon=True)
            responses.start()
            self._copy(client, server)
            responses.join()
            with self._changed:
                self._sockets -= {client, server}

    def _copy(self, source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 17):
                with self._changed:
                    while self._bytes_left <= 0 and not self._is_stopped:
                        self.is_stalling = True
                        self._changed.wait()
                    self._bytes_left -= len(data)
                time.sleep(len(data) / self._bytes_per_s)
                target.sendall(data)
        _disconnect(target)


def _disconnect(connection: socket.socket) -> None:
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


def _client_environment(protocol: str, address: str, folder: Path) -> dict[str, str]:
    """Variables that direct clients to this server and keep them from seeking other credentials."""
    if protocol == "sftp":
        known_hosts = folder / "known_hosts"
        name = f"[{_HOST}]:{address.rpartition(':')[2]}"
        keys = (path.read_text().strip() for path in folder.rglob("id_*.pub"))
        known_hosts.write_text("".join(f"{name} {key}\n" for key in keys))
        options = {"allow_agent": False, "look_for_keys": False}
        return {"FSSPEC_SFTP": json.dumps(options | {"known_hosts": str(known_hosts)})}
    if protocol == "webdav":
        options = {"base_url": f"http://{_USER}:{_PASSWORD}@{address}", "trust_env": False}
        return {"FSSPEC_WEBDAV": json.dumps(options | {"timeout": SOON_S})}
    timeouts = {"read_timeout": SOON_S}  # on a busy machine, rclone joins an upload's parts slowly
    return {
        "AWS_ACCESS_KEY_ID": _USER,
        "AWS_SECRET_ACCESS_KEY": _PASSWORD,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ENDPOINT_URL": f"http://{address}",
        "AWS_CONFIG_FILE": str(folder / "none"),
        "AWS_SHARED_CREDENTIALS_FILE": str(folder / "none"),
        # fsspec caches clients by their options, so this gives each server its own client.
        "FSSPEC_S3": json.dumps({"endpoint_url": f"http://{address}", "config_kwargs": timeouts}),
    }


@contextmanager
def running_store(protocol: str, folder: Path) -> Iterator[Store]:
    """Run a server with its files in `folder`, and point this process and its children at it.

    Skips the test if rclone or the client package is missing.
    """
    rclone, package = shutil.which("rclone"), CLIENT_PACKAGES[protocol]
    if rclone is None or find_spec(package) is None:
        give_up = pytest.fail if os.environ.get(MUST) else pytest.skip
        give_up(f"needs rclone 1.65 or later and {package}: run `.ci/run stores`")
    import fsspec.config

    (folder / "data" / "bucket").mkdir(parents=True)
    # Do not disable the directory cache: rclone then uses far more CPU.
    command = [rclone, "serve", protocol, "data", f"--addr={_HOST}:0"]
    if protocol == "s3":
        command += [f"--auth-key={_USER},{_PASSWORD}", "--no-cleanup", "--etag-hash="]
    else:
        command += [f"--user={_USER}", f"--pass={_PASSWORD}"]
    environment = {"HOME": str(folder), "GOMAXPROCS": "1"}
    log = folder / "server.log"
    with log.open("w") as output:
        server = subprocess.Popen(
            command, cwd=folder, env=environment, stdout=output, stderr=output
        )
    store = None
    try:
        listening = until(lambda: re.search(rf"{_HOST}:([1-9]\d+)", log.read_text()), log.read_text)
        store = Store(protocol, folder, int(listening[1]))
        with pytest.MonkeyPatch.context() as patch:
            for name, value in store.environment.items():
                patch.setenv(name, value)
            options = json.loads(store.environment[f"FSSPEC_{protocol.upper()}"])
            patch.setitem(fsspec.config.conf, protocol, options)
            yield store
    finally:
        if store is not None:
            store.close()
        server.kill()
        server.wait()
