"""Earlier releases come from git."""

from __future__ import annotations

import subprocess
from pathlib import Path
from unittest import SkipTest

import pytest

from tests.released import installed
from tests.released.installed import BRIDGES, COMMITS, SERVED, unpacked, version_of
from tests.support.forked_program import run_program


def test_each_release_with_files_has_a_commit() -> None:
    versions = {version_of(folder) for folder in Path(__file__).parent.glob("*.*.*/")}
    assert sorted(versions) == [version_of(Path(version)) for version in COMMITS]


def test_the_last_bridge_is_served() -> None:
    assert BRIDGES[-1] == SERVED


@pytest.mark.slow
@pytest.mark.parametrize("version", list(COMMITS)[1:])  # the first has no `__version__`
def test_each_release_knows_its_version(version: str) -> None:
    ran = run_program("import paxos_ray; print(paxos_ray.__version__)", package=unpacked(version))
    assert ran.stdout.decode().strip() == version, ran.stderr.decode()


@pytest.mark.parametrize("missing", ["git", "repository", "commit"])
@pytest.mark.parametrize(("history", "error"), [("", SkipTest), ("must", AssertionError)])
def test_without_the_history_a_test_is_skipped_unless_it_must_run(
    missing: str,
    history: str,
    error: type[Exception],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(installed, "ROOT", tmp_path)
    monkeypatch.setattr(installed, "UNPACKED", tmp_path / "releases")
    monkeypatch.setenv("PAXOS_RAY_HISTORY", history)
    if missing == "git":
        monkeypatch.setenv("PATH", "")
    elif missing == "commit":
        subprocess.run("git init --quiet", shell=True, cwd=tmp_path, check=False)
    # Both are caught, or a wrong skip would only skip this test.
    with pytest.raises((SkipTest, AssertionError), match="whole history") as raised:
        unpacked("0.1.0")
    assert raised.type is error
    assert list(installed.UNPACKED.iterdir()) == []
