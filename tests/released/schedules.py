"""Writes an embedded island whose schedules have arguments that pickle differently in each process.

    python -m tests.released.schedules

The program in `equal-schedules-1` runs on release 0.16.0, once for each hash seed.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tests.released.embedded_runs import without_user
from tests.released.installed import unpacked
from tests.released.paths import run_neutrally
from tests.support.logged_errors import python_path

FOLDER = Path(__file__).parent / "equal-schedules-1"
FILE = FOLDER / "state.tar.xz"
NAMES = FOLDER / "names.json"


def run_program(work: Path, hash_seed: int, keys: str, *packages: object) -> tuple[Any, str]:
    """Set the schedules of these actors. Returns the program's result and its log."""
    shutil.copy(FOLDER / "reports.py.txt", work / "reports.py")
    environment = {"PYTHONHASHSEED": str(hash_seed), "PYTHONPATH": python_path(*packages)}
    ran = subprocess.run(
        [sys.executable, "reports.py", *keys.split()],
        cwd=work,
        env=os.environ | environment,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert ran.returncode == 0, ran.stderr
    return json.loads(ran.stdout), ran.stderr


def main() -> None:
    """Write the files, unless they exist."""
    if FILE.exists():
        sys.exit(f"{FILE} exists, and released files must not change")
    with TemporaryDirectory() as folder:
        work = Path(folder)
        release = Path(shutil.copytree(unpacked("0.16.0"), work / "release"))
        packages = release, os.environ["PYTHONPATH"]  # with neutral paths for the libraries
        run_program(work, 1, "twice", *packages)
        found, _ = run_program(work, 2, "once twice", *packages)
        NAMES.write_text(json.dumps(found, indent=1) + "\n")
        with tarfile.open(FILE, "w:xz") as tar:
            tar.add(work / "state", "state", filter=without_user)


if __name__ == "__main__":
    run_neutrally(main)
