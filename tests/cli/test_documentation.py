"""The program and the lists in docs/commands.md are correct."""

import re
import subprocess
import sys
from pathlib import Path

from paxos_ray.cli.commands.catalogue import SECTIONS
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


def test_the_page_lists_every_exit_code_and_form() -> None:
    assert {int(code) for code in re.findall(r"^\| (\d+) \|", PAGE, re.MULTILINE)} == set(Exit)
    assert set(re.findall(r'`\{"(\w+)":', PAGE)) == set(_READ)


def test_the_page_groups_the_commands_as_the_help_does() -> None:
    rows = re.findall(r"^\| (.*) \| (.*`.*) \|$", PAGE.partition("\n## ")[0], re.MULTILINE)
    listed = [(task, re.findall(r"`([\w-]+)`", commands)) for task, commands in rows]
    assert listed == [(heading, list(entries)) for heading, entries in SECTIONS.items()]


def test_the_page_says_that_the_log_is_followed() -> None:
    assert re.search(r"`log`[^.]* until Ctrl-C", " ".join(PAGE.split()))


def test_installed_files_refer_to_no_documents() -> None:
    sources = sorted((ROOT / "paxos_ray").rglob("*.py"))
    assert len(sources) > 200
    for source in sources:
        assert ".md" not in source.read_text(), source
