"""Schemathesis draws requests from the router's OpenAPI, and compares the answers with it."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.http.shop import Line

# These checks do not apply. Pydantic converts values such as "1", and a valid request is refused if
# its Idempotency-Key was drawn before.
EXCLUDED = "negative_data_rejection,positive_data_acceptance"

CONFIG = """
[[operations]]
include-path-regex = "/(count|find|cancel|events|[{]run_id[}])$"
parameters = { "path.key" = "ended", "path.run_id" = "run" }

[[operations]]
include-path-regex = "/signals/"
parameters = { "path.key" = "open", "path.run_id" = "run" }
"""


@pytest.mark.slow
def test_the_router_does_what_its_description_says(serve: Any, orders: Any, tmp_path: Path) -> None:
    # None of these waits for a signal that is drawn, which would hold up the calls of its actor.
    web = serve(methods=["add", "count", "find", "crash", "hidden"])
    orders["ended"].add(Line(article="rope"))
    orders["ended"].crash.options(run_id="run").start("opaque").wait()
    orders["open"].hidden.options(run_id="run").start()
    (tmp_path / "schemathesis.toml").write_text(CONFIG)
    command = [sys.executable, "-c", "from schemathesis.cli import schemathesis; schemathesis()"]
    command += ["run", str(web.base_url.join("/openapi.json")), "--generation-deterministic"]
    command += ["--checks=all", f"--exclude-checks={EXCLUDED}", "--exclude-path-regex=hidden"]
    command += ["--phases=coverage,fuzzing", "--max-examples=15", "--suppress-health-check=all"]
    command += ["--request-timeout=90"]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=280)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert len(orders) > 5 and len(orders.runs()) > 5
