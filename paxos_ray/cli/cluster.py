"""Chooses the Ray cluster that a command uses, and connects to it.

That is the cluster named by `--address`, else by the environment variable `RAY_ADDRESS`, else the
one that runs on this machine. `--address` can also name a folder: see `folders`.

Ray prints messages on standard output, which is for results here. So they are redirected while the
process is connected.
"""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, NamedTuple, Protocol

import paxos_ray
from paxos_ray.cli import folders, local_clusters
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.output.render import err, only_results, say
from paxos_ray.cli.signals import exit_on_interrupt, handle_sigterm

if TYPE_CHECKING:
    from paxos_ray import Cluster

LOCAL = "local"
"""The address that means a new local Ray cluster, as it does for `ray.init`."""

last_used: str | None = None
"""The address of the cluster that this process has used last."""


class Place(Protocol):
    """A Ray cluster, or a folder of embedded islands."""

    @property
    def address(self) -> str:
        """The address, as `--address` takes it."""


class _Folder(NamedTuple):
    address: str


@contextmanager
def running(address: str | None) -> Iterator[Place]:
    """`on_ray`, or if `address` is a folder, a context that has opened that."""
    global last_used
    if folders.is_folder(address):
        last_used = None
        with folders.opened(address) as folder, only_results(sys.stderr):
            yield _Folder(str(folder.path))
    else:
        with on_ray(address) as cluster:
            yield cluster


@contextmanager
def on_ray(address: str | None) -> Iterator[Cluster]:
    """A context that is connected to a running cluster: `address`, else `$RAY_ADDRESS`, else the
    one on this machine.

    Within it, Ray's output goes to standard error: see `only_results`. Raises `NoCluster`, and
    `CommandError` if several clusters run on this machine and none is named.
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
    """A context with a new local Ray cluster, which ends with it. Raises `NoCluster`.

    Within it, Ray's output is discarded: see `only_results`.
    """
    with exit_on_interrupt():
        start = paxos_ray.embedded
    with start() as cluster, only_results(io.StringIO()):
        _use(cluster)
        yield cluster


def choose(address: str | None) -> str | None:
    """The address of the cluster to connect to. Raises `CommandError` if there are several.

    Call it before Ray is imported: Ray decides at its import whether it sends a token.
    """
    if address == LOCAL:
        raise CommandError(
            f"--address {LOCAL} starts a new Ray cluster, which this command cannot do, unlike "
            "launch and demo; pass the address of a running cluster",
            Exit.USAGE,
        )
    return address if _is_connected() else _choose(address)


def is_available(address: str | None) -> bool:
    """Whether to use a running cluster: one is named, or one runs on this machine."""
    if address == LOCAL:
        return False
    return _effective_address(address) != "auto" or bool(local_clusters.clusters())


def warn_if_expected(address: str | None) -> None:
    """Warn that the command starts its own cluster, if the user asked for a running one."""
    if is_named(address):
        say(
            "paxos-ray: the address `auto` found no running Ray cluster, so this command starts "
            "its own. To fail instead, pass the cluster's address as HOST:PORT.",
            style="yellow",
        )


def is_named(address: str | None) -> bool:
    """Whether the user has named a running cluster, by `--address` or `$RAY_ADDRESS`."""
    return address != LOCAL and bool(address or os.environ.get("RAY_ADDRESS"))


def is_ray_client(address: str | None) -> bool:
    """Whether the connection to this address uses Ray Client."""
    return _effective_address(address).startswith("ray://")


def _use(cluster: Cluster) -> None:
    global last_used
    last_used = cluster.address
    handle_sigterm()


def _effective_address(address: str | None) -> str:
    """The address that `ray.init` would use: without one, that of the environment variable."""
    if address is None or address == "auto":
        return os.environ.get("RAY_ADDRESS") or "auto"
    return address


def _choose(address: str | None) -> str:
    named, running_here = _effective_address(address), local_clusters.clusters()
    if named == "auto":
        if len(running_here) > 1:
            raise CommandError(
                f"{len(running_here)} Ray clusters run on this machine: choose one with "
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
        # Ray sends a token to the cluster on this machine by itself only if no address is given.
        os.environ.setdefault("RAY_AUTH_MODE", "token")
    return named


def _is_connected() -> bool:
    """Whether this process is connected already, as when a program calls `main`."""
    ray = sys.modules.get("ray")
    return ray is not None and bool(ray.is_initialized())
