"""Kubernetes' real API server, scheduler and controllers, listening only on loopback.

There is no kubelet or KubeRay operator. Machines and disks are only API objects, and no container
ever starts.
"""

import json
import secrets
import socket
import ssl
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests.kubernetes.manifests import Object
from tests.support.soon import SOON_S, until

PROGRAMS = "etcd", "kube-apiserver", "kube-scheduler", "kube-controller-manager", "kubectl"


class ApiError(Exception):
    """The API server rejected a request."""


class ControlPlane:
    """A client of the API server whose files are in `directory`."""

    def __init__(self, directory: Path, port: int) -> None:
        self.directory = directory
        self.url = f"https://127.0.0.1:{port}"
        self.token = secrets.token_hex(16)
        self.certificate = directory / "apiserver.crt"
        self.config = directory / "config"

    def request(self, method: str, path: str, body: Object | None = None) -> Object:
        """Send a request, which may not contain unknown fields. Raises `ApiError`."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        data = None if body is None else json.dumps(body).encode()
        url = f"{self.url}{path}?fieldValidation=Strict"
        context = ssl.create_default_context(cafile=self.certificate)
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the server generates the certificate
        opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        )
        request = urllib.request.Request(url, data, headers, method=method)
        try:
            with opener.open(request, timeout=SOON_S) as response:
                return dict(json.load(response))
        except urllib.error.HTTPError as error:
            with error:
                raise ApiError(error.read().decode()) from None

    def kubectl(self, *arguments: str, text: str | None = None) -> str:
        """Run `kubectl` with `text` as its input, and return its output."""
        command = ["kubectl", f"--kubeconfig={self.config}", f"--cache-dir={self.directory}/cache"]
        ran = subprocess.run(
            [*command, *arguments], input=text, capture_output=True, text=True, timeout=SOON_S
        )
        assert ran.returncode == 0, ran.stderr
        return ran.stdout

    def is_ready(self) -> bool:
        """Return whether the API server has started."""
        with suppress(ApiError, OSError):
            return bool(self.request("GET", "/api/v1/namespaces/default"))
        return False

    def write_credentials(self) -> None:
        """Write the files that the servers and `kubectl` need."""
        (self.directory / "tokens").write_text(f"{self.token},admin,1,system:masters\n")
        key = ["openssl", "genrsa", "-out", str(self.directory / "accounts.key"), "2048"]
        subprocess.run(key, check=True, capture_output=True)
        server = {"server": self.url, "certificate-authority": str(self.certificate)}
        config = {
            "current-context": "test",
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }
        self.config.write_text(json.dumps({"apiVersion": "v1", "kind": "Config", **config}))


@contextmanager
def running(directory: Path) -> Iterator[ControlPlane]:
    """Run the servers, with their files and logs in `directory`."""
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(3)]
        port, *etcd_ports = (listener.getsockname()[1] for listener in listeners)
    etcd, peer = (f"http://127.0.0.1:{etcd_port}" for etcd_port in etcd_ports)
    plane = ControlPlane(directory, port)
    plane.write_credentials()
    with ExitStack() as stack:

        def start(program: str, *options: str) -> None:
            log = stack.enter_context((directory / f"{program}.log").open("w"))
            command = [program, *options]
            server = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)
            stack.callback(server.wait)
            stack.callback(server.kill)

        start(
            "etcd",
            "--unsafe-no-fsync",
            f"--listen-client-urls={etcd}",
            f"--advertise-client-urls={etcd}",
            f"--listen-peer-urls={peer}",
        )
        start(
            "kube-apiserver",
            f"--etcd-servers={etcd}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            f"--secure-port={port}",
            "--endpoint-reconciler-type=none",
            "--cert-dir=.",
            "--token-auth-file=tokens",
            "--anonymous-auth=false",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
            "--service-account-issuer=test",
            # These wait for a kubelet, or for controllers that do not run here.
            "--disable-admission-plugins=ServiceAccount,TaintNodesByCondition,"
            "StorageObjectInUseProtection",
        )
        until(plane.is_ready, (directory / "kube-apiserver.log").read_text)
        options = f"--kubeconfig={plane.config}", "--leader-elect=false", "--secure-port=0"
        start("kube-scheduler", *options)
        start(
            "kube-controller-manager", *options, "--controllers=disruption,persistentvolume-binder"
        )
        yield plane
