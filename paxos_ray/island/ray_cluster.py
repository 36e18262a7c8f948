"""Connects to a Ray cluster or starts a temporary one, and runs functions on it.

Intended for programs, such as the CLI, that use Ray only to run an island.
"""

import logging
import os
import re
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any, NamedTuple

import ray
from ray.exceptions import GetTimeoutError, RayError, RayTaskError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from paxos_ray.client.live_iterator import limit_of
from paxos_ray.client.tracing import untraced
from paxos_ray.lines.tls import uses_tls
from paxos_ray.machines.values.checks import Duration
from paxos_ray.released_names import keep_names
from paxos_ray.retry import Deadline
from paxos_ray.system.fork_safety import module_lock
from paxos_ray.system.logs import log
from paxos_ray.transport.ray_calls import as_remote
from paxos_ray.wire.errors import IslandError, TimedOut, error_line
from paxos_ray.wire.urls import redact_text, redact_url

_CONNECT_TIMEOUT_S = 3.0
_MAX_SILENCE_S = 60.0  # on one connection
_RETRY_DELAY_S = 0.25
_VERSION_MISMATCH = "Version mismatch"
"""The start of Ray's error when the Ray or Python version differs from the cluster's."""

_HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0"  # and empty settings
_HTTP2_SETTINGS = b"\x04"  # the type of a gRPC server's first frame, in its fourth byte

_connecting = module_lock(globals(), "_connecting", threading.Lock)


class NoCluster(IslandError, ConnectionError):
    """No Ray cluster was found at the address, or none could be started."""


class TaskFailed(IslandError, RuntimeError):
    """A task's process or node died. The task may or may not have had an effect."""


class Cluster(NamedTuple):
    """The Ray cluster that this process is connected to.

    Attributes:
        address: The cluster's address.
        cpus: The total number of CPUs in the cluster.
    """

    address: str
    cpus: float


@contextmanager
def _session(connect: Callable[[], object]) -> Iterator[Cluster]:
    """Stay connected to Ray during the block, calling `connect` only if necessary."""
    if ray.is_initialized():
        yield _current_cluster()
        return
    connect()
    try:
        yield _current_cluster()
    finally:
        ray.shutdown()


def connected(address: str | None = None) -> AbstractContextManager[Cluster]:
    """Return a context manager that connects this process to a running Ray cluster.

    If the process is already connected, it keeps that connection and ignores `address`. A new
    connection uses the namespace in the `RAY_NAMESPACE` environment variable, if set.

    Args:
        address: The cluster's address, as in `ray.init`: `host:port`, `ray://…` or `auto`. Defaults
            to the `RAY_ADDRESS` environment variable, or else the cluster on this machine.

    Raises:
        NoCluster: The connection failed.
    """
    return _session(partial(stay_connected, address or os.environ.get("RAY_ADDRESS") or "auto"))


def stay_connected(address: str, timeout_s: float | None = None) -> None:
    """Connect to the cluster at `address` unless Ray is already connected. Raises `NoCluster`.

    `timeout_s` limits the wait for the server's first response.
    """
    address = _without_query(address)
    # Outside the lock, so that each thread waits only for its own timeout.
    if not ray.is_initialized():
        _check_address(address, timeout_s)
    with _connecting:
        if not ray.is_initialized():
            _init_ray(address)


def embedded() -> AbstractContextManager[Cluster]:
    """Return a context manager that starts a local Ray cluster and stops it on exit.

    If the process is already connected to a cluster, that cluster is used instead.

    Raises:
        NoCluster: Ray could not be started.
    """
    return _session(_start_ray)


def _without_query(address: str) -> str:
    """Remove a `ray://` address's query or fragment, which gRPC ignores but errors would quote."""
    match = re.match(r"(ray://[^/?#]*:\d+)[?#]", address)
    return match[1] if match else address


def _check_address(address: str, timeout_s: float | None) -> None:
    """Raise `NoCluster` if the address is malformed, and otherwise call `_check_port`."""
    if "@" in address and "://" not in address.removeprefix("ray://"):
        raise NoCluster(
            "the address of a Ray cluster has no user or password: give only what follows the @. "
            "A token belongs in RAY_AUTH_TOKEN, with RAY_AUTH_MODE=token."
        )
    if re.match(r"(ray://)?[^/]*:\d+[/?#&,]", address):  # not quoted, since a secret may follow
        raise NoCluster(
            "a Ray cluster's address ends with its port. A gateway's starts with paxos-ray://"
        )
    _check_port(address, timeout_s)


def _init_ray(address: str) -> None:
    namespace = os.environ.get("RAY_NAMESPACE") or None  # within Ray, only Ray Client reads it
    try:
        ray.init(address, namespace=namespace, logging_level=logging.ERROR, log_to_driver=False)
    except (OSError, RuntimeError, ValueError, RayError) as error:
        raise _no_cluster(address, error) from None


def _start_ray() -> None:
    try:
        ray.init(
            address="local",
            num_cpus=max(2, os.cpu_count() or 1),
            include_dashboard=False,
            logging_level=logging.ERROR,
            log_to_driver=False,
        )
    except Exception as error:  # noqa: BLE001 - Ray raises a bare Exception on startup timeout
        raise NoCluster(f"Ray could not be started on this machine: {error}") from None


