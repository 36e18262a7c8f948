"""The previous release's examples, and the programs in its README and guides, still run unchanged.

Most of them are the same as today's. Those have their own tests, and are left out here.
"""

from __future__ import annotations

import ast
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import ray

import paxos_ray
from tests.released.installed import SERVED, archived
from tests.shown import programs
from tests.support.guide_pages import ON_AN_ISLAND, run_on
from tests.support.logged_errors import python_path

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
LIMIT_S = 180


def code(program: str) -> str:
    """The syntax tree of a program, without comments and docstrings."""
    tree = ast.parse(program)
    for node in ast.walk(tree):
        if isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            if ast.get_docstring(node, clean=False) is not None:
                node.body[0] = ast.Pass()
    return ast.dump(tree)


def programs_in(root: Path) -> list[str]:
    """The source of each example that is a single file, and of each code block in the README."""
    readme = (root / "README.md").read_text("utf-8")
    examples = [path.read_text("utf-8") for path in sorted((root / "examples").glob("*.py"))]
    return examples + re.findall(r"^```python\n(.*?)^```$", readme, re.M | re.S)


@pytest.mark.usefixtures("cluster", "diverted_notices")
def test_the_programs_that_have_changed_since_still_run(tmp_path: Path) -> None:
    archived(SERVED, "README.md", "examples").extractall(tmp_path)
    present = {code(program) for program in programs_in(ROOT)}
    address = ray.get_runtime_context().gcs_address
    environment = {**os.environ, "RAY_ADDRESS": address, "PYTHONPATH": python_path(ROOT)}
    path = tmp_path / "program.py"
    for program in programs_in(tmp_path):
        if code(program) not in present:
            path.write_text(program, "utf-8")
            ran = subprocess.run(
                [sys.executable, str(path)],
                env=environment,
                cwd=tmp_path,
                capture_output=True,
                text=True,
                timeout=LIMIT_S,
            )
            assert ran.returncode == 0, ran.stdout + ran.stderr


@pytest.mark.usefixtures("cluster")
def test_the_guides_that_have_changed_since_still_run(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A page runs as a whole, because its examples build on each other."""
    archived(SERVED, "docs").extractall(tmp_path)
    island = paxos_ray.launch("shop")
    try:
        for page in (f"docs/{name}.md" for name in ON_AN_ISLAND):
            shown = programs(page, tmp_path) if (tmp_path / page).exists() else []
            if not {*map(code, shown)} <= {*map(code, programs(page))}:
                run_on(island, shown, capsys)
    finally:
        island.shutdown()
