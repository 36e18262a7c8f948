"""Stored creations keep their meaning."""

import pytest

from paxos_ray import UnknownActor
from tests.released import groups
from tests.released.creations import DELAY_MS, FILE, Tally
from tests.support.soon import SOON_S


def test_stored_creations_continue(paxos_island):
    tallies = groups.resume(paxos_island, FILE, Tally, auto_create=False)
    with pytest.raises(UnknownActor):
        tallies["later"].read()
    run = tallies.run("ann", "r")
    run.signal("go")
    assert run.result(SOON_S) == 3
    paxos_island.advance(DELAY_MS)
    strides = {key: tallies[key].read() for key in tallies}
    assert (strides, tallies.dead()) == ({"ann": 1, "sent": 2, "stepped": 3, "later": 4}, [])
