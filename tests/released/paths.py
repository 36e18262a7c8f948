"""Keeps the paths of this machine out of stored files.

An island stores its own directories. A pickled class has the file names of the functions that
libraries have given it, as for a dataclass."""

from __future__ import annotations

import os
import subprocess
import sys
import sysconfig
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory

NEUTRAL = "/tmp/released-"
"""A new stored file may only have paths that begin with this."""


def run_neutrally(main: Callable[[], None]) -> None:
    """Start this program again, and call `main` there. That process and its children find all
    libraries, and make their temporary files, in a directory that begins with `NEUTRAL`."""
    if os.environ.get("TMPDIR", "").startswith(NEUTRAL):
        main()
        # The `.gitignore` of a copied island would keep its files out of the commit.
        for mark in Path(__file__).parent.rglob(".stored"):
            mark.with_name(".gitignore").unlink(missing_ok=True)
        return
    parent, prefix = os.path.split(NEUTRAL)
    with TemporaryDirectory(dir=parent, prefix=prefix, ignore_cleanup_errors=True) as folder:
        links = {"stdlib": f"{folder}/python", "purelib": f"{folder}/site-packages"}
        for name, link in links.items():
            os.symlink(sysconfig.get_path(name), link)
        project = f"{folder}/project"  # the traceback of a failed run names the package's files
        os.symlink(os.getcwd(), project)
        paths = filter(None, [project, os.environ.get("PYTHONPATH"), *links.values()])
        environment = {**os.environ, "TMPDIR": folder, "PYTHONPATH": os.pathsep.join(paths)}
        ran = subprocess.run(
            [sys.executable, "-P", *sys.orig_argv[1:]], env=environment, check=False
        )
    sys.exit(ran.returncode)
