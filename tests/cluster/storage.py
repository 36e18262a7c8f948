"""A Redis server that preserves the head's state across head restarts.

The server runs on the hub, which every machine can reach and no machine fault affects, as if Redis
had its own machine. It writes nothing to disk.
"""

import shutil
import subprocess
from pathlib import Path

from tests.cluster.network import HUB, Network, gateway
from tests.support.soon import until

PORT = 6390
_NOTE = "redis"


def installed() -> bool:
    """Return whether `redis-server` (from the Debian package of that name) is installed."""
    return shutil.which("redis-server") is not None


def start(network: Network, directory: Path, machine: int) -> subprocess.Popen[bytes] | None:
    """Start a Redis server for the given machine, if Redis is installed.

    Returns once the server responds. The server stops when the network is removed.
    """
    if not installed():
        return None
    at = gateway(machine)
    command = ["redis-server", "--bind", at, "--port", str(PORT), "--protected-mode", "no"]
    command += ["--save", "", "--appendonly", "no", "--dir", str(directory)]
    with (directory / "redis.log").open("wb") as log:
        started = subprocess.Popen(
            [*network.inside(HUB), *command],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    ping = [*network.inside(HUB), "redis-cli", "-h", at, "-p", str(PORT), "ping"]
    until(
        lambda: subprocess.run(ping, capture_output=True, check=False).stdout.strip() == b"PONG",
        (directory / "redis.log").read_text,
    )
    (directory / _NOTE).write_text(f"{at}:{PORT}")
    return started


def environment(directory: Path) -> dict[str, str]:
    """Return the variables that point the head at the Redis server, if there is one."""
    note = directory / _NOTE
    if not note.exists():
        return {}
    named = {"RAY_external_storage_namespace": directory.name}
    return {"RAY_REDIS_ADDRESS": note.read_text(), **named}
