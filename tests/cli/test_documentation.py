"""The program and the lists in docs/commands.md are correct."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from typing import Any

from paxos_ray.cli.exact import _READ
from paxos_ray.cli.exit_codes import Exit

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs" / "commands.md").read_text()


def test_the_program_prints_what_its_comment_says() -> None:
    (program,) = re.findall(r"^```python\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)
    ran = subprocess.run(
        [sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, timeout=120
    )
    assert (ran.stdout, ran.stderr) == ("(1, 2)\n", "")


def test_the_page_lists_every_exit_code_form_and_command(program: Any) -> None:
    assert {int(code) for code in re.findall(r"^\| (\d+) \|", PAGE, re.MULTILINE)} == set(Exit)
    assert set(re.findall(r'`\{"(\w+)":', PAGE)) == set(_READ)
    page = program("--help").out.partition("Commands:")[2]
    for command in re.findall(r"^  (\w+)  ", page, re.MULTILINE):
        assert f"`{command}" in PAGE


def test_installed_files_refer_to_no_documents() -> None:
    sources = sorted((ROOT / "paxos_ray").rglob("*.py"))
    assert len(sources) > 200
    for source in sources:
        assert ".md" not in source.read_text(), source
