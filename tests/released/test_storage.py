"""The files of stored islands that earlier releases have written are opened whole."""

from __future__ import annotations

import json
import shutil
from functools import partial
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray.citizen.snapshots.chunks import PieceReader
from paxos_ray.core import Entry, Legislator, Position
from paxos_ray.core.messages import Kept
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.storage.archives import layout as archive
from paxos_ray.storage.archives import search as archive_search
from paxos_ray.storage.backups import backup_file as backup
from paxos_ray.storage.backups.backup_file import BackupFile
from paxos_ray.storage.file import FORMAT, SUFFIX, CitizenFile
from paxos_ray.storage.journal import DiskChange
from tests.released import client
from tests.released.old_python import back_up_after_refusal, may_log_refusal, stop_after_refusal
from tests.released.storage import HELD, HERE

BACKUPS = sorted(HERE.glob("backup-*/*.backup"))
ARCHIVES = sorted(path for path in HERE.glob("archive-*/*") if path.is_dir())
FOLDERS = sorted(HERE.glob("storage-*"))
FILES = [path for folder in FOLDERS for path in sorted(folder.glob(f"shop/*{SUFFIX}"))]


def test_there_are_files_of_every_format() -> None:
    assert [folder.name for folder in FOLDERS] == [f"storage-{n}" for n in range(1, FORMAT + 1)]


@pytest.mark.parametrize("path", FILES, ids=lambda path: "-".join(path.parts[-3:]))
def test_a_citizen_continues_with_all_that_was_stored(path: Path, tmp_path: Path) -> None:
    island = path.parent.name
    for each in path.parent.glob(f"{path.name}*"):
        shutil.copy(each, tmp_path)
    file = CitizenFile(tmp_path / path.name)
    assert file.damage() is None
    owner, found = file.owner(), file.read()
    assert owner.island == island
    assert found.start is not None and found.reflected is not None
    assert found.top > found.reflected, "there is a log after the checkpoint"

    reader, replica = PieceReader(file.pieces()), Replica()
    replica.restore(reader.next())
    following = reader.following()
    for entry in (*following, *found.entries):
        replica.apply(entry)
    assert replica.digest() == json.loads((path.parents[1] / "expected.json").read_text())[island]
    replies = [replica.query(*question[:2], question[2:]) for question, _ in HELD[island]]
    assert replies == [answer for _, answer in HELD[island]]

    place = (owner.republic, owner.cookie, found.start, found.entries, found.promised)
    legislator = Legislator(owner.id)
    legislator.resume(0, Kept(*place, found.register, True, 1))
    assert legislator.top == found.top

    entry = Entry(Position(found.top.government, found.top.entry + 1), found.top, 1 << 40, b"new")
    file.write([DiskChange(1, None, (entry,), entry.position, None, found.promised)])
    file.close()
    file = CitizenFile(file.path)
    assert file.damage() is None
    assert file.read() == found._replace(entries=(*found.entries, entry), register=None)


def test_there_are_backups_of_every_format() -> None:
    found = sorted({path.parent.name for path in BACKUPS})
    assert found == [f"backup-{n}" for n in range(1, backup.FORMAT + 1)]


@pytest.mark.parametrize(
    "path",
    [path for path in BACKUPS if path.stem == "shop"],  # `test_state_files.py` reads "diaries"
    ids=lambda path: "-".join(path.parts[-2:]),
)
def test_a_backup_is_read_whole(path: Path) -> None:
    replica = Replica()
    with BackupFile(path, str(path)) as file:
        reader = PieceReader(map(memoryview, list(file.content())))
    replica.restore(reader.next())
    following = reader.following()
    for entry in following:
        replica.apply(entry)
    assert replica.digest() == json.loads((path.parent / "expected.json").read_text())[path.stem]
    assert replica.applied >= file.backup.position
    replies = [replica.query(*question[:2], question[2:]) for question, _ in HELD[path.stem]]
    assert replies == [answer for _, answer in HELD[path.stem]]


def test_there_are_archives_of_every_format() -> None:
    found = sorted({path.parent.name for path in ARCHIVES})
    assert found == [f"archive-{n}" for n in range(1, archive.FORMAT + 1)]


@pytest.mark.parametrize(
    "path",
    [path for path in ARCHIVES if path.name == "shop"],  # `test_framed.py` reads format 3
    ids=lambda path: "-".join(path.parts[-2:]),
)
def test_an_archive_is_read_whole(path: Path) -> None:
    moment = archive_search.find_restore_point(str(path), None)
    replica = Replica()
    with BackupFile(Path(moment.state.url), moment.state.url) as file:
        replica.restore(PieceReader(map(memoryview, list(file.content()))).next())
    entries, _ = archive_search.collected(archive_search.entries_after(moment, lambda file: None))
    assert entries
    replica.check(entries)
    for entry in entries:
        replica.apply(entry)
    assert replica.digest() == json.loads((path.parent / "expected.json").read_text())[path.name]
    (span,) = archive.spans(str(path))
    assert (span.island, span.last) == (path.name, replica.applied)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk", "ignore::paxos_ray.FewCitizens")
@may_log_refusal
@pytest.mark.parametrize("folder", FOLDERS, ids=lambda folder: folder.name)
def test_an_island_with_a_users_class_continues(folder: Path, name: str, tmp_path: Path) -> None:
    shutil.copytree(folder / "bank", tmp_path / name)
    launch = partial(paxos_ray.launch, name, 1, storage=tmp_path, archive=False)
    stop_after_refusal(launch, name, tmp_path)
    island = launch()
    assert island.deploy("inventory", client.Inventory).left("rope") == 2
    if folder.name != "storage-1":
        with island.log(Position(1, 0), timeout_s=60) as log:
            assert next(log).position == Position(1, 1), "it was before the checkpoint"


@pytest.mark.slow
@pytest.mark.parametrize(
    "source",
    [path for path in (*BACKUPS, *ARCHIVES) if path.stem == "bank"],
    ids=lambda path: "-".join(path.parts[-2:]),
)
def test_an_island_with_a_users_class_is_restored(source: Path, tmp_path: Path) -> None:
    def restore(source: Path) -> paxos_ray.Island:
        return paxos_ray.embed("shop", storage=tmp_path, from_backup=source, hold=False)

    if source.is_dir():
        source = back_up_after_refusal(restore, source, tmp_path)
    island = restore(source)
    try:
        assert island.deploy("inventory", client.Inventory).left("rope") == 2
    finally:
        island.shutdown()
