"""Writes backups and archives of format 3, with and without encryption. See README.md."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import paxos_ray
from tests.released.paths import run_neutrally
from tests.support.backup_files import new_key
from tests.support.soon import await_status

BACKUPS = Path(__file__).parent / "backup-3"
ARCHIVES = Path(__file__).parent / "archive-3"
KEY_FILE = BACKUPS / "test-key.txt"
SECRET = "the secret of these test files"


def main() -> None:
    if ARCHIVES.exists():
        sys.exit(f"{ARCHIVES} exists, and released files must not change")
    key = new_key()
    with TemporaryDirectory() as work:
        for name, encrypt_to in ("plain", None), ("encrypted", key.public):
            archive = Path(work, "archives", name)
            island = paxos_ray.embed(
                name, storage=work, archive=archive, secret=SECRET, encrypt_to=encrypt_to
            )
            await_status(island, lambda status: status.archive.position is not None)
            island.counter("sold").increment(5)
            island.large_map("files").put("logo", b"pixels" * (300_000 if encrypt_to else 300))
            island.backup(Path(work, "backups", f"{name}.backup"))
            island.shutdown()
        shutil.copytree(Path(work, "archives"), ARCHIVES)
        shutil.copytree(Path(work, "backups"), BACKUPS, dirs_exist_ok=True)
    KEY_FILE.write_text(f"# This key protects only test data.\n{key.private}\n")


if __name__ == "__main__":
    run_neutrally(main)
