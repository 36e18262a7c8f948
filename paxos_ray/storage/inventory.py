"""Find an island's citizen files on a node and decide whether it can restart."""

import os
from collections.abc import Container, Iterable, Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from paxos_ray.core.government import Government
from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.core.retirement import can_elect
from paxos_ray.released_names import keep_names
from paxos_ray.storage.disk_space import filesystem_of
from paxos_ray.storage.file import SUFFIX, USED, CitizenFile, FileSummary, size_on_disk
from paxos_ray.storage.locations import as_folder_error, make_directory
from paxos_ray.storage.owner import owner_problem
from paxos_ray.storage.pairing import check_pair, state_path
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.signing import recovery_count, root_of

RESTORE_MARK = f"unfinished-restore{SUFFIX}"
"""The name of an empty file that marks an island's directory during a restore.

The file looks like an unusable citizen file, so no release considers the directory empty.
"""


class StoredCitizen(NamedTuple):
    """A citizen's file, as found on the given `node`.

    - `path`, `size`: the file's location and size in bytes.
    - `island`, `id`, `republic`, `cookie`: the file's owner; empty if the file is unreadable.
    - `top`: the end of the committed log.
    - `reach`: the last accepted entry.
    - `checkpoint`: the position of the stored state, or None if there is none.
    - `governments`: the last committed government and any accepted since.
    - `problem`: why the file is unusable, or None if it is usable.
    - `used`: whether the problem is that another process is using the file.
    - `unfinished`: whether the problem is an interrupted restore or recovery.
    """

    path: str
    size: int
    node: str = ""
    island: str = ""
    id: str = ""
    republic: str = ""
    cookie: str = ""
    proof: bytes = b""
    about: bytes = b""
    top: Position = NOTHING
    reach: Position = NOTHING
    checkpoint: Position | None = None
    governments: tuple[Government, ...] = ()
    problem: str | None = None
    used: bool = False
    unfinished: bool = False

    @property
    def is_embedded(self) -> bool:
        """Whether the island is embedded in a running program, which `problem` names."""
        return self.used and self.problem != USED


class NodeDirectory(NamedTuple):
    """A directory on a node, with its filesystem type and source and citizen files."""

    kind: str
    source: str
    citizens: tuple[StoredCitizen, ...]


def inspect_directory(directory: str, create: bool) -> NodeDirectory:
    """List the citizen files in a directory on this node.

    With `create`, also create the directory and check that it is writable. Raises `StorageError`.
    """
    path = Path(directory)
    with as_folder_error(path, "written" if create else "read"):
        if create:
            make_directory(path)
            probe = path / f".{os.getpid()}"
            probe.write_bytes(b"")
            probe.unlink()
        files = citizen_paths(path) if path.is_dir() else []
    kind, source = filesystem_of(path)
    if (owner := owner_problem(path)) is not None:  # the owner may be about to open the files
        used = (StoredCitizen(str(f), size_on_disk(f), problem=owner, used=True) for f in files)
        return NodeDirectory(kind, source, tuple(used))
    return NodeDirectory(kind, source, tuple(map(describe_file, files)))


def citizen_paths(directory: Path) -> list[Path]:
    """List the citizen files, including missing ones whose state file remains."""
    pattern = Path(f"*{SUFFIX}")
    found = (*directory.glob(pattern.name), *directory.glob(state_path(pattern).name))
    return sorted({path.with_suffix(SUFFIX) for path in found})


def describe_file(path: Path) -> StoredCitizen:
    """Summarize a citizen's file, or say why it cannot be used."""
    if path.name == RESTORE_MARK:
        return StoredCitizen(str(path), 0, problem="a restore was interrupted", unfinished=True)
    size = size_on_disk(path)
    if not path.exists() and state_path(path).exists():
        reason = "it is missing, and its state file is of no use without it"
        return StoredCitizen(str(path), size, problem=reason)
    try:
        with closing(CitizenFile(path)) as file:
            owner, head = file.owner(), file.head()
            check_pair(file)
    except StorageError as error:
        return StoredCitizen(str(path), size, problem=error.why, used=error.why == USED)
    if _lacks_inherited_state(head):
        reason = "a recovery or a restore ended before the state was stored"
        return StoredCitizen(str(path), size, problem=reason, unfinished=True)
    return StoredCitizen(
        str(path),
        size,
        island=owner.island,
        id=owner.id,
        republic=owner.republic,
        cookie=owner.cookie,
        proof=owner.proof,
        about=owner.about,
        **head._asdict(),
    )


def _lacks_inherited_state(head: FileSummary) -> bool:
    """Return whether an island's first citizen is missing the state it inherits.

    Such a citizen has not responded to any calls, so the earlier island's files are still valid.
    """
    if head.checkpoint is not None or not head.governments:
        return False
    government = head.governments[0]
    return government.number > 1 and list(government.arrived.values()) == [government.position]


# -- planning a restart ----------------------------------------------------------------------


