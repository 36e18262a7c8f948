"""Runs `paxos-ray gateway`, by default for the island "shop"."""

import os
import re
import subprocess
from pathlib import Path
from typing import NamedTuple

import paxos_ray
from paxos_ray.client.outages import outages
from paxos_ray.remote_clients import routing_client
from tests.embedding.owners import Programs
from tests.support.soon import until

SECRET = "the secret of the gateway"


def make_certificate(path: Path, names: str = "DNS:localhost,IP:127.0.0.1") -> Path:
    """Write a self-signed certificate and its key to one file."""
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 1"
    options = "-subj", "/CN=gateway", "-addext", f"subjectAltName={names}", "-keyout", "/dev/stdout"
    made = subprocess.run([*command.split(), *options], check=True, capture_output=True)
    path.write_bytes(made.stdout)
    return path


def disconnect(part: str) -> None:
    """Close the clients whose folder or URL contains `part`, which would keep reconnecting."""
    proxies = [proxy for key, proxy in routing_client._proxies.items() if part in key.location]
    for proxy in proxies:
        proxy.fail(paxos_ray.IslandShutDown("the test is over"))
    links = [proxy.client.link for proxy in proxies]
    until(lambda: not any(link in links for link, _ in outages.copy()))


class Gateway(NamedTuple):
    process: subprocess.Popen
    port: int
    url: str


class Gateways(Programs):
    """Starts gateways on loopback, which share a certificate."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.certificate = folder / "gateway.pem"
        self._ports: list[int] = []

    def __exit__(self, *details: object) -> None:
        for port in self._ports:
            disconnect(f":{port}")
        super().__exit__(*details)

    def command(
        self, *options: object, island="shop", secret=SECRET, env=os.environ, **popen
    ) -> subprocess.Popen:
        """Run the command with exactly these options."""
        variables = {**env, "PAXOS_RAY_SECRET": secret}
        words = "-m", "paxos_ray.cli", "gateway", island, *map(str, options)
        return super().start(*words, env=variables, **popen)

    def start(self, *options: object, port: int = 0, **names) -> Gateway:
        """Start a gateway, and wait until it has printed its URL."""
        if not self.certificate.exists():
            make_certificate(self.certificate)
        options += "--certificate", self.certificate
        process = self.command("--port", port, *options, **names, stdout=subprocess.PIPE)
        url = process.stdout.readline().decode().strip()
        assert url, self.output
        port = int(re.search(r":(\d+)", url)[1])
        self._ports.append(port)
        return Gateway(process, port, f"{url}?ca={self.certificate}")

    def url_of(self, *gateways: Gateway) -> str:
        """Return one URL for several gateways."""
        endpoints = ",".join(f"localhost:{gateway.port}" for gateway in gateways)
        return f"paxos-ray://{endpoints}?ca={self.certificate}"
