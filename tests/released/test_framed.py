"""Backups and archives of format 3 can be restored, with and without encryption."""

from __future__ import annotations

import pytest

import paxos_ray
from tests.released.framed import ARCHIVES, BACKUPS, KEY_FILE, SECRET


@pytest.mark.parametrize(("name", "repeats"), [("plain", 1), ("encrypted", 300_000)])
@pytest.mark.parametrize("kind", ["backup", "archive"])
def test_the_files_restore(name, repeats, kind, tmp_path):
    source = BACKUPS / f"{name}.backup" if kind == "backup" else ARCHIVES / name
    island = paxos_ray.embed(
        "copy", storage=tmp_path, from_backup=source, secret=SECRET, decrypt_with=KEY_FILE
    )
    try:
        assert island.counter("sold").value() == 5
        assert island.large_map("files").get("logo") == b"pixels" * repeats
    finally:
        island.shutdown()
