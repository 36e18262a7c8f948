"""The `diverted_notices` fixture keeps Ray's notices out of the output that tests compare."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.soon import SOON_S, until

NOTICE = "A worker died"
PROGRAM = """
import os, signal, sys
import ray

@ray.remote(max_retries=0)
def die():
    os.kill(os.getpid(), signal.SIGKILL)

ray.init(sys.argv[1])
print("half a", end=" ")
ray.wait([die.remote()])
sys.stdin.read()
print("line")
"""


@pytest.mark.slow
@pytest.mark.usefixtures("diverted_notices")
def test_a_notice_does_not_split_a_printed_line(cluster: str, tmp_path: Path) -> None:
    out, err = tmp_path / "out", tmp_path / "err"
    command = [sys.executable, "-u", "-c", PROGRAM, cluster]
    with (
        out.open("w") as stdout,
        err.open("w") as stderr,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=stdout, stderr=stderr) as program,
    ):
        until(lambda: NOTICE in out.read_text() + err.read_text(), err.read_text)
        program.communicate(timeout=SOON_S)
    assert out.read_text() == "half a line\n"
    assert NOTICE in err.read_text()
