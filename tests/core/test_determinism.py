"""The same calls in the same order give the same outbox and the same log, bit for bit."""

import os
import pickle
import subprocess
import sys
from pathlib import Path

import pytest

from paxos_ray.core import Citizen, Government, Position
from tests.core.busy_island import history
from tests.core.harness import government

ROOT = Path(__file__).parents[2]


def in_other_process(seed: int, hash_seed: str) -> str:
    """Return the same digest from another process, in which strings have different hashes."""
    program = f"from tests.core.busy_island import history; print(history({seed}))"
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)}
    done = subprocess.run(
        [sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=True
    )
    return done.stdout.strip()


@pytest.mark.slow
def test_the_same_calls_give_the_same_bytes_in_any_process() -> None:
    local = history(7)
    assert history(8) != local
    assert history(7) == local
    # In this process the transport may be imported, and may have changed how messages are pickled.
    assert in_other_process(7, "1") == in_other_process(7, "2") == in_other_process(7, "3")


def test_models_survive_a_pickle() -> None:
    """They are not validated again, and cached values are left out."""
    original = government("abc", "de")
    bytes_before = pickle.dumps(original)
    assert original.quorum == 3
    assert pickle.dumps(original) == bytes_before
    copy = pickle.loads(bytes_before)
    assert copy == original
    assert isinstance(copy, Government)
    assert isinstance(copy.citizens["a"], Citizen)
    assert copy.leader == "a"
    assert copy.position == Position(5, 0)
    assert type(copy.position) is Position
