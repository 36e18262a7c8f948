"""Finds a stored island's files on all nodes and starts citizens where their files are."""

import time
from collections.abc import Callable, Container, Mapping, Sequence
from typing import Any

import ray
from ray.exceptions import (
    GetTimeoutError,
    OutOfMemoryError,
    RayError,
    RayTaskError,
    WorkerCrashedError,
)

from paxos_ray.client.tracing import untraced
from paxos_ray.coordinator.membership.nodes import living_nodes
from paxos_ray.coordinator.membership.placement import Needs
from paxos_ray.coordinator.relaying.members import Member, launch
from paxos_ray.retry import Deadline
from paxos_ray.storage.file import citizen_id_of
from paxos_ray.storage.inventory import (
    NodeDirectory,
    StoredCitizen,
    distinct_files,
    inspect_directory,
)
from paxos_ray.transport.ray_calls import as_remote
from paxos_ray.transport.scheduling import pinned_to, reserving
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.reports import Identity, Node
from paxos_ray.wire.settings import Settings, TargetSize
from paxos_ray.wire.signing import Credentials

TASK_LIMIT_S = 60.0
"""How long a node may take to list its files, in seconds."""

ENDING_S = 10.0
"""How long a process may keep its file open after the island shuts down, in seconds."""

FILES_POLL_INTERVAL_S = 0.2
"""The interval between listings while files are in use, in seconds."""

READ_BYTES_PER_S = 30e6
"""The rate at which a starting citizen is expected to read its file, on a slow machine."""

ANY_NODE = Needs()


def list_files(
    directory: str,
    needs: Needs = ANY_NODE,
    create: bool = False,
    living: Sequence[str] = (),
    without: Container[str] = (),
) -> tuple[dict[Node, NodeDirectory], list[StoredCitizen]]:
    """List a directory on every node.

    Waits for exiting processes to release their files.

    Args:
        directory: The island's storage directory.
        needs: A citizen's needs. A shared file is attributed to a node that meets them, if there is
            one.
        create: Create the directory on the nodes that meet `needs`. Other nodes do not need it, but
            may have files from an earlier launch.
        living: The IDs of live citizens, whose files are not waited for.
        without: The IDs of nodes to skip.

    Returns:
        Each node's listing (see `inspect_directory`), and all files without duplicates.

    Raises:
        StorageError: The directory could not be listed or created.
    """
    deadline = Deadline(ENDING_S)
    while True:
        nodes = [node for node in living_nodes() if node.id not in without]
        eligible = [node for node in nodes if create and needs.fits(node)]
        tasks = {n: run_on_node(n.id, inspect_directory, directory, n in eligible) for n in nodes}
        directories = _gather(tasks, lambda listing: listing.citizens)
        copies = (
            file._replace(node=node.id)
            for node, listing in directories.items()
            for file in listing.citizens
        )
        unfit = {node.id for node in nodes if node.draining or not needs.fits(node)}
        files = distinct_files(copies, unfit)
        ending = [file for file in files if file.used and citizen_id_of(file.path) not in living]
        if not ending or deadline.expired:
            return directories, files
        time.sleep(FILES_POLL_INTERVAL_S)


def run_on_nodes(
    function: Any,
    *arguments: Any,
    needs: Needs = ANY_NODE,
    files_in: Callable[[Any], object] | None = None,
) -> dict[Node, Any]:
    """Run a function on each node that meets `needs`.

    Returns the results that arrive in time. To search for files, pass `files_in`, which extracts
    them from a result. If no files are found, an unresponsive node is then an error, because it may
    have some. Raises `StorageError`.
    """
    nodes = filter(needs.fits, living_nodes())
    return _gather({node: run_on_node(node.id, function, *arguments) for node in nodes}, files_in)


def _gather(tasks: Mapping[Node, Any], files_in: Callable[[Any], object] | None) -> dict[Node, Any]:
    results = {}
    silent = []
    for node, reference in tasks.items():
        try:
            results[node] = ray.get(reference, timeout=TASK_LIMIT_S)
        except RayTaskError as error:
            if not isinstance(error.cause, StorageError):
                raise
            cause = error.cause
            raise StorageError(cause.path, f"{cause.why} on the node at {node.address}") from None
        except GetTimeoutError, OutOfMemoryError, WorkerCrashedError:
            silent.append(node)
        except RayError:  # the node has just been lost
            continue
    if silent and files_in is not None and not any(map(files_in, results.values())):
        raise StorageError(
            f"the node at {silent[0].address}",
            "it did not list its files, and no other node has any: try again when it is less "
            "busy, or remove it from the cluster",
        )
    return results


def run_on_node(node: str, function: Any, *arguments: Any) -> Any:
    """Run a function on the given node and return an object reference to its result."""
    options = {"num_cpus": 0, "max_retries": 0, **pinned_to(node)}
    return untraced(as_remote(function).options(**options).remote, *arguments)


def start_again(
    island: str,
    file: StoredCitizen,
    settings: Settings,
    target: TargetSize,
    credentials: Credentials,
    accepts_loss: bool = False,
) -> Member:
    """Start a citizen on the node that has its file. See `members.launch` and `Identity`."""
    identity = Identity(
        file.id, file.republic, file.cookie, founder=False, returns=True, accepts_loss=accepts_loss
    )
    scheduling = {**reserving(settings.reserved_cpus), **pinned_to(file.node)}
    credentials = credentials.under(file.republic)
    member = launch(island, identity, settings, target, scheduling, credentials=credentials)
    member.node = file.node
    return member
