"""The feature level of an island on Ray."""

from __future__ import annotations

import pytest

from paxos_ray import UpgradeNeeded, launch
from paxos_ray.client.feature_level import require
from paxos_ray.machines import FIRST, LEVEL

pytestmark = pytest.mark.slow


def test_a_new_island_has_the_newest_level_from_its_first_answer_on(name: str) -> None:
    island = launch(name, citizens=3)
    client = island._client
    island.counter("sold").increment(1)
    assert client.level == LEVEL
    client.level = FIRST  # as for a client that has heard nothing yet
    require(client, LEVEL)
    with pytest.raises(UpgradeNeeded, match="this call needs a newer paxos_ray"):
        require(client, LEVEL + 1)
