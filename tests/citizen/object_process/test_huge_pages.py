"""Large pages for the memory of a process."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

SETTING = Path("/sys/kernel/mm/transparent_hugepage/enabled")

PROGRAM = """
from pathlib import Path
from paxos_ray.system.resources import use_huge_pages

def large_kib():
    lines = Path("/proc/self/smaps_rollup").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("AnonHugePages"))

kept = [f"value {number}" for number in range(600_000)]
before = large_kib()
use_huge_pages()
assert kept == [f"value {number}" for number in range(600_000)]
print(large_kib() - before)
"""


def test_memory_is_moved_to_large_pages_unchanged() -> None:
    if not SETTING.exists() or "[never]" in SETTING.read_text():
        pytest.skip("this system has no large pages")
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert int(done.stdout) >= 2_048  # the kernel has few huge pages if its memory is fragmented
