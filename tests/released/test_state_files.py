"""State files, and the backups and archives that have their rows, are opened whole.
`state_files.py` wrote them."""

from __future__ import annotations

import json
import pickle
import shutil
import sys
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray.machines.actors.schema.run_rows import ENDED, STATES, RunRecord, RunsWithOutput
from paxos_ray.machines.actors.schema.search_rows import Found, RunFilter
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.storage.scan import DamageScan
from paxos_ray.storage.state_file import FORMAT, SCAN
from tests.released.shop import HERE, shop_module
from tests.released.state_files import NAME, OPENERS, PIPELINES

FOLDERS = sorted(HERE.glob("state-file-*"))
SOURCES = [
    *(folder / name for folder in FOLDERS for name in ("stored", "archive")),
    *sorted(HERE.glob(f"backup-*/{NAME}.backup")),
]

each_source = pytest.mark.parametrize("source", SOURCES, ids=lambda path: "-".join(path.parts[-2:]))


def test_there_are_files_of_every_format() -> None:
    assert [each.name for each in FOLDERS] == [f"state-file-{n}" for n in range(1, FORMAT + 1)]


@each_source
def test_each_row_is_read_as_it_was_written(source: Path, tmp_path: Path) -> None:
    expected = json.loads(source.with_name("expected.json").read_text())[source.name]
    replica, entries = OPENERS[source.name](source, tmp_path)
    assert replica.is_in_file
    assert entries or replica.stored.cache.changed_bytes, "there are changes that the rows lack"
    for entry in entries:
        replica.apply(entry)
    assert replica.digest() == expected

    replica.stored.read_all()
    in_memory = Replica()
    in_memory.restore(pickle.loads(pickle.dumps(replica.snapshot())))
    assert in_memory.digest() == expected, "this digest does not use the hashes in the file"


def test_a_scan_resumes_from_its_record(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_ray.machines.stored.file_rows.PAGE", 2)
    replica, _ = OPENERS["stored"](FOLDERS[0] / "stored", tmp_path)
    file = replica.stored._file
    shutil.copy(HERE / "scan-1/record", f"{file.path}{SCAN}")
    scan = DamageScan(file, replica.stored)
    assert scan.ended_at is not None
    rest, whole = (sum(iter(scan.step, False)) for _ in range(2))
    assert 0 < rest < whole


@each_source
def test_each_run_is_found_by_its_indexes(source: Path, tmp_path: Path) -> None:
    """No digest covers them."""
    replica, entries = OPENERS[source.name](source, tmp_path)
    for entry in entries:
        replica.apply(entry)
    records = replica.query("pipelines", "actors.runs", (list(STATES), sys.maxsize, 1_000))
    assert records
    for run in map(RunRecord._make, records):
        times = {"since_ms": run.created_ms, "until_ms": run.created_ms + 1}
        if run.state in ENDED:
            times |= {"ended_since_ms": run.changed_ms, "ended_until_ms": run.changed_ms + 1}
        wanted = tuple(RunFilter(key=run.key, id=run.id, method=run.method, **times))
        found = Found._make(
            replica.query("pipelines", "actors.find_runs", (wanted, run.number + 1, 1, False))
        )
        assert RunsWithOutput(*found.runs).records == [run]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk", "ignore::paxos_ray.FewCitizens")
@pytest.mark.filterwarnings("ignore::paxos_ray.TimersPending")
@each_source
def test_the_actors_and_runs_continue(source: Path, name: str, tmp_path: Path) -> None:
    if source.name == "stored":
        shutil.copytree(source, tmp_path / name)
        island = paxos_ray.launch(name, 1, storage=tmp_path, archive=False)
    else:
        island = paxos_ray.restore(name, source, 1, storage=tmp_path)
    with shop_module(FOLDERS[0], "diaries") as diaries:
        island.actors("diaries", diaries.Diary)
        diaries.check(island)
    with shop_module(PIPELINES, "pipelines") as pipelines:
        island.actors("pipelines", pipelines.Pipeline)
        results, _ = pipelines.finish(island)
    assert results["detached"] == results["in_host"] == {"epoch": 7}, "they have their checkpoints"
    assert (results["rated"], results["parent"]) == ([1, 2], "signal")
    assert island.counter("payments").value() == 5, "no recorded step has run again"