class RestartPlan(NamedTuple):
    """A plan for restarting an island.

    Attributes:
        returning: The citizens to start.
        stale: The citizens that are no longer members.
        missing: The IDs of voters without a usable file.
        enough: Whether a majority of the voters is returning in every government that may be in
            effect. If so, nothing is lost.
        unusable: The files that have a problem.
    """

    republic: str
    government: Government
    returning: tuple[StoredCitizen, ...]
    stale: tuple[StoredCitizen, ...]
    missing: tuple[str, ...]
    enough: bool
    unusable: tuple[StoredCitizen, ...] = ()


def is_unfinished(files: Sequence[StoredCitizen]) -> bool:
    """Return whether these files are only leftovers from an interrupted restore.

    If the restore marker is present, unreadable files count as leftovers, because the restore may
    have been interrupted while creating one.
    """
    marked = any(Path(file.path).name == RESTORE_MARK for file in files)
    others = [file for file in files if not file.unfinished]
    empty = all(not file.used and not file.governments for file in others)
    return len(others) < len(files) and (not others or (marked and empty))


def check_not_embedded(files: Iterable[StoredCitizen]) -> None:
    """Raise `StorageError` if any of the files belongs to a running embedded island."""
    for file in files:
        if file.is_embedded:
            raise StorageError(Path(file.path).parent, str(file.problem))


def plan_restart(island: str, files: Iterable[StoredCitizen]) -> RestartPlan | None:
    """Plan an island's restart from its files, or return None if there are none.

    Raises `StorageError` if the files belong to different islands or none is usable.
    """
    files = list(files)
    usable = [file for file in files if file.problem is None and file.governments]
    broken = [
        f"{file.path} on node {file.node[:8]}: {file.problem}" for file in files if file.problem
    ]
    if is_unfinished(files):
        raise StorageError(
            Path(files[0].path).parent,
            "a restore or a recovery ended before the state was stored. Run `restore` again, "
            "call `embed` with from_backup, or run `recover` once the nodes with the earlier "
            "files are back. To start with an empty island instead, run `paxos-ray storage "
            "erase` or, for an embedded island, delete its folder",
        )
    if broken and not usable:
        advice = "If they are permanently damaged, restore a backup into another directory"
        reason = f"no file can be used: {'; '.join(broken)}. {advice}"
        raise StorageError(Path(files[0].path).parent, reason)
    if not usable:
        return None
    roots = sorted({root_of(file.republic) for file in usable})
    if len(roots) > 1:
        where = ", ".join(f"{f.path} on node {f.node[:8]}" for f in usable)
        raise StorageError(
            Path(usable[0].path).parent,
            f"found files from {len(roots)} islands that were named {island!r}: {where}. Move one "
            "island's files elsewhere",
        )
    last = max(recovery_count(file.republic) for file in usable)
    current = [file for file in usable if recovery_count(file.republic) == last]
    government = max((file.governments[0] for file in current), key=lambda g: g.position)
    pending = {g.position: g for file in current for g in file.governments[1:]}
    governments = (government, *(g for p, g in pending.items() if p > government.position))
    current = [file for file in current if not _is_old_copy(file, current, government)]
    returning = [f for f in current if any(g.lists(f.id, f.cookie) for g in governments)]
    returning_ids = [file.id for file in returning]
    voters = dict.fromkeys(id for g in governments for id in g.parliament)
    return RestartPlan(
        republic=current[0].republic if current else usable[0].republic,
        government=government,
        returning=tuple(returning),
        stale=tuple(file for file in usable if file not in returning),
        missing=tuple(id for id in voters if id not in returning_ids),
        enough=can_elect(governments, returning_ids),
        unusable=tuple(file for file in files if file.problem),
    )


def _is_old_copy(
    file: StoredCitizen, files: Sequence[StoredCitizen], government: Government
) -> bool:
    """Return whether other files prove that this one is missing accepted entries.

    Every member of the majority accepts each entry before it is committed. If its file is missing
    one, an old copy was put back, and the citizen must not vote with it.
    """
    top = max(other.top for other in files)
    in_force = top.government == government.number
    return in_force and file.id in government.majority and file.reach < top


def distinct_files(
    files: Iterable[StoredCitizen], unfit: Container[str] = ()
) -> list[StoredCitizen]:
    """Deduplicate files that several nodes see through a shared disk.

    Citizens are spread across the nodes that can see their files. A node in `unfit` is chosen only
    if no other node sees the file.
    """
    seen: dict[tuple[str, str], list[StoredCitizen]] = {}
    for file in files:
        seen.setdefault((file.path, file.cookie), []).append(file)
    load: dict[str, int] = {}
    distinct = []
    for copies in seen.values():
        node = min((file.node for file in copies), key=lambda id: (id in unfit, load.get(id, 0)))
        load[node] = load.get(node, 0) + 1
        distinct.append(copies[0]._replace(node=node))
    return distinct


keep_names(__name__)
