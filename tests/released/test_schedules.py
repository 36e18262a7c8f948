"""Equal arguments find the schedules that 0.16 stored. `schedules.py` wrote the files."""

from __future__ import annotations

import json
import tarfile
from pathlib import Path

import pytest

from tests.released.schedules import FILE, NAMES, run_program


@pytest.mark.slow
def test_stored_schedules_are_kept_under_other_hash_seeds(tmp_path: Path) -> None:
    with tarfile.open(FILE) as tar:
        tar.extractall(tmp_path)
    stored = json.loads(NAMES.read_text())
    oldest = stored["twice"]["timers"][:2]
    duplicate = stored["twice"]["timers"][2]
    stored["twice"]["returned"] = [*oldest, "named"]

    found, log = run_program(tmp_path, 3, "once twice")
    assert found == stored
    assert "reports['once']" not in log
    assert "reports['twice']" in log and f"cancel({duplicate!r})" in log

    created, _ = run_program(tmp_path, 4, "new")
    assert run_program(tmp_path, 5, "new")[0] == created
