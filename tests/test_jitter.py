"""`--jitter` pauses every process of a test, in a sequence that its seed determines."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.jitter_plugin import VARIABLE

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[1]


def run_probes(folder: Path, *options: str) -> dict[str, Any]:
    """Run tests from `jitter_probes.py`, and return what each of them recorded."""
    environment = {name: value for name, value in os.environ.items() if name != VARIABLE}
    command = [sys.executable, "-m", "pytest", "tests/support/jitter_probes.py", *options]
    command += ["-pno:cacheprovider", f"--basetemp={folder}"]
    ran = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return {file.stem: json.loads(file.read_text()) for file in folder.rglob("*.json")}


@pytest.fixture(scope="module")
def recorded(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    return run_probes(tmp_path_factory.mktemp("probes"), "--jitter=0", "-k", "not on_ray")


@pytest.mark.parametrize("process", ["pytest", "subprocess", "forked_program"])
def test_loops_and_threads_pause(recorded: dict[str, Any], process: str) -> None:
    pauses = recorded[process]
    assert [operation for operation in pauses if pauses[operation]] == [
        "iteration",
        "callback",
        "event",
        "queue",
        "thread",
    ]


@pytest.mark.ray
def test_the_workers_of_ray_pause(tmp_path: Path) -> None:
    workers = run_probes(tmp_path, "--jitter=0", "-k", "on_ray")
    assert sorted(workers) == ["forked_worker", "fresh_worker"]
    assert all(pauses["iteration"] and pauses["thread"] for pauses in workers.values())


def test_a_seed_repeats_its_pauses_without_the_earlier_tests(
    recorded: dict[str, Any], tmp_path: Path
) -> None:
    selection = "-k", "in_pytest or in_a_forked_program"
    same = run_probes(tmp_path / "same", "--jitter=0", *selection)
    other = run_probes(tmp_path / "other", "--jitter=1", *selection)
    for process in ("pytest", "forked_program"):
        assert same[process]["event"] == recorded[process]["event"] != other[process]["event"]


def test_forks_pause_at_different_points(recorded: dict[str, Any]) -> None:
    assert recorded["forked_program"]["event"] != recorded["second_fork"]["event"]


def test_a_loop_in_virtual_time_does_not_pause(recorded: dict[str, Any]) -> None:
    assert recorded["virtual_time"] == []


def test_no_frame_is_added_under_a_thread_or_a_coroutine(recorded: dict[str, Any]) -> None:
    assert {"threading.py", "base_events.py"} <= set(recorded["stack"])
    assert "jitter.py" not in recorded["stack"]


def test_nothing_is_loaded_without_the_option(tmp_path: Path) -> None:
    unpaused = run_probes(tmp_path, "-k", "in_pytest or in_a_subprocess")
    assert unpaused == {"pytest": None, "subprocess": None}
