"""Large maps and shares are stored under other names, but are retired by their own."""

import pytest

from paxos_ray import UnknownObject

pytestmark = pytest.mark.slow


def test_a_large_map_is_retired(paxos_island):
    for name in ("models", "models2"):
        paxos_island.large_map(name).put("v7", b"weights")
    paxos_island.retire("models")
    assert paxos_island.large_map("models").count() == 0
    assert paxos_island.large_map("models2").get("v7") == b"weights"
    with pytest.raises(UnknownObject, match="'models'"):
        paxos_island.retire("models")


def test_a_share_is_retired(paxos_island):
    paxos_island.share("work", 2).close()
    paxos_island.retire("work")
    with pytest.raises(UnknownObject, match="'work'"):
        paxos_island.retire("work")
    assert paxos_island.objects() == {}


def test_retiring_an_object_keeps_the_large_map_with_its_name(paxos_island):
    paxos_island.large_map("models").put("v7", b"weights")
    paxos_island.counter("models").increment()
    paxos_island.retire("models")
    assert paxos_island.large_map("models").count() == 1
