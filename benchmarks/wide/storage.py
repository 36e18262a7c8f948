"""The rows for backups and archives. See `rows`.

Each row has its own embedded islands, because a copy of the shared island would contain the data of
the other rows. `python -m benchmarks backups` measures backups on Ray.
"""

import os
import pickle
import shutil
import zlib
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import paxos_ray
from benchmarks.wide.bench import Bench
from benchmarks.wide.rows import Pair, row
from benchmarks.wide.subjects import records

RESTART = "a restart"

_VALUE_BYTES = 100_000


def _fill(island: Any, size: int) -> None:
    """Put this many dicts under their own keys, without waiting in between."""
    put = island.map("items").put
    paxos_ray.gather(*(put.remote(each["name"], each) for each in records(size))).result()


def _write(path: Path, content: bytes) -> None:
    with path.open("wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())


def _in_new_folder(bench: Bench, work: Callable[[Path], object]) -> Callable[[], None]:
    """Return a call that passes an empty folder to `work`, and then deletes it."""

    def call() -> None:
        (folder := bench.new_path()).mkdir()
        work(folder)
        shutil.rmtree(folder)

    return call


@row(100, "a compressed, synced pickle")
def backup_keys(bench: Bench, size: int) -> Pair:
    """Back up this many dicts."""
    island, values = bench.new_island(), records(size)
    _fill(island, size)

    def dump(folder: Path) -> None:
        _write(folder / "pickle", zlib.compress(pickle.dumps(values), 1))

    back_up = _in_new_folder(bench, lambda folder: island.backup(folder / "backup", progress=False))
    return back_up, _in_new_folder(bench, dump)


@row(1, "synced files")
def backup_large_values(bench: Bench, size: int) -> Pair:
    """Back up this many values of a large map."""
    island, values = bench.new_island(), [os.urandom(_VALUE_BYTES) for _ in range(size)]
    for number, value in enumerate(values):
        island.large_map("files").put(str(number), value)

    def dump(folder: Path) -> None:
        for number, value in enumerate(values):
            _write(folder / str(number), value)

    back_up = _in_new_folder(bench, lambda folder: island.backup(folder / "backup", progress=False))
    return back_up, _in_new_folder(bench, dump)


def _open(storage: Path, **options: Any) -> None:
    paxos_ray.embed("copy", storage=storage, progress=False, **options).shutdown()


def _restore(bench: Bench, source: Path) -> Pair:
    """Return a call that restores a backup or an archive, and one that restarts such a copy."""
    _open(copy := bench.new_path(), from_backup=source)
    return _in_new_folder(bench, partial(_open, from_backup=source)), partial(_open, copy)


@row(100, RESTART)
def backup_restore(bench: Bench, size: int) -> Pair:
    """Restore this many dicts from a backup."""
    island, backup = bench.new_island(), bench.new_path()
    _fill(island, size)
    island.backup(backup, progress=False)
    island.shutdown()
    return _restore(bench, backup)


@row(30, "without an archive")
def archive_writes(bench: Bench, size: int) -> Pair:
    """Put this many dicts on an island that archives its log in the background."""
    archived, plain = bench.new_island(archive=bench.new_path()), bench.new_island()
    return partial(_fill, archived, size), partial(_fill, plain, size)


@row(100, RESTART)
def archive_restore(bench: Bench, size: int) -> Pair:
    """Restore an archive with this many writes."""
    island = bench.new_island(archive=(archive := bench.new_path()))
    _fill(island, size)
    island.shutdown()
    return _restore(bench, archive)
