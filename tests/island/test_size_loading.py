"""An island waits for a citizen that takes long to install the snapshot."""

import os
import time
from pathlib import Path
from typing import Any

import pytest

from paxos_ray import launch, replicated
from paxos_ray.wire.settings import Settings

pytestmark = pytest.mark.slow

LOADS_S = Settings().timeout_ms / 1000 + 1.5
"""Longer than a citizen may be silent before it is assumed lost."""


@replicated
class Heavy:
    """Stands for a large object: loading its state takes `LOADS_S` on any machine, as long as the
    file `slow` exists."""

    def __init__(self, slow: str) -> None:
        self.slow = slow
        self.count = 0

    def add(self) -> int:
        self.count += 1
        return self.count

    def snapshot(self) -> Any:
        return self.slow, self.count

    def join(self, state: Any) -> None:
        self.slow, self.count = state
        if os.path.exists(self.slow):
            time.sleep(LOADS_S)


def test_a_citizen_that_loads_slowly_is_not_assumed_lost(name: str, tmp_path: Path) -> None:
    island = launch(name, 3, progress=False)
    slow = tmp_path / "slow"
    heavy = island.deploy("heavy", Heavy, str(slow))
    assert heavy.add(timeout_s=60) == 1
    slow.touch()
    before = island.government()
    after = island.scale(4, progress=False, timeout_s=90)
    slow.unlink()
    # The new citizen was added and caught up. If it had been given up, another would replace it.
    assert after.number == before.number + 2
    assert set(before.citizens) < set(after.citizens)
    assert heavy.add(timeout_s=60) == 2
