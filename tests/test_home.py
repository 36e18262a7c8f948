"""Ray is started only with a home directory in which it does not ask the metadata addresses of
clouds. No test here starts Ray with another home."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import ray

from tests.support.home import BOOTSTRAP_CONFIG

ROOT = Path(__file__).resolve().parents[1]
REPORT = "import json, os, site; print(json.dumps([dict(os.environ), site.getusersitepackages()]))"


def report(own: Path, *arguments: str) -> tuple[dict[str, str], str]:
    """The environment and the user's site-packages of a Python started with the home `own`."""
    environment = {"HOME": str(own), "TMPDIR": str(own.parent)}
    printed = subprocess.check_output([sys.executable, *arguments], cwd=ROOT, env=environment)
    return tuple(json.loads(printed))


@pytest.mark.parametrize(
    "arguments",
    [
        ("-c", f"import tests.support; {REPORT}"),
        ("-c", f"import benchmarks; {REPORT}"),
        ("-m", "tests", sys.executable, "-c", REPORT),
    ],
    ids=["tests", "benchmarks", "command"],
)
def test_the_home_is_switched(arguments: tuple[str, ...], tmp_path: Path) -> None:
    own = tmp_path / "own"
    own.mkdir()
    environment, packages = report(own, *arguments)
    assert Path(environment["HOME"], BOOTSTRAP_CONFIG).read_text() == "{}\n"
    assert not list(own.iterdir())
    assert packages == report(own, "-c", REPORT)[1]
    assert environment["XDG_CONFIG_HOME"] == str(own / ".config")
    assert environment["PYENV_ROOT"] == str(own / ".pyenv")


@pytest.mark.slow
def test_the_processes_of_ray_have_that_home(cluster: str) -> None:
    home = ray.get(ray.remote(lambda: os.environ["HOME"]).remote())
    assert Path(home).name.startswith("paxos_ray_home_")
    assert Path(home, BOOTSTRAP_CONFIG).exists()


def test_ray_still_looks_for_that_file() -> None:
    source = Path(ray.__file__).parent / "dashboard/modules/usage_stats/usage_stats_head.py"
    assert f'expanduser("~/{BOOTSTRAP_CONFIG}")' in source.read_text()


def test_the_gate_runs_demos_and_examples_with_that_home() -> None:
    lines = (ROOT / ".ci" / "run").read_text().splitlines()
    starting = [line for line in lines if re.search(r'paxos-ray"? |examples/', line)]
    assert starting
    assert [line for line in starting if " -m tests " not in line] == []
