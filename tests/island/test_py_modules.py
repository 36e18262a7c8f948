"""The package in `py_modules`, where it is not installed. Linux is hidden from it, too, because a
second Ray for that would take as long again."""

import json
import os
import shutil
import subprocess
import sys
import venv
from pathlib import Path

import pytest

import paxos_ray
from tests.support.logged_errors import python_path

pytestmark = [pytest.mark.slow, pytest.mark.ray]

SUPPORT = Path(__file__).parents[1] / "support"


def python_without_the_package(folder: Path) -> Path:
    """Create a virtual environment with links to all other packages of this one."""
    venv.create(folder, symlinks=True)
    (packages,) = folder.glob("lib/*/site-packages")
    sites = [Path(path) for path in sys.path if path.endswith("site-packages")]
    for name, path in {path.name: path for site in sites[::-1] for path in site.glob("*")}.items():
        if not name.startswith("paxos_ray") and not name.endswith(".pth"):
            (packages / name).symlink_to(path)
    return folder / "bin" / "python"


def test_storage_archive_backup_locks_and_large_objects_work(tmp_path: Path) -> None:
    package = tmp_path / "code" / "paxos_ray"
    shutil.copytree(Path(paxos_ray.__file__).parent, package)
    shutil.copy(SUPPORT / "without_linux.py", package)
    with open(package / "system/__init__.py", "a") as system:
        system.write("from paxos_ray.without_linux import hide_linux\n")
        system.write("hide_linux(sys.modules[__name__])\n")
    program = shutil.copy(SUPPORT / "shipped_program.py", tmp_path)
    python = python_without_the_package(tmp_path / "venv")
    done = subprocess.run(
        [python, program, package.parent, tmp_path, SUPPORT / "lean_node.py"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": python_path(), "WORKER_ORIGINS": "1"},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stderr
    found = json.loads((tmp_path / "found.json").read_text())
    assert found["installed"] == []
    assert "py_modules_files" in found["imported"]
    assert found["counts"] == [1, 2, 3, 4, 5]
    assert found["release"] == paxos_ray.__version__
