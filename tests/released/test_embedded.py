"""`embed` opens backups and archives of each format. `test_shop.py` has those of each release."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

import paxos_ray
from paxos_ray.embedding.restoring import FORMAT
from paxos_ray.machines.level import OLDEST_SERVED
from paxos_ray.remote_clients.stored_folder import StoredFolder
from tests.released.shop import HERE
from tests.released.state_files import NAME
from tests.support.soon import SOON_S

FORMATS = [*sorted(HERE.glob("backup-*/*.backup")), *sorted(HERE.glob("state-file-*/archive"))]
FORMATS += [path for path in sorted(HERE.glob("archive-*/*")) if path.is_dir()]
# `test_framed.py` restores those that need a secret, and `test_storage.py` those with a class.
FORMATS = [path for path in FORMATS if path.stem not in ("plain", "encrypted", "bank")]

pytestmark = pytest.mark.slow


class Order:
    @paxos_ray.workflow(pinned=True)
    async def place(self) -> object:
        return await paxos_ray.context().receive("paid")


@contextmanager
def embedded(storage: Path, **options: Any) -> Iterator[paxos_ray.Island]:
    island = paxos_ray.embed("shop", storage=storage, **options)
    try:
        yield island
    finally:
        island.shutdown()


@pytest.mark.parametrize("source", FORMATS, ids=lambda path: "-".join(path.parts[-2:]))
def test_each_format_is_restored(source: Path, tmp_path: Path) -> None:
    has_rows = source.stem == NAME or source.name == "archive"
    with embedded(tmp_path, from_backup=source) as island:
        restored = island.objects()
        assert restored and island.status().held
        assert bool(island.status().citizens[0].state_file_bytes) == has_rows
    with embedded(tmp_path) as island:
        assert island.objects() == restored


@pytest.mark.parametrize("format", range(1, FORMAT + 1))
def test_a_restored_island_continues_instead_of_being_restored(format: int, tmp_path: Path) -> None:
    """`embedded.py` wrote these files."""
    shutil.copytree(HERE / f"embedded-{format}", tmp_path, dirs_exist_ok=True)
    with embedded(tmp_path, from_backup=tmp_path / "shop.backup") as island:
        assert island.counter("sold").value() == 6
        orders = island.actors("orders", Order)
        run = orders.run("ann", "1")
        assert orders.move_runs(run).moved == 1  # it is pinned to bytecode of Python 3.11
        run.signal("paid", "card")
        assert run.result(SOON_S) == "card"


def test_a_command_raises_an_old_island_to_the_level_that_it_needs(tmp_path: Path) -> None:
    shutil.copytree(HERE / "0.3.0" / "stored" / "stopped" / "shop", tmp_path / "shop")
    with closing(StoredFolder(str(tmp_path))) as folder:
        island = folder.attach("shop", None)
        assert island.counter("sold").increment.options(idempotency_key="once")() == 7
        assert island._client.level == OLDEST_SERVED
