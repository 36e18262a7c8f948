"""The next Python computes the pinned digests, and repeats no call that this one has made."""

import json
import os
import subprocess

import pytest

from paxos_ray.machines.level import LEVEL
from tests.machines.classes import digest_table
from tests.released.call_digests import FINISHED, run_bank
from tests.shown import ROOT


def test_the_digests_are_the_pinned_ones(next_python):
    printed = subprocess.check_output(
        [next_python, "-P", digest_table.__file__], env=os.environ | {"PYTHONPATH": str(ROOT)}
    )
    assert json.loads(printed) == json.loads(digest_table.FILE.read_text())


@pytest.mark.slow
def test_interrupted_steps_repeat_no_call(next_python, tmp_path):
    begun = run_bank(tmp_path, "begin")
    found = run_bank(tmp_path, "end", next_python)
    assert found == FINISHED | {"level": LEVEL, "schedules": begun["schedules"]}
