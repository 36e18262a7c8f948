"""Writes an island whose tables lie in a state file to `tests/released/state-file-FORMAT`: its
files after a crash, and its archive. Its backup goes to `backup-FORMAT`. See README.md.

python -m tests.released.state_files
"""

from __future__ import annotations

import json
import shutil
import sys
from collections.abc import Callable, Iterable
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import ray

import paxos_ray
from paxos_ray.citizen.snapshots.chunks import PieceReader
from paxos_ray.core import Entry
from paxos_ray.island.shutdown import kill_actors, save_all
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.stored.tables import StoredTables
from paxos_ray.retry import Deadline
from paxos_ray.storage import state_copy, state_file
from paxos_ray.storage.archives import search as archive_search
from paxos_ray.storage.backups import backup_file as backup
from paxos_ray.storage.backups.backup_file import BackupFile
from paxos_ray.storage.copy_totals import StreamedPartsChecker
from paxos_ray.storage.file import SUFFIX, CitizenFile
from paxos_ray.storage.pairing import check_rows, state_path
from paxos_ray.storage.state_file import SqliteStateFile
from tests.island.ledgers import await_state_files
from tests.island.stored_files import await_archive
from tests.released.paths import run_neutrally
from tests.released.shop import HERE, shop_module
from tests.support.lean_ray import lean_ray
from tests.support.soon import SOON_S, until

NAME = "diaries"

PIPELINES = HERE / "0.12.0"
"""The release whose class has open runs of every kind."""

Opened = tuple[Replica, list[Entry]]
"""A replica whose rows are in a state file, and the entries that follow its state."""


def open_stored(source: Path, scratch: Path) -> Opened:
    """Read a copy of a citizen's files."""
    (path,) = shutil.copytree(source, scratch / "stored").glob(f"*{SUFFIX}")
    with closing(CitizenFile(path)) as file:
        check_rows(file)
        reader = PieceReader(file.pieces())
        replica = Replica(stored=StoredTables(SqliteStateFile(state_path(path)), 0))
        reader.restore(replica)
        return replica, _later(replica, (*reader.following(), *file.read().entries))


def open_backup(source: Path, scratch: Path) -> Opened:
    """Read a backup that begins with the parts of a state file."""
    with BackupFile(source, str(source)) as file:
        assert file.has_rows
        reader = PieceReader(map(memoryview, list(file.content())))
    rows = SqliteStateFile(scratch / "rows", create=True, sync=False)
    with closing(StreamedPartsChecker()) as parts:
        for part in reader.rows():
            state_copy.write_part(rows, parts.add(part))
        parts.check()
    replica = Replica(stored=StoredTables(rows, 0))
    reader.restore(replica)
    return replica, list(reader.following())


def open_archive(source: Path, scratch: Path) -> Opened:
    """Read the last state of an archive, and the log after it."""
    moment = archive_search.find_restore_point(str(source), None)
    replica, _ = open_backup(Path(moment.state.url), scratch)
    entries, _ = archive_search.collected(archive_search.entries_after(moment, lambda file: None))
    return replica, _later(replica, entries)


def _later(replica: Replica, entries: Iterable[Entry]) -> list[Entry]:
    return [entry for entry in entries if entry.position > replica.applied]


OPENERS: dict[str, Callable[[Path, Path], Opened]] = {
    "stored": open_stored,
    f"{NAME}.backup": open_backup,
    "archive": open_archive,
}
"""By the name of what they open."""


def write(folder: Path, work: Path) -> None:
    """Write all that `OPENERS` names to `work`, with the classes in `folder`."""
    limits = paxos_ray.Limits(cache_bytes=4_000)
    options = {"storage": work, "limits": limits, "audit_s": 0, "progress": False}
    island = paxos_ray.launch(NAME, 1, **options)
    with shop_module(folder, "diaries") as diaries:
        diaries.begin(island)
    until(island.actors("diaries").dead)
    await_state_files(island)
    island.shutdown()

    island = paxos_ray.launch(NAME, 1, archive=work / "archive", **options)
    await_archive(island)
    with shop_module(PIPELINES, "pipelines") as pipelines:
        pipelines.begin(island)
    deadline = Deadline(SOON_S)
    save_all(island._client.link, island._control.progress(deadline), deadline, show=False)
    diaries.change(island)
    island.backup(work / f"{NAME}.backup")
    await_archive(island)
    kill_actors(NAME, island._client.coordinator, SOON_S)
    ray.shutdown()  # until then, ending processes may use their files
    (path,) = (work / NAME).rename(work / "stored").glob(f"*{SUFFIX}")
    CitizenFile(path).close()  # its journal would be most of the size
    SqliteStateFile(state_path(path)).close()


def _digest(source: Path) -> str:
    with TemporaryDirectory() as scratch:
        replica, entries = OPENERS[source.name](source, Path(scratch))
        for entry in entries:
            replica.apply(entry)
        return replica.digest()


def main() -> None:
    """Write the files of the formats that are not released."""
    folder = HERE / f"state-file-{state_file.FORMAT}"
    contents = {
        folder: ["stored", "archive"],
        HERE / f"backup-{backup.FORMAT}": [f"{NAME}.backup"],
    }
    new = {each: names for each, names in contents.items() if not (each / "expected.json").exists()}
    if not new:
        sys.exit(f"{', '.join(map(str, contents))} exist: what was released stays as it is")
    with TemporaryDirectory(prefix="islands-") as work, lean_ray():
        write(HERE / "state-file-1", Path(work))
        for target, names in new.items():
            target.mkdir(exist_ok=True)
            digests = {name: _digest(Path(shutil.move(Path(work, name), target))) for name in names}
            (target / "expected.json").write_text(json.dumps(digests, indent=1) + "\n")


if __name__ == "__main__":
    run_neutrally(main)
