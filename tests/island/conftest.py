"""A small filesystem that a test can fill."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    """A filesystem of 100 MiB."""
    mount = ["mount", "-t", "tmpfs", "-o", "size=100M", "none", str(tmp_path)]
    if subprocess.run(mount, capture_output=True, check=False).returncode:
        assert os.environ.get("PAXOS_RAY_NAMESPACES") != "must"
        pytest.skip("only root can mount a filesystem")
    yield tmp_path
    subprocess.run(["umount", "--lazy", str(tmp_path)], check=True)
