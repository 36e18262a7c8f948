"""The rate limiter's example, which needs Ray Data."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from tests.support.lean_node import LEAN_PYTHON
from tests.support.logged_errors import python_path

pytestmark = [pytest.mark.slow, pytest.mark.ray]

ROOT = Path(__file__).parents[2]


def test_the_api_rejects_nothing_while_the_leader_is_killed():
    pytest.importorskip("pandas")
    done = subprocess.run(
        [*LEAN_PYTHON, str(ROOT / "examples" / "rate_limiter.py")],
        env={**os.environ, "PYTHONPATH": python_path(ROOT)},
        capture_output=True,
        text=True,
        timeout=300,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "killed the leader during the job\n" in done.stdout
    assert "prompts: 200, rejected: 0\n" in done.stdout
    # The share depends on the machine's speed. The limiter's own tests check settlements.
    assert re.search(r"used \d+% of the token quota in \d+ periods", done.stdout), done.stdout
