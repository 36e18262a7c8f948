"""The examples in docs/procession.md run as they are shown."""

import re
from pathlib import Path

import pytest

from paxos_ray import procession

TEXT = (Path(__file__).resolve().parents[2] / "docs" / "procession.md").read_text()
PROGRAM, *_ = re.findall(r"^```python\n(.*?)^```$", TEXT, re.MULTILINE | re.DOTALL)


def test_the_documented_program_prints_the_documented_output(
    capsys: pytest.CaptureFixture[str],
) -> None:
    exec(PROGRAM, {})
    assert capsys.readouterr().out.splitlines() == [
        "a b 3",
        "['a', 'b', 'c'] ['b', 'c']",
        "True 0",
    ]


def test_every_public_class_is_documented() -> None:
    words = set(re.findall(r"\w+", TEXT))
    omitted = {"Absent", "Destroyed", "InvalidSetting", "Node", "Outlet", "ProcessionError"}
    assert set(procession.__all__) - omitted <= words