class Task[T]:
    """A function running on the cluster, as returned by `start`."""

    def __init__(self, reference: Any) -> None:
        self._reference = reference

    def ready(self) -> bool:
        """Return whether the function has returned or failed."""
        done, _ = ray.wait([self._reference], timeout=0)
        return bool(done)

    def result(self, timeout_s: Duration | None = None) -> T:
        """Wait for the function and return its result, or re-raise its exception.

        Args:
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.

        Raises:
            TimedOut: The function did not finish in time. It keeps running.
            TaskFailed: The task's process or node died.
        """
        limit_s = limit_of(timeout_s)
        try:
            value: T = ray.get(self._reference, timeout=limit_s)
        except GetTimeoutError:
            raise TimedOut(
                f"the task did not finish in {limit_s:g} s; it is still running"
            ) from None
        except RayTaskError as error:
            raise error.cause from None
        except RayError as error:
            raise TaskFailed(error_line(error)) from None
        return value


def start[T](
    function: Callable[..., T], *arguments: Any, node_id: str | None = None, num_cpus: float = 1.0
) -> Task[T]:
    """Run a function in another process on the cluster.

    A failed function is not retried, because a retry could, for example, increment a counter twice.

    Args:
        function: The function to run.
        *arguments: The function's arguments.
        node_id: The node to run on. Defaults to any node.
        num_cpus: The number of CPUs to reserve. Defaults to 1.

    Returns:
        A `Task` that provides the result.
    """
    options: dict[str, Any] = {"num_cpus": num_cpus, "max_retries": 0}
    if node_id is not None:
        options["scheduling_strategy"] = NodeAffinitySchedulingStrategy(node_id, soft=False)
    return Task(untraced(as_remote(function).options(**options).remote, *arguments))


def _current_cluster() -> Cluster:
    resources: dict[str, float] = ray.cluster_resources()
    return Cluster(ray.get_runtime_context().gcs_address, resources.get("CPU", 0.0))


def _check_port(address: str, timeout_s: float | None) -> None:
    """Check that a Ray cluster may be listening at `address`, if it has a port.

    Raises `NoCluster` if nothing or another kind of server is listening, because Ray would keep
    retrying for minutes. A silent server may be a busy head, so without `timeout_s` it only causes
    a warning.
    """
    from paxos_ray.lines.gateway_protocol import MARK

    machine, _, port = address.removeprefix("ray://").rpartition(":")
    if not machine or not port.isdecimal():
        return
    deadline = Deadline(max(timeout_s or 0, _CONNECT_TIMEOUT_S))
    try:
        response = _first_bytes(machine.strip("[]"), int(port), len(MARK), deadline)
    except (OSError, OverflowError) as error:
        raise _no_cluster(address, error) from None
    advice = f"use the address paxos-ray://{machine}:{port}"
    if response == MARK:
        raise NoCluster(f"the server at {address} is a gateway, not a Ray cluster: {advice}")
    advice = f"Check the port and RAY_USE_TLS. If it leads to a gateway, {advice}"
    if response is None:
        if timeout_s is not None:
            raise NoCluster(f"the server at {address} did not respond in time. {advice}")
        log.warning("the server at %s is not responding, so Ray will retry. %s", address, advice)
    elif response[3:4] not in (b"", _HTTP2_SETTINGS) and not uses_tls():
        raise NoCluster(f"no Ray cluster at {address}: another kind of server is there. {advice}")


def _first_bytes(machine: str, port: int, size: int, deadline: Deadline) -> bytes | None:
    """Greet a server as gRPC does. Return the start of its response, or None at the deadline."""
    while not deadline.expired:
        with socket.create_connection((machine, port), _CONNECT_TIMEOUT_S) as connection:
            connection.settimeout(deadline.left_s(_RETRY_DELAY_S, _MAX_SILENCE_S))
            response = b""
            try:
                connection.sendall(_HTTP2_PREFACE)
                response = connection.recv(size)
            except TimeoutError:
                continue
            except OSError:
                pass
        if response or uses_tls():  # with TLS, a head hangs up on plaintext
            return response
        time.sleep(deadline.left_s(at_most=_RETRY_DELAY_S))  # a proxy's head may be starting
    return None


def _no_cluster(address: str, error: Exception) -> NoCluster:
    """Build the error for a failed Ray connection from Ray's message and some advice."""
    where = "on this machine" if address == "auto" else f"at {redact_url(address)}"
    reason = redact_text(str(error), address).strip() or type(error).__name__
    if _VERSION_MISMATCH in reason:
        return NoCluster(
            f"the Ray cluster {where} runs different versions: {reason}\nUse exactly the same "
            "versions of Ray and Python as the cluster."
        )
    if isinstance(error, RayError):  # an AuthenticationError
        return NoCluster(f"the Ray cluster {where} rejected this process: {reason}")
    return NoCluster(
        f"no Ray cluster {where}: {reason}\n"
        "Start one with `ray start --head`, or name one with --address or RAY_ADDRESS. If the head "
        "of a running cluster is down, restart it with its original options instead, and stop "
        "no other node."
    )


keep_names(__name__)
