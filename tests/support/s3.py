"""A local S3 server provided by moto."""

import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.soon import attempts


def requests_to(folder: Path) -> list[tuple[str, str]]:
    """Return the method and path of each request so far to the server running in `folder`."""
    return re.findall(r"(GET|HEAD|PUT|POST|DELETE) (\S+) HTTP/", (folder / "server").read_text())


@contextmanager
def s3_server(folder: Path) -> Iterator[dict[str, str]]:
    """Run the server, logging to a file in `folder`.

    Yield the environment variables that point clients at this server and nowhere else.
    """
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    command = [sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", str(port)]
    with (folder / "server").open("w") as log:
        server = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        for _ in attempts():
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", port)) == 0:
                    break
            assert server.poll() is None, (folder / "server").read_text()
        yield {
            "AWS_ACCESS_KEY_ID": "nobody",
            "AWS_SECRET_ACCESS_KEY": "nothing",
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
            "AWS_CONFIG_FILE": str(folder / "none"),
            "AWS_SHARED_CREDENTIALS_FILE": str(folder / "none"),
        }
    finally:
        server.send_signal(signal.SIGKILL)
        server.wait()
