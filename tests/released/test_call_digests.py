"""Keys, run IDs, journals and schedules still match after a change of release, level or Python."""

import json
import tarfile
from pathlib import Path

import pytest

from paxos_ray.machines.level import LEVEL
from tests.released.call_digests import FINISHED, FOLDER, run_bank
from tests.released.installed import unpacked

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("python", "level"), [("3.11", LEVEL), ("3.11", 22), ("3.14", LEVEL)])
def test_steps_that_0_18_interrupted_repeat_no_call(
    tmp_path: Path, python: str, level: int
) -> None:
    with tarfile.open(FOLDER / f"py{python}.tar.xz") as tar:
        tar.extractall(tmp_path)
    begun = json.loads((tmp_path / "begun.json").read_text())

    found = run_bank(tmp_path, "end", level=level)

    if python == "3.11":  # nothing can reproduce the digest of its bytecode
        assert "passes a function to 'accounts'" in found["outcomes"][1]
        found["outcomes"][1] = None
    if level == 22:  # a program's digest has no room for other forms yet
        assert found.pop("conflict")
    assert found == FINISHED | {"level": level, "schedules": begun["schedules"]}


def test_0_18_finishes_the_steps_that_were_interrupted_at_its_level(tmp_path: Path) -> None:
    release = [unpacked("0.18.0")]
    run_bank(tmp_path, "create", packages=release)
    begun = run_bank(tmp_path, "begin", level=22)
    found = run_bank(tmp_path, "end", packages=release)
    assert found == FINISHED | {"level": 22, "schedules": begun["schedules"]}
