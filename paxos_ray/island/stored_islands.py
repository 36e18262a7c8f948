"""The files that islands have stored on the nodes of the cluster: `stored_islands` lists and checks
them, and `erase` deletes them."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import zip_longest
from pathlib import Path
from urllib.parse import unquote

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
from paxos_ray.transport.ray_calls import islands, names
from paxos_ray.wire.errors import RecoveryRefused, StorageError, UnknownIsland
from paxos_ray.wire.settings import RECOVERY


@dataclass(frozen=True, slots=True)
class StoredFile:
    """The file of a citizen of a stored island.

    - `path`, `size`: the file on its node, and its size in bytes.
    - `node_id`, `address`: the node.
    - `citizen`: the id of the citizen.
    - `seat`: its seat in the last government, as in `CitizenStatus`. With `none`, the island
      continues without this citizen, and does not need the file. None if the file was not read.
    - `top`: the end of the log in the file.
    - `checkpoint`: the position of the stored state. None: the state is made from the whole log.
    - `problem`: why the citizen cannot restart from the file, and which of its large values a
      check has found damaged; None if nothing is wrong.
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
    """The files of the island `name` on the nodes of the cluster.

    - `running`: whether an island of this name runs on the cluster, or is embedded in a program.
      Its files are not read then: `Island.status` describes them.
    - `files`: the files of its citizens.
    - `missing`: the ids of voters that have no file here, or none that can be used.
    - `problem`: why `launch` cannot restart the island without a loss; None if it can."""

    name: str
    running: bool
    files: tuple[StoredFile, ...]
    missing: tuple[str, ...]
    problem: str | None

    @property
    def size(self) -> int:
        """The size of all files in bytes."""
        return sum(file.size for file in self.files)


def stored_islands(
    storage: PathName,
    name: str | None = None,
    *,
    check: bool = False,
    progress: bool | None = None,
) -> list[StoredIsland]:
    """List the islands that have files in the directory `storage` on the nodes of the cluster. With
    `name`, only the island of that name; an empty list if there is none.

    With `check`, all files of islands that are not running are read in full, including those of
    large values, to find damage. This can take long. `progress` says whether to show progress on
    stderr, by default if that is a terminal.

    Raises `StorageError` if a directory cannot be read, and with `check` if the island `name` is
    running; `RayNotInitialised`, `InvalidArgument`."""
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
    """Delete the files of the island `name` in the directory `storage`, on all nodes of the
    cluster. Its state is lost. Returns a description of the deleted files.

    Nodes that are away keep their files: `missing` in the result has the voters whose files were
    not found. Raises `UnknownIsland` if there are no files, and `StorageError` if the island is
    running or a file cannot be deleted; `RayNotInitialised`, `InvalidArgument`."""
    name, directory = check_name(name), str(storage_root(storage))
    with _reserved(name, directory):
        found = _find_files(directory, (), name)
        if not found:
            known = ", ".join(_find_files(directory, islands())) or "none"
            raise UnknownIsland(f"no island {name!r} is stored in {directory}; known: {known}")
        files = found[name]
        check_not_embedded(files)
        for file in files:
            if file.used:  # by an island on another cluster
                raise StorageError(file.path, f"{file.problem}: shut its island down first")
        erased = _describe(name, files, False)
        run_on_nodes(delete, str(Path(directory, safe_name(name))))
    return erased


def _find_files(
    directory: str, running: Sequence[str], name: str | None = None
) -> dict[str, list[StoredCitizen]]:
    """The files of each stored island, or of the one with this name. Those of islands that are
    `running` are not read. If processes that are ending still use some, waits for that."""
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
        time.sleep(FILES_POLL_INTERVAL_S)


@contextlib.contextmanager
def _reserved(name: str, directory: str) -> Iterator[None]:
    """A context in which the island cannot be launched. Raises `StorageError` if it is running."""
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
    """Read these files in full, and describe them with their problems. Each node reads one at a
    time."""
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
    island = _describe(name, checked, False)  # a damaged value keeps no citizen from starting
    intact = {id for result in findings for id in result.intact}
    pairs = zip(island.files, findings, strict=True)
    return replace(
        island, files=tuple(_with_damaged_values(file, result, intact) for file, result in pairs)
    )


def _with_damaged_values(file: StoredFile, findings: Findings, intact: set[str]) -> StoredFile:
    """Add a citizen's damaged large values to its problem. `intact` has the ids of the values of
    which some citizen has an intact copy."""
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
    """Why the island cannot restart from its files; None if it can."""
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
