"""A script's annotations work in every process that Ray runs its code in."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from paxos_ray import launch


@pytest.mark.slow
def test_a_script_with_lazy_annotations(cluster, name, diverted_notices):
    launch(name)
    command = [sys.executable, Path(__file__).with_name("annotated_program.py"), cluster, name]
    done = subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=120)
    stored = {"amount": 5, "currency": "euro"}
    assert json.loads(done.stdout) == {
        "method": [stored, ["InvalidArguments", None]],
        "queue": stored,
        "step": 5,
        "replicated": 5,
        "singleton": 5,
        "task": [
            ["InvalidArgument", None],
            ["InvalidArguments", None],
            {"count": 5},
        ],
        "one class": True,
    }
