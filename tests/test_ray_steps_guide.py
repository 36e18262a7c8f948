"""The program in the guide to Ray work that starts its own Ray, and kills a host."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from tests.shown import ROOT, not_printed
from tests.support.lean_node import LEAN_PYTHON
from tests.support.logged_errors import python_path

# Its title keeps it apart from the page's other examples, which run on a shared island.
JOB = re.compile(r'^```python title="job.py"\n(.*?)^```$', re.MULTILINE | re.DOTALL)


@pytest.mark.slow
@pytest.mark.usefixtures("diverted_notices")
def test_a_detached_step_outlives_a_crash_and_a_release(tmp_path: Path) -> None:
    (program,) = JOB.findall((ROOT / "docs" / "ray-steps.md").read_text())
    assert 'ray.init("local"' in program, "on a cluster, the process id is that of another machine"
    path = tmp_path / "job.py"
    path.write_text(program)
    ran = subprocess.run(
        [*LEAN_PYTHON, path],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": python_path(ROOT)},
        capture_output=True,
        text=True,
        timeout=180,
    )
    assert ran.returncode == 0, ran.stderr
    assert "published weights.pt" in ran.stdout
    assert not_printed(program, ran.stdout) == [], ran.stdout
