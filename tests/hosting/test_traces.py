"""A run is one trace on Ray, with each way in which the guide gives processes a provider."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from tests.shown import ROOT, programs
from tests.support.lean_node import LEAN_PYTHON
from tests.support.logged_errors import python_path

PROGRAM = Path(__file__).with_name("traced_program.py")


@pytest.mark.slow
@pytest.mark.ray
@pytest.mark.parametrize("way", ["cluster", "job"])
def test_a_trace_survives_a_killed_host_and_a_restart(way: str, tmp_path: Path) -> None:
    (setup,) = [each for each in programs("docs/metrics.md") if "def setup" in each]
    (tmp_path / "telemetry.py").write_text(setup)
    variables = {"PYTHONPATH": python_path(ROOT, tmp_path), "OTEL_BSP_SCHEDULE_DELAY": "50"}
    ran = subprocess.run(
        [*LEAN_PYTHON, PROGRAM, way],
        cwd=tmp_path,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        timeout=300,
    )
    assert ran.returncode == 0, ran.stderr
    paths = json.loads((tmp_path / "paths.json").read_text())
    leaves = [path for path in paths if not any(each.startswith(f"{path} > ") for each in paths)]
    run = "request > start agents.answer"
    child = f"{run} > step agents.help > help agents > start agents.help"
    in_task = ["in a task", f"{run} > step task"]
    if way == "cluster":
        by_ray = "__main__.task ray.remote > __main__.task ray.remote_worker"
        in_task = [f"{run} > step task > {by_ray} > in a task"]
        leaves.remove("start late.stay > step stay > before the shutdown")
    assert leaves == sorted(
        [
            *in_task,
            "? > before the end",
            f"{run} > run agents.answer",
            f"{run} > step die_once!",
            f"{run} > step die_once > before the end",
            f"{run} > start work > detached",
            f"{run} > start work > step work",
            f"{child} > run agents.help",
            f"{child} > step work > in a child",
        ]
    )
