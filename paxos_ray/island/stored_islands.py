"""Manages the island files on the cluster's nodes.

`stored_islands` lists and checks them, and `erase` deletes them.
"""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import zip_longest
from pathlib import Path
from urllib.parse import unquote

from paxos_ray.client import blocking
from paxos_ray.client.progress import display
from paxos_ray.coordinator.membership.nodes import living_nodes
from paxos_ray.coordinator.membership.stored_files import (
    ENDING_S,
    FILES_POLL_INTERVAL_S,
    run_on_nodes,
)
from paxos_ray.core.position import Position
from paxos_ray.island.names import check_name, storage_root
from paxos_ray.island.ray_cluster import TaskFailed, start
from paxos_ray.island.recovery import marker
from paxos_ray.island.restart import await_names_released, format_missing_voters
from paxos_ray.island.status import seat
from paxos_ray.recording.files import safe_name
from paxos_ray.retry import Deadline
from paxos_ray.storage.file import citizen_id_of
from paxos_ray.storage.inventory import (
    RestartPlan,
    StoredCitizen,
    check_not_embedded,
    distinct_files,
    plan_restart,
)
from paxos_ray.storage.listing import Findings, browse, delete, examine
from paxos_ray.storage.paths import PathName
from paxos_ray.transport.ray_calls import call_ray, islands, names
from paxos_ray.transport.ray_internals import record_storage
from paxos_ray.wire.errors import RecoveryRefused, StorageError, UnknownIsland
from paxos_ray.wire.settings import RECOVERY


@dataclass(frozen=True, slots=True)
class StoredFile:
    """One citizen's file in a stored island.

    Attributes:
        path: The file's path on its node.
        size: The file's size in bytes.
        node_id: The ID of the Ray node.
        address: The node's address.
        citizen: The citizen's ID.
        seat: The citizen's seat in the last government, as in `CitizenStatus`. `none` means that
            the island continues without this citizen and does not need the file. None if the file
            was not read.
        top: The last log position in the file.
        checkpoint: The position of the stored state, or None if the state is rebuilt from the whole
            log.
        problem: Why the citizen cannot restart from the file, and any damaged large values that a
            check found. None if nothing is wrong.
    """

    path: str
    size: int
    node_id: str
    address: str
    citizen: str
    seat: str | None
    top: Position | None
    checkpoint: Position | None
    problem: str | None


@dataclass(frozen=True, slots=True)
class StoredIsland:
    """An island's files on the cluster's nodes.

    Attributes:
        name: The island's name.
        running: Whether an island with this name is running on the cluster or embedded in a
            program. If so, its files are not read. Use `Island.status` to inspect them.
        files: The citizens' files.
        missing: The IDs of voters that have no usable file here.
        problem: Why `launch` cannot restart the island without data loss, or None if it can.
    """

    name: str
    running: bool
    files: tuple[StoredFile, ...]
    missing: tuple[str, ...]
    problem: str | None

    @property
    def size(self) -> int:
        """The total size of the files, in bytes."""
        return sum(file.size for file in self.files)


def stored_islands(
    storage: PathName,
    name: str | None = None,
    *,
    check: bool = False,
    progress: bool | None = None,
) -> list[StoredIsland]:
    """List the islands that have files on the cluster's nodes.

    Args:
        storage: The storage directory to search on each node.
        name: If given, list only this island. The list is empty if it is not found.
        check: Whether to look for damage by fully reading all files of islands that are not
            running, including large values. This can take a long time. Defaults to False.
        progress: Whether to show progress on stderr. By default, shows it on a terminal.

    Raises:
        StorageError: A directory cannot be read, or `check` is true and the named island is
            running.
        RayNotInitialised: This process is not connected to Ray.
        InvalidArgument: An argument is invalid.
    """
    directory, running = str(storage_root(storage)), islands()
    if name is not None and check_name(name) in running and check:
        raise _running_error(name, directory)
    described = []
    with display("checking", progress if check else False) as report:
        for island, files in _find_files(directory, running, name).items():
            if check and island == name:
                check_not_embedded(files)
            is_running = island in running or any(file.is_embedded for file in files)
            if check and not is_running:
                with _reserved(island, directory):
                    described.append(_check_files(island, files, report))
            else:
                described.append(_describe(island, files, is_running))
    return described


def erase(name: str, storage: PathName) -> StoredIsland:
    """Delete a stored island's files from all cluster nodes, destroying its state.

    Nodes that are offline keep their files.

    Args:
        name: The island's name.
        storage: The storage directory.

    Returns:
        A description of the deleted files. Its `missing` field lists the voters whose files were
        not found.

    Raises:
        UnknownIsland: The island has no files.
        StorageError: The island is running, or a file cannot be deleted.
        RayNotInitialised: This process is not connected to Ray.
        InvalidArgument: An argument is invalid.
    """
    name, directory = check_name(name), str(storage_root(storage))
    with _reserved(name, directory):
        found = _find_files(directory, (), name)
        if not found:
            known = ", ".join(_find_files(directory, islands())) or "none"
            raise UnknownIsland(f"no island {name!r} is stored in {directory}; known: {known}")
        files = found[name]
        check_not_embedded(files)
        for file in files:
            if file.used:  # in use by an island on another cluster
                raise StorageError(file.path, f"{file.problem}: shut its island down first")
        erased = _describe(name, files, False)
        island_directory = str(Path(directory, safe_name(name)))
        run_on_nodes(delete, island_directory)
        call_ray(record_storage, island_directory, False)
    return erased


