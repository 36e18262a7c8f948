"""A removed citizen deletes its files, and still works until its coordinator kills it."""

import os
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from tests.citizen.only_voter import OnlyVoter, do_without_ray
from tests.support.soon import SOON_S

pytestmark = pytest.mark.slow

WORK = {
    "write": lambda voter: voter.add_keys(),
    "checkpoint": lambda voter: voter.endpoints.save(),
}


def work_after_removal(directory, work, killed_after_s):
    do_without_ray(pytest.MonkeyPatch())
    voter = OnlyVoter(Path(directory), [])
    voter.convert()
    voter.add_keys()
    voter.persistence.disk.flush()
    voter.endpoints.discard()
    thread = threading.Thread(target=WORK[work], args=[voter])
    thread.start()
    thread.join(float(killed_after_s))
    os._exit(0)


def run(*arguments):
    command = [sys.executable, "-m", __name__, *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, cwd=Path(__file__).parents[2])


@pytest.mark.parametrize("work", WORK)
def test_it_reports_no_error_before_it_is_killed(tmp_path, work):
    ended = run(tmp_path, work, 1)
    assert (ended.returncode, ended.stderr) == (0, "")


@pytest.mark.may_log("cannot write its file")
def test_it_exits_if_nobody_kills_it(tmp_path):
    ended = run(tmp_path, "write", SOON_S)
    assert ended.returncode == 1
    assert "cannot write its file" in ended.stderr


if __name__ == "__main__":
    work_after_removal(*sys.argv[1:])
