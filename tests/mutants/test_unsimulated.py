"""Each bug that the simulator misses fails an assertion in the test that it names."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.mutants import unsimulated

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]


@pytest.mark.parametrize("name", unsimulated.BUGS)
def test_a_bug_fails_its_test(name: str) -> None:
    command = [sys.executable, "-m", "pytest", "-p", unsimulated.__name__, "--plant", name]
    command += ["-pno:cacheprovider", "--tb=line", f"tests/{unsimulated.BUGS[name].test}"]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert ran.returncode == pytest.ExitCode.TESTS_FAILED, ran.stdout + ran.stderr
    assert re.search("E   (AssertionError: )?(assert|wrong outcome) ", ran.stdout), ran.stdout
