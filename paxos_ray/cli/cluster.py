"""Selects the Ray cluster for a command and connects to it.

The order of precedence is `--address`, the `RAY_ADDRESS` environment variable, and the cluster
running on this machine. `--address` can also be a directory or a gateway's URL. See `folders` and
`gateways`.

Ray prints messages to stdout, which the CLI reserves for results, so they are redirected while the
process is connected.
"""

import io
import os
import re
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import TYPE_CHECKING, NamedTuple

import paxos_ray
from paxos_ray.cli import folders, gateways
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.output.render import err, only_results, say
from paxos_ray.cli.signals import exit_on_interrupt, handle_sigterm
from paxos_ray.system import command_lines, variable_of
from paxos_ray.wire.addresses import is_gateway

if TYPE_CHECKING:
    from paxos_ray import Cluster

LOCAL = "local"
"""The address that starts a new local Ray cluster, as in `ray.init`."""

last_used: str | None = None
"""The address of the cluster that this process used most recently."""

_RAYLET = re.compile(r"(?:(?:/(?:(?! -).)*|\S*)/)?raylet -.*?-gcs-address=(\S+)")
"""Matches a raylet's command line. Its absolute path may contain spaces."""


class Place(NamedTuple):
    """A gateway or a directory of embedded islands, in the form that `--address` accepts."""

    address: str


@contextmanager
def running(address: str | None) -> Iterator[Place | Cluster]:
    """Use the directory or gateway at `address`, or connect with `on_ray` if it is a cluster."""
    global last_used
    if folders.is_folder(address):
        last_used = None
        with folders.opened(address) as folder, only_results(sys.stderr):
            yield Place(str(folder.path))
    elif is_gateway(address):
        last_used = None
        with gateways.opened(address) as url, only_results(sys.stderr):
            yield Place(url)
    else:
        with on_ray(address) as cluster:
            yield cluster


@contextmanager
def on_ray(address: str | None) -> Iterator[Cluster]:
    """Connect to a running cluster for the duration of the context.

    Uses `address`, then `$RAY_ADDRESS`, then the cluster on this machine. Ray's output goes to
    stderr inside the context. See `only_results`. Raises `NoCluster`, or `CommandError` if several
    clusters are running on this machine and none was specified.
    """
    chosen = choose(address)
    with exit_on_interrupt():
        connect = paxos_ray.connected
    with connect(chosen) as cluster, only_results(sys.stderr):
        _use(cluster)
        if err.is_terminal and chosen != address:
            say(f"Ray cluster at {cluster.address}", style="dim")
        yield cluster


@contextmanager
def embedded() -> Iterator[Cluster]:
    """Run a new local Ray cluster for the duration of the context.

    Ray's output is discarded inside the context. See `only_results`. Raises `NoCluster`.
    """
    with exit_on_interrupt():
        start = paxos_ray.embedded
    with start() as cluster, only_results(io.StringIO()):
        _use(cluster)
        yield cluster


def choose(address: str | None) -> str | None:
    """Return the cluster address to use. Raises `CommandError` if it is ambiguous.

    Call this before importing Ray, which decides at import time whether to send a token.
    """
    gateways.refuse(address)
    if address == LOCAL:
        raise CommandError(
            f"--address {LOCAL} starts a new Ray cluster, which this command cannot do, unlike "
            "launch and demo; pass the address of a running cluster",
            Exit.USAGE,
        )
    return address if _is_connected() else _choose(address)


def is_available(address: str | None) -> bool:
    """Return whether a cluster was specified or is running on this machine."""
    if address == LOCAL:
        return False
    return _effective_address(address) != "auto" or bool(local_clusters())


def running_or_new(address: str | None) -> AbstractContextManager[Place | Cluster]:
    """Use the running cluster, or start one on this machine unless `is_available`."""
    if is_available(address):
        return running(address)
    if is_named(address):
        say(
            "paxos-ray: the address `auto` found no running Ray cluster, so this command starts "
            "its own. To fail instead, pass the cluster's address as HOST:PORT.",
            style="yellow",
        )
    return embedded()


def is_named(address: str | None) -> bool:
    """Return whether `--address` or `$RAY_ADDRESS` specifies a running cluster."""
    return address != LOCAL and bool(address or os.environ.get("RAY_ADDRESS"))


def is_ray_client(address: str | None) -> bool:
    """Return whether connecting to this address uses Ray Client."""
    return _effective_address(address).startswith("ray://")


def _use(cluster: Cluster) -> None:
    global last_used
    last_used = cluster.address
    handle_sigterm()


def _effective_address(address: str | None) -> str:
    """Return the address that `ray.init` would use, falling back to `$RAY_ADDRESS`."""
    if address is None or address == "auto":
        return os.environ.get("RAY_ADDRESS") or "auto"
    return address


def _choose(address: str | None) -> str:
    named, running_here = _effective_address(address), local_clusters()
    if named == "auto":
        if len(running_here) > 1:
            raise CommandError(
                f"{len(running_here)} Ray clusters are running on this machine: choose one with "
                f"--address or RAY_ADDRESS: {', '.join(running_here)}",
                Exit.NO_CLUSTER,
            )
        named = next(iter(running_here), named)
    machine, _, port = named.rpartition(":")
    if machine in ("localhost", "127.0.0.1"):
        named = next(
            (candidate for candidate in running_here if candidate.endswith(f":{port}")), named
        )
    if running_here.get(named):
        # Ray automatically sends a token to the local cluster only if no address is given.
        os.environ.setdefault("RAY_AUTH_MODE", "token")
    return named


def _is_connected() -> bool:
    """Return whether Ray is already connected, as when a program calls `main`."""
    ray = sys.modules.get("ray")
    return ray is not None and bool(ray.is_initialized())


def local_clusters() -> dict[str, bool]:
    """Map the address of each Ray cluster with a local node to whether it needs a token.

    Finds local Ray clusters by scanning processes, without importing Ray.

    The value is False if the current user cannot read the process's environment.

    Each node runs a `raylet` process with the cluster address on its command line. Nodes in other
    network namespaces (containers) are not reachable at that address and are omitted.
    """
    found: dict[str, bool] = {}
    with suppress(OSError):  # fall back to Ray's own cluster discovery
        for pid, command in command_lines().items():
            if raylet := _RAYLET.match(command):
                token = variable_of(pid, "RAY_AUTH_MODE").lower() == "token"
                found[raylet[1]] = found.get(raylet[1], False) or token
    return dict(sorted(found.items()))
