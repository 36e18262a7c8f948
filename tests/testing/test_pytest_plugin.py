"""The package as a plug-in in the test runs of its users."""

import os
import subprocess
import sys
from pathlib import Path
from unittest import mock

import pytest

import paxos_ray

USERS_TEST = """
import sys

import paxos_ray.machines.errors


def test_nothing_is_rewritten(request):
    if request.config.pluginmanager.is_blocked("paxos_ray"):
        assert "paxos_ray.pytest_plugin" not in sys.modules
    else:
        assert request.getfixturevalue("paxos_island").counter("visits").increment(1) == 1
    modules = sys.modules.copy()  # `dir` makes a lazy module of another plugin import more
    rewritten = {name for name, module in modules.items() if "@pytest_ar" in dir(module)}
    assert __name__ in rewritten
    assert {name for name in rewritten if "paxos_ray" in name} <= {"paxos_ray.pytest_plugin"}
"""

RUNS = {
    "plain": ["-m", "pytest"],
    "blocked": ["-m", "pytest", "-p", "no:paxos_ray"],
    "named": ["-m", "pytest", "--disable-plugin-autoload", "-p", "paxos_ray.pytest_plugin"],
    "imported before": ["-c", "import paxos_ray, pytest; raise SystemExit(pytest.main())"],
}


@pytest.mark.slow
@pytest.mark.parametrize("run", RUNS)
def test_pytest_does_not_rewrite_the_installed_package(run: str, tmp_path: Path) -> None:
    site = tmp_path / "site-packages"  # as an installed wheel leaves it
    metadata = site / "paxos_ray-1.dist-info"
    metadata.mkdir(parents=True)
    (site / "paxos_ray").symlink_to(Path(paxos_ray.__file__).parent)
    (metadata / "METADATA").write_text("Name: paxos-ray\nVersion: 1\n")
    (metadata / "RECORD").write_text("paxos_ray/__init__.py,,\n")
    (metadata / "entry_points.txt").write_text("[pytest11]\npaxos_ray = paxos_ray.pytest_plugin\n")
    (tmp_path / "test_user.py").write_text(USERS_TEST)
    result = subprocess.run(
        [sys.executable, *RUNS[run], "-Werror::pytest.PytestWarning", "test_user.py"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(site)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr


def test_attach_finds_the_fixture_unless_ray_is_connected(paxos_island, monkeypatch) -> None:
    module = "paxos_ray.remote_clients.attach"
    monkeypatch.setattr(f"{module}.attach_on_ray", mock.Mock(return_value="on Ray"))
    monkeypatch.setattr(f"{module}.is_ray_connected", lambda: False)
    assert paxos_ray.attach("any name") is paxos_island
    monkeypatch.setattr(f"{module}.is_ray_connected", lambda: True)
    assert paxos_ray.attach("any name") == "on Ray"
