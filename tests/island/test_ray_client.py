"""Islands are launched and used over a real Ray Client, as with `ray.init("ray://…")`."""

import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.extras import require
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

HOST = "127.0.0.1"
PROGRAM = Path(__file__).with_name("ray_client_program.py")


@pytest.fixture
def address(cluster: str) -> Iterator[str]:
    """The address of a Ray Client server for the tests' cluster."""
    require("grpc")
    with socket.create_server((HOST, 0)) as free:
        port = free.getsockname()[1]

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((HOST, port)) == 0

    # In this mode the server is one process; the default starts another for each client.
    options = [f"--address={cluster}", f"--host={HOST}", f"--port={port}", "--mode=legacy"]
    with subprocess.Popen([sys.executable, "-m", "ray.util.client.server", *options]) as server:
        try:
            until(listens)
            yield f"ray://{HOST}:{port}"
        finally:
            server.kill()


def test_an_island_is_launched_used_and_restored(address: str, name: str, tmp_path: Path) -> None:
    command = [sys.executable, str(PROGRAM), address, name, str(tmp_path)]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=5 * SOON_S)
    assert ran.returncode == 0, ran.stderr
    assert "Traceback" not in ran.stderr, ran.stderr
