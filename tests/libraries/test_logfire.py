"""Logfire's provider wraps the SDK's provider, and has only OpenTelemetry's public interface."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.shown import ROOT

pytest.importorskip("logfire")
pytestmark = pytest.mark.slow


def test_one_request_is_one_trace(tmp_path: Path) -> None:
    """Logfire patches its process for good, and its variables could make it send spans away."""
    variables = {k: v for k, v in os.environ.items() if not k.startswith(("LOGFIRE_", "OTEL_"))}
    ran = subprocess.run(
        [sys.executable, Path(__file__).with_name("logfire_program.py")],
        cwd=tmp_path,
        env=variables | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        timeout=300,
    )
    assert (ran.returncode, ran.stderr) == (0, "")
    top = "request > start agents.answer"
    assert json.loads(ran.stdout) == [
        f"{top} > planning > step work > plan",
        f"{top} > start work > detached",
        f"{top} > start work > step work",
        f"{top} > step agents.help > help agents > start agents.help > step work > in a child",
        f"{top} > step work_in_thread > in a thread",
    ]
