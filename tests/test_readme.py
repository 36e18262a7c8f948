"""The programs in README run unchanged. Its commands and links are correct."""

import os
import re
import signal
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
import ray

from tests.shown import ROOT, not_printed, programs
from tests.support.lean_node import LEAN_PYTHON
from tests.support.logged_errors import python_path

README = (ROOT / "README.md").read_text()


def blocks(language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", README, re.MULTILINE | re.DOTALL)


COUNTER, ORDER = programs("README.md")
EMBEDDED, ON_RAY = blocks("console")
COMMANDS = (
    "python3 -m venv .venv && .venv/bin/pip install . && .venv/bin/paxos-ray demo",
    "python3 -m venv .venv && .venv/bin/pip install '.[test]' && .venv/bin/pytest",
)


def follow_transcript(transcript: str, python: list[str], folder: Path) -> list[str]:
    """Run the commands of a transcript. Returns the lines that they print, with the shell's word
    for a process that was killed."""
    lines = []
    for arguments in re.findall(r"^\$ \.venv/bin/python (.*)$", transcript, re.MULTILINE):
        ran = subprocess.run(
            [*python, *arguments.split()], cwd=folder, capture_output=True, text=True, timeout=180
        )
        assert ran.returncode in (0, -signal.SIGKILL), ran.stderr
        lines += ran.stdout.splitlines() + ["Killed"] * bool(ran.returncode)
    return lines


def shown_in(transcript: str) -> list[str]:
    return [line for line in transcript.splitlines() if not line.startswith("$ ")]


def test_the_first_program_resumes_after_it_was_killed(tmp_path: Path) -> None:
    (tmp_path / "order.py").write_text(ORDER)
    printed = follow_transcript(EMBEDDED, [sys.executable, "-W", "error"], tmp_path)
    assert "Killed" in printed
    assert printed == shown_in(EMBEDDED)


@pytest.mark.slow
@pytest.mark.ray
def test_the_changed_program_survives_its_leader_on_ray(tmp_path: Path) -> None:
    (tmp_path / "order.py").write_text(ORDER)
    follow_transcript(EMBEDDED, [sys.executable], tmp_path)
    (change,) = blocks("diff")
    (removed,) = re.findall(r"^-(.*)$", change, re.MULTILINE)
    added = "\n".join(re.findall(r"^\+(.*)$", change, re.MULTILINE))
    assert removed in ORDER
    assert 'ray.init("local")' in added, "on a cluster, the process ids are those of other machines"
    (tmp_path / "order.py").write_text(ORDER.replace(removed, added))
    printed = follow_transcript(ON_RAY, LEAN_PYTHON, tmp_path)
    assert "Killed" not in printed
    for line in shown_in(ON_RAY):  # Ray prints its own lines from another thread
        assert any(line in each for each in printed), printed


@pytest.mark.slow
@pytest.mark.usefixtures("cluster", "diverted_notices")
def test_the_counter_prints_what_its_comments_say(tmp_path: Path) -> None:
    """Run the program in a separate process, on the Ray that the tests share."""
    path = tmp_path / "program.py"
    assert 'ray.init("local")' in COUNTER, "on a cluster, the leader may be on another machine"
    path.write_text(COUNTER.replace('ray.init("local")', "ray.init()"))
    address = ray.get_runtime_context().gcs_address
    ran = subprocess.run(
        [*LEAN_PYTHON, path],
        cwd=tmp_path,
        env={**os.environ, "RAY_ADDRESS": address, "PYTHONPATH": python_path(ROOT)},
        capture_output=True,
        text=True,
        timeout=180,
    )
    assert ran.returncode == 0, ran.stderr
    assert "  # " in COUNTER
    assert not_printed(COUNTER, ran.stdout) == [], ran.stdout


def test_the_first_screen_introduces_the_model_and_has_the_commands() -> None:
    first_screen = README.partition("\n## ")[0]
    for text in ("island", "citizen", "Legislator", "coordinator", "pulse", "replay", *COMMANDS):
        assert text in first_screen


@pytest.mark.parametrize("figure", re.findall(r"\d[\d.]* ms|\d+,\d{3}", README))
def test_each_figure_is_one_of_the_measured_ones(figure: str) -> None:
    assert re.search(rf"\b{re.escape(figure)}", (ROOT / "docs" / "performance.md").read_text())


def test_every_page_is_listed_in_the_index() -> None:
    linked = re.findall(r"\]\(([\w-]+\.md)\)", (ROOT / "docs" / "index.md").read_text())
    assert {page.name for page in (ROOT / "docs").glob("*.md")} - {"index.md", *linked} == set()


def test_there_are_exactly_two_commands_to_start_with() -> None:
    lines = [line for line in README.splitlines() if "python3 -m venv" in line]
    assert lines == [f"    {command}" for command in COMMANDS]


def test_the_script_and_the_extra_in_the_commands_exist() -> None:
    """If the script or the extra is renamed, README must be changed, too."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert "paxos-ray" in project["scripts"]
    assert "test" in project["optional-dependencies"]


def test_linked_files_exist() -> None:
    links = re.findall(r"\]\((?!https?:)([^)#]+)\)", README)
    assert links
    assert [link for link in links if not (ROOT / link).exists()] == []


@pytest.mark.parametrize(
    ("printed", "missing"),
    [("3\n5", []), ("3\nmore\n5\n", []), ("5\n3", ["5"]), ("35", ["3: three", "5"])],
)
def test_missing_output_is_found(printed: str, missing: list[str]) -> None:
    program = "print(1 + 2)  # 3: three\nif True:\n    print(5)  # 5\nprint()\n"
    assert not_printed(program, printed) == missing
