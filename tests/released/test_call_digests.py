"""Keys, run IDs, journals and schedules still match after a change of release, level or Python."""

import json
import tarfile
from pathlib import Path
from typing import Literal

import pytest

from paxos_ray.machines.classes.call_digest import step_digests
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


@pytest.mark.parametrize(
    ("argument", "on_python_3_11"),
    [
        (int | None, "f20d31b6dcfde21a27a051cef5754f55"),
        (int | None, "7bb0e1993cd48f41b942a73784eaf464"),  # written as `Optional[int]`
        (Literal[1], "9e2b832316244c7b33a5f25bb3ffaa98"),
    ],
)
def test_a_type_as_an_argument_matches_what_0_18_computed(argument, on_python_3_11):
    _, forms = step_digests("m", (argument,), {}, by_content=True)
    assert bytes.fromhex(on_python_3_11) in forms.earlier
