"""Programs from the documentation of earlier releases run unchanged, and print the same.

Most of them are still in README or `examples`. Those have their own tests, and are skipped here.
"""

from __future__ import annotations

import ast
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import ray

from tests.support.logged_errors import python_path

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
LIMIT_S = 180


def code(program: str) -> str:
    """The syntax tree of a program, without comments and docstrings."""
    tree = ast.parse(program)
    for node in ast.walk(tree):
        if isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            if ast.get_docstring(node, clean=False) is not None:
                node.body[0] = ast.Pass()
    return ast.dump(tree)


BLOCKS = re.findall(r"^```python\n(.*?)^```$", (ROOT / "README.md").read_text("utf-8"), re.M | re.S)
EXAMPLES = [path.read_text("utf-8") for path in (ROOT / "examples").glob("*.py")]
PRESENT = {code(program) for program in BLOCKS + EXAMPLES}
PROGRAMS = [
    path
    for path in sorted(HERE.glob("*/programs/*.py"))
    if code(path.read_text("utf-8")) not in PRESENT
]


@pytest.mark.usefixtures("cluster", "diverted_notices")
@pytest.mark.parametrize("path", PROGRAMS, ids=lambda path: f"{path.parts[-3]}-{path.stem}")
def test_a_program_prints_the_same_as_before(path: Path, tmp_path: Path) -> None:
    address = ray.get_runtime_context().gcs_address
    environment = {**os.environ, "RAY_ADDRESS": address, "PYTHONPATH": python_path(ROOT)}
    ran = subprocess.run(
        [sys.executable, str(path)],
        env=environment,
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr
    printed = json.loads((path.parent / "printed.json").read_text("utf-8"))
    missing = [line for line in printed[path.name] if line not in ran.stdout.splitlines()]
    assert missing == [], ran.stdout
