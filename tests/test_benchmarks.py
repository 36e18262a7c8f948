"""The benchmarks run, and write their figures to a file."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.released.installed import unpacked

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parent.parent


def test_the_core_benchmark_writes_its_figures(tmp_path: Path) -> None:
    figures = tmp_path / "core.json"
    command = [sys.executable, "-m", "benchmarks", "core", "--trials", "1", "--rounds", "0"]
    ran = subprocess.run(
        [*command, "--json", figures], cwd=ROOT, capture_output=True, text=True, timeout=120
    )
    assert ran.returncode == 0, ran.stderr
    written = json.loads(figures.read_text())
    assert written["core.queued_per_s"] > written["core.one_at_a_time_per_s"] > 0
    assert all(part in ran.stdout for part in ("core.queued_per_s", "must reach", "50,000"))


def test_the_procession_benchmark_writes_its_figures(tmp_path: Path) -> None:
    figures = tmp_path / "procession.json"
    command = [sys.executable, "-m", "benchmarks", "procession", "--trials", "1"]
    ran = subprocess.run(
        [*command, "--json", figures], cwd=ROOT, capture_output=True, text=True, timeout=240
    )
    assert ran.returncode == 0, ran.stderr
    written = json.loads(figures.read_text())
    assert written["procession.push_shift_over_deque"] > 0
    assert written["procession.search_over_scan"] > 1
    assert written["procession.counter_wrapping_small_ns"] > 0


def test_the_growth_benchmark_trims_its_log() -> None:
    command = [sys.executable, "-m", "benchmarks.growth", "10000"]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120)
    assert ran.returncode == 0, ran.stderr
    assert json.loads(ran.stdout).keys() == {"s_per_entry", "peak_mib"}


def test_the_sessions_benchmark_writes_its_figures(tmp_path: Path) -> None:
    figures = tmp_path / "sessions.json"
    command = [sys.executable, "-m", "benchmarks", "sessions", "--clients", "1500"]
    ran = subprocess.run(
        [*command, "--json", figures], cwd=ROOT, capture_output=True, text=True, timeout=240
    )
    assert ran.returncode == 0, ran.stderr
    written = json.loads(figures.read_text())
    assert written["sessions.left_over"] < 0.05
    assert written["sessions.generations_over_one"] < 1.1
    assert written["sessions.open_1.snapshot_bytes"] > written["sessions.expired.snapshot_bytes"]


def test_the_trips_benchmark_says_what_is_missing() -> None:
    command = [sys.executable, "-m", "benchmarks", "trips"]
    ran = subprocess.run(
        command, cwd=ROOT, env={"PATH": ""}, capture_output=True, text=True, timeout=120
    )
    assert (ran.returncode, ran.stdout) == (1, "")
    assert ran.stderr == "vde_switch is not installed: apt-get install vde-switch\n"


def test_the_instructions_benchmark_says_what_is_missing() -> None:
    command = [sys.executable, "-m", "benchmarks", "instructions"]
    ran = subprocess.run(
        command, cwd=ROOT, env={"PATH": ""}, capture_output=True, text=True, timeout=120
    )
    assert (ran.returncode, ran.stdout) == (1, "")
    assert ran.stderr == "valgrind is not installed: apt-get install valgrind\n"


def test_the_disk_benchmark_checks_the_free_disk_first() -> None:
    command = [sys.executable, "-m", "benchmarks", "disk", "--gb", "1e9"]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120)
    assert (ran.returncode, ran.stdout) == (1, "")
    assert "GB in the working directory, but only" in ran.stderr


def test_the_embedded_benchmark_fills_a_folder_and_restarts_it(tmp_path: Path) -> None:
    figures = tmp_path / "embedded.json"
    command = [sys.executable, "-m", "benchmarks", "embedded", "--trials", "1", "--idle-s", "0"]
    ran = subprocess.run(
        [*command, "--runs", "1500", "--json", figures],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=900,
    )
    assert ran.returncode == 0, ran.stderr
    written = json.loads(figures.read_text())
    assert written["embedded.ended_runs"]["many"] >= 1_500 > written["embedded.ended_runs"]["few"]
    assert written["embedded.start_after_kill_many_over_few"] > 0


@pytest.mark.parametrize(
    ("module", "version"),
    [
        ("side_by_side.parts", "0.13.0"),
        ("releases.caller", "0.7.0"),
        ("short_runs.caller", "0.14.0"),
        ("backups.subject", "0.15.0"),
        ("counted_steps", "0.12.0"),
        ("counted_runs", "0.16.0"),
    ],
)
def test_a_program_for_an_earlier_release_imports_on_it(module: str, version: str) -> None:
    folder = unpacked(version)
    command = [sys.executable, "-c", f"import benchmarks.{module}"]
    environment = {**os.environ, "PYTHONPATH": f"{folder}{os.pathsep}{ROOT}"}
    subprocess.run(command, cwd=folder, env=environment, check=True, timeout=120)


def test_the_wide_benchmark_writes_its_figures(tmp_path: Path) -> None:
    figures = tmp_path / "wide.json"
    command = [sys.executable, "-m", "benchmarks", "wide", "--embedded", "--trials", "1"]
    options = ["--only", "large_map_put", "--versions", "", "--json", str(figures)]
    ran = subprocess.run(command + options, cwd=ROOT, capture_output=True, text=True, timeout=120)
    assert ran.returncode == 0, ran.stderr
    written = json.loads(figures.read_text())
    assert written["wide.large_map_put.100"] > 0
    assert written["wide.large_map_put.10000.checkout"]["floor_cpu_ms"] > 0
