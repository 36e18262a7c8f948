"""Writes embedded islands that 0.18.0 stopped during steps whose calls pass paths and time zones.

    python -m tests.released.call_digests PYTHON...

Each interpreter needs the dependencies of that release, and writes one file.
"""

import json
import os
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tests.released.embedded_runs import without_user
from tests.released.installed import ROOT, unpacked
from tests.released.paths import run_neutrally
from tests.support.logged_errors import python_path

FOLDER = Path(__file__).parent / "call-digests-1"

FINISHED = {
    "outcomes": [None, None],
    "timers": 2,
    "notes": 4,
    "balances": {
        **dict.fromkeys(("both", "sent", "key", "started", "named", "message", "child"), 100),
        "checkpoint": 200,
        "zone": 101,
        "paths": 300,
        "function": 100,
        "program": 100,
        "keyed": 101,
        "async": 100,
    },
}
"""What the program reports at its end if every call took effect once."""

_AT_LEVEL = """
import runpy, sys
from paxos_ray.citizen import kept_level
kept_level.LEVEL = {level}
runpy.run_path(sys.argv.pop(1), run_name="__main__")
"""


def run_bank(
    work: Path,
    phase: str,
    python: str = sys.executable,
    packages: Sequence[Path] = (ROOT,),
    level: int = 0,
) -> dict[str, Any]:
    """Run one phase of the program and return its report. A `level` holds the island there."""
    shutil.copy(FOLDER / "bank.py.txt", work / "bank.py")
    launcher = ["-c", _AT_LEVEL.format(level=level)] if level else []
    ran = subprocess.run(
        [python, *launcher, "bank.py", phase],
        cwd=work,
        env=os.environ | {"PYTHONPATH": python_path(*packages)},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert ran.returncode == 0, ran.stderr
    return json.loads(ran.stdout)


def main() -> None:
    """Write the files, unless they exist."""
    for python in sys.argv[1:]:
        os.environ["PYTHONPATH"] = ""  # it names this interpreter's libraries
        stdlib = subprocess.check_output([python, "-c", "import os; print(os.__file__)"], text=True)
        library = Path(stdlib).parent
        file = FOLDER / f"{library.name.replace('python', 'py')}.tar.xz"
        if file.exists():
            sys.exit(f"{file} exists, and released files must not change")
        with TemporaryDirectory() as folder:
            work = Path(folder)
            (work / "python").symlink_to(library)
            packages = shutil.copytree(unpacked("0.18.0"), work / "release"), work / "python"
            (work / "begun.json").write_text(json.dumps(run_bank(work, "begin", python, packages)))
            with tarfile.open(file, "w:xz") as tar:
                for name in ("state", "notes", "begun.json"):
                    tar.add(work / name, name, filter=without_user)


if __name__ == "__main__":
    run_neutrally(main)
