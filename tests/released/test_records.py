"""Records of earlier releases can be read, and their replay gives identical outputs."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.released.commands import ran

pytestmark = pytest.mark.slow

RECORDS = sorted(Path(__file__).parent.glob("*/records/**/*.jsonl"))

INTENDED: dict[str, str] = {}
"""Records whose replay differs because the core was changed on purpose, by file name, with the
reason."""


@pytest.mark.parametrize("path", RECORDS, ids=lambda path: f"{path.parts[-4]}-{path.name[:8]}")
def test_a_record_replays(path: Path) -> None:
    _, printed = ran("replay", path, "--json")
    (found,) = json.loads(printed)["records"]
    assert found["refused"] is None
    assert found["difference"] is None or path.name in INTENDED
    if found["difference"] is None:
        assert found["inputs"] == len(path.read_text("ascii").splitlines()) - 1  # the header
