"""Docstrings can be read alone, as an editor shows them, and their examples run."""

import re
from pathlib import Path
from unittest import mock

import pytest

import paxos_ray.testing
from tests.shown import ROOT, not_printed, programs

SOURCES = {
    str(path.relative_to(ROOT)): path.read_text()
    for path in sorted((ROOT / "paxos_ray").rglob("*.py"))
}
WITHOUT_SUBJECT = re.compile(
    r'^ *"""(?:Its?|They|Their|That|Those|Likewise|The same|As|Like|Such|So|Also|Nor)\b.*',
    re.MULTILINE,
)


def test_no_docstring_starts_by_referring_to_another() -> None:
    """Instead of "That of a step.", write "The checkpoint of a step."."""
    found = [
        f"{path}: {line.strip()}"
        for path, source in SOURCES.items()
        for line in WITHOUT_SUBJECT.findall(source)
    ]
    assert not found, "\n".join(found)


@pytest.mark.parametrize("path", [path for path in SOURCES if "```python" in SOURCES[path]])
def test_examples_print_what_their_comments_say(
    path: str, capsys: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert programs(path)
    monkeypatch.chdir(tmp_path)  # for the folder of an embedded island
    for program in programs(path):
        with (
            paxos_ray.testing.island() as island,
            mock.patch("paxos_ray.launch", autospec=True, return_value=island),
        ):
            exec(program, {"__name__": "example", "paxos_ray": paxos_ray, "island": island})
        assert not_printed(program, capsys.readouterr().out) == []
