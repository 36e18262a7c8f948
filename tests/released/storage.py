"""Writes two small stored islands, as this release stores them, to `tests/released/storage-FORMAT`,
backups of them to `backup-FORMAT`, and their archives to `archive-FORMAT`. See README.md.

python -m tests.released.storage
"""

from __future__ import annotations

import json
import os
import shutil
import sys
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory
from types import FunctionType
from typing import Any

import fsspec
import ray

import paxos_ray
from paxos_ray import Island, IslandStatus
from paxos_ray.island.shutdown import kill_actors, save_all
from paxos_ray.retry import Deadline
from paxos_ray.storage.archives import layout as archive
from paxos_ray.storage.backups import backup_file as backup
from paxos_ray.storage.file import FORMAT, SUFFIX, CitizenFile
from tests.released import client
from tests.released.paths import run_neutrally
from tests.support.lean_ray import lean_ray
from tests.support.s3 import s3_server
from tests.support.soon import SOON_S, await_status

HERE = Path(__file__).parent


def before_the_checkpoint(island: Island) -> None:
    """Use an object of each standard kind."""
    island.counter("sold").increment(5)
    island.map("stock").put("rope", [3, "m", 2.5, None])
    island.map("stock").put("paint", b"\xff")
    assert island.lock("till").acquire(label="ann") == 1
    island.semaphore("seats", 3).acquire(2)
    island.queue("jobs", 9).put({"paint": ("door", 2)}, 7)
    island.election("clerk").campaign("ann")
    island.sequence("ids").reserve(5)
    island.barrier("gate").hold()


def after_the_checkpoint(island: Island) -> None:
    """Change some of them again."""
    island.counter("sold").increment(2)
    island.map("stock").delete("paint")
    island.queue("jobs").put("floor")


def deploy(island: Island) -> None:
    """Deploy an object of a user's class, without the path of this checkout."""
    client.__file__ = "client.py"
    for method in vars(client.Inventory).values():
        if isinstance(method, FunctionType):
            method.__code__ = method.__code__.replace(co_filename="client.py")
    island.deploy("inventory", client.Inventory, rope=5).take("rope", 1)


def take(island: Island) -> None:
    """Call a method of it."""
    island.get("inventory").take("rope", 2)  # type: ignore[attr-defined]


ISLANDS: dict[str, tuple[int, Callable[[Island], None], Callable[[Island], None]]] = {
    "shop": (3, before_the_checkpoint, after_the_checkpoint),
    "bank": (1, deploy, take),
}
"""The islands: the number of citizens, and what is done before and after the checkpoint. The code
of a user's class needs the Python that wrote it, so it has an island of its own."""

HELD: dict[str, list[tuple[tuple[Any, ...], Any]]] = {
    "shop": [
        (("sold", "value"), 7),
        (("stock", "get", "rope"), [3, "m", 2.5, None]),
        (("stock", "get", "paint"), None),
        (("seats", "available"), 1),
        (("jobs", "limit"), 9),
        (("jobs", "size"), 2),
        (("ids", "next"), 6),
        (("gate", "held"), True),
    ],
    "bank": [],
}
"""What is in them in the end: an object, its method and the arguments, and the answer."""


def write(folder: Path, backups: Path, archives: Path) -> None:
    """Write the files, the backups and the archives of both islands, each with `expected.json`, the
    digests of their states. The archives are written to S3, so that they have parts."""
    expected, s3 = {}, fsspec.filesystem("s3")
    s3.mkdir("archives")
    for name, (citizens, first, then) in ISLANDS.items():
        places = {"storage": folder, "archive": f"s3://archives/{name}"}
        island = paxos_ray.launch(name, citizens, audit_s=0, progress=False, **places)
        await_status(island, lambda status: status.archive.position is not None)
        first(island)
        island.settled(SOON_S)
        deadline = Deadline(SOON_S)
        save_all(island._client.link, island._control.progress(deadline), deadline, show=False)
        then(island)
        digest = island.settled(SOON_S).citizens[0].digest
        island.backup(backups / f"{name}.backup")
        await_status(island, lambda status: not any(c.storage_lag for c in status.citizens))
        await_status(island, _is_archived)
        kill_actors(name, island._client.coordinator, SOON_S)  # as after a crash
        expected[name] = digest
    ray.shutdown()  # until then, ending processes may use their files
    s3.get("archives/", str(archives), recursive=True)
    for path in sorted((folder / "shop").glob(f"*{SUFFIX}"))[1:]:
        CitizenFile(path).close()  # the others keep their journals, as after a crash
    for each in (folder, backups, archives):
        (each / "expected.json").write_text(json.dumps(expected, indent=1) + "\n")


def _is_archived(status: IslandStatus) -> bool:
    return status.archive.position == status.leader.applied


def main() -> None:
    """Write the files of all formats, unless they are released."""
    formats = {"storage": FORMAT, "backup": backup.FORMAT, "archive": archive.FORMAT}
    folders = [HERE / f"{kind}-{number}" for kind, number in formats.items()]
    if all(folder.exists() for folder in folders):
        sys.exit(f"{', '.join(map(str, folders))} exist: what was released stays as it is")
    with TemporaryDirectory(prefix="islands-") as written, s3_server(Path(written)) as variables:
        os.environ.update(variables)  # Ray's processes inherit them
        made = [Path(written, folder.name) for folder in folders]
        with lean_ray():
            write(*made)
        for each, folder in zip(made, folders, strict=True):
            if not folder.exists():
                shutil.copytree(each, folder)


if __name__ == "__main__":
    run_neutrally(main)