def _find_files(
    directory: str, running: Sequence[str], name: str | None = None
) -> dict[str, list[StoredCitizen]]:
    """Return the files of every stored island, or only of the island `name`.

    Files of the islands in `running` are not read. Waits for exiting processes to release their
    files.
    """
    only = None if name is None else safe_name(name)
    deadline = Deadline(ENDING_S)
    while True:
        files: dict[str, list[StoredCitizen]] = {}
        by_node = run_on_nodes(
            browse, directory, only, tuple(map(safe_name, running)), files_in=bool
        )
        for node, directories in by_node.items():
            for folder, listing in directories.items():
                located = [file._replace(node=node.id) for file in listing.citizens]
                files.setdefault(unquote(folder), []).extend(located)
        found = {island: distinct_files(files[island]) for island in sorted(files)}
        used = any(file.used and not file.is_embedded for each in found.values() for file in each)
        if not used or deadline.expired:
            return found
        blocking.sleep(FILES_POLL_INTERVAL_S)


@contextlib.contextmanager
def _reserved(name: str, directory: str) -> Iterator[None]:
    """Prevent the island from being launched. Raises `StorageError` if it is running."""
    try:
        with marker(name):
            if set(names(name)) - {RECOVERY}:
                raise _running_error(name, directory)
            yield
    except RecoveryRefused:
        raise StorageError(directory, f"island {name!r} is being started") from None
    await_names_released(name, {RECOVERY})


def _running_error(name: str, directory: str) -> StorageError:
    return StorageError(directory, f"island {name!r} is running: shut it down first")


def _check_files(
    name: str, files: Sequence[StoredCitizen], report: Callable[[str], None]
) -> StoredIsland:
    """Read these files in full and report their problems. Each node reads one at a time."""
    nodes = {file.node: [other for other in files if other.node == file.node] for file in files}
    checked: list[StoredCitizen] = []
    findings: list[Findings] = []
    for batch in zip_longest(*nodes.values()):
        report(f"{name}, {len(checked)} of {len(files)} files")
        present = [file for file in batch if file is not None]
        tasks = [start(examine, file.path, node_id=file.node, num_cpus=0) for file in present]
        for file, task in zip(present, tasks, strict=True):
            try:
                findings.append(task.result())
            except TaskFailed as error:
                findings.append(Findings(f"it could not be read: {error}"))
            checked.append(file._replace(problem=findings[-1].problem or file.problem))
    island = _describe(name, checked, False)  # a damaged value does not prevent a restart
    intact = {id for result in findings for id in result.intact}
    pairs = zip(island.files, findings, strict=True)
    return replace(
        island, files=tuple(_with_damaged_values(file, result, intact) for file, result in pairs)
    )


def _with_damaged_values(file: StoredFile, findings: Findings, intact: set[str]) -> StoredFile:
    """Add a citizen's damaged large values to its `problem`.

    `intact` contains the IDs of the values that some citizen has an intact copy of.
    """
    problems = [] if file.problem is None else [file.problem]
    for id, path in findings.damaged:
        outlook = (
            "the island repairs it from another copy when it runs"
            if id in intact
            else "no citizen here has an intact copy, and `status` names its keys after a launch"
        )
        problems.append(f"the large value {path} is damaged: {outlook}")
    return replace(file, problem="; ".join(problems) or None)


def _describe(name: str, files: Sequence[StoredCitizen], running: bool) -> StoredIsland:
    plan, problem = None, None
    if not running:
        try:
            plan = plan_restart(name, files)
        except StorageError as error:
            problem = error.why
        else:
            problem = _restart_problem(plan)
    addresses = {node.id: node.address for node in living_nodes()}
    described = tuple(
        StoredFile(
            file.path,
            file.size,
            file.node,
            addresses.get(file.node, ""),
            citizen_id_of(file.path),
            _seat(file, plan),
            file.top if file.id else None,
            file.checkpoint,
            None if file.is_embedded else file.problem,
        )
        for file in files
    )
    return StoredIsland(name, running, described, () if plan is None else plan.missing, problem)


def _restart_problem(plan: RestartPlan | None) -> str | None:
    """Return why the island cannot restart from its files, or None if it can."""
    if plan is None:
        return "none of its files can be used"
    if plan.enough:
        return None
    missing = format_missing_voters(plan)
    return f"too few of its voters have a file that can be used; missing: {missing}"


def _seat(file: StoredCitizen, plan: RestartPlan | None) -> str | None:
    if not file.id:
        return None
    if plan is None or file not in plan.returning:
        return "none" if file.problem is None else None
    return seat(plan.government, file.id)
