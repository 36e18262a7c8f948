"""The same calls in the same order give the same outbox and the same log, bit for bit."""

from __future__ import annotations

import hashlib
import os
import pickle
import random
import subprocess
import sys
from pathlib import Path

import pytest

from paxos_ray.core import Citizen, Government, Position
from tests.core.harness import PING, REPUBLIC, Island, citizen, government

ROOT = Path(__file__).parents[2]


def history(seed: int) -> str:
    """Run a busy island. Return a digest of every pulse, reply, outcome and log, as pickled."""
    digest = hashlib.sha256()
    rng = random.Random(seed)
    island = Island("abc", "de", "fg", catch_up_entries=2, batch_entries=3)
    for step in range(90):
        island.pass_time(rng.randint(1, PING))
        if step == 40:
            island.crash("a")
            for id in "bcdefg":
                island[id].unreachable(island.now, "a")
        if step % 30 == 10:
            island.join(f"n{step}")
        for id in island.alive():
            island.tick(id)
            for number in range(rng.randint(0, 4)):
                island[id].enqueue(island.now, REPUBLIC, {"step": step, "number": number})
            island[id].confirm(island.now)
            if step % 30 == 10:
                island[id].embark(island.now, REPUBLIC, citizen(f"n{step}"))
            if step == 70:
                island[id].emigrate(island.now, "b")
            island.load(id)
            for _ in range(rng.randint(0, 3)):
                pulse = island[id].outbox()
                if pulse is None:
                    break
                digest.update(pickle.dumps(pulse))
                replies = island.deliver(pulse)
                if rng.random() < 0.05:
                    replies[pulse.envelopes[0].to] = None
                digest.update(pickle.dumps(list(replies.items())))
                island[id].sent(island.now, pulse, replies)
            digest.update(pickle.dumps((island[id].outcomes(), island[id].wakeup)))
    island.check()
    for id in island.legislators:
        digest.update(pickle.dumps((list(island[id].log), island[id].inspect())))
    assert len(island.legislators) > 8
    return digest.hexdigest()


def in_other_process(seed: int, hash_seed: str) -> str:
    """Return the same digest from another process, in which texts have other hashes."""
    program = f"from tests.core.test_determinism import history; print(history({seed}))"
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
