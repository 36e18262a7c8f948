"""`paxos-ray http` over Ray Client, whose server is restarted as it is with the head."""

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import httpx
import pytest

import paxos_ray
from tests.cli.carts import Cart
from tests.support.extras import require
from tests.support.soon import SOON_S, until

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")]

HOST = "127.0.0.1"


@contextmanager
def running(module: str, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    command = [sys.executable, "-m", module, *arguments]
    environment = os.environ | {"RAY_CLIENT_RECONNECT_GRACE_PERIOD": "1"}
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def client_server(cluster: str, port: int) -> Iterator[None]:
    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((HOST, port)) == 0

    options = f"--address={cluster}", f"--host={HOST}", f"--port={port}", "--mode=legacy"
    with running("ray.util.client.server", *options):
        until(listens)
        yield


def test_liveness_fails_with_the_connection_but_not_the_island(cluster: str, name: str) -> None:
    def probe(path: str) -> int:
        return httpx.get(url + path, timeout=SOON_S, trust_env=False).status_code

    require("grpc")
    with socket.create_server((HOST, 0)) as free:
        port = free.getsockname()[1]
    island = paxos_ray.launch(name, 1)
    island.actors("carts", Cart, hosts=1)
    command = "http", name, "carts", "tests.http.shop:Order", "--method=add", "--port=0"
    with ExitStack() as stack:
        with client_server(cluster, port):
            web = stack.enter_context(
                running("paxos_ray.cli", *command, f"--address=ray://{HOST}:{port}")
            )
            url = web.stdout.readline().strip().removesuffix("/carts")
            until(lambda: probe("/readyz") == 200)
            island.shutdown()
            until(lambda: (probe("/livez"), probe("/readyz")) == (200, 503))
        with client_server(cluster, port):
            assert [probe(path) for path in ("/livez", "/readyz") * 2] == [503] * 4
