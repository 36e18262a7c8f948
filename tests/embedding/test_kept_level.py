"""An embedded island's feature level, and files in which that level is kept."""

import pytest

import paxos_ray
from paxos_ray.machines.level import LEVEL
from paxos_ray.retry import Deadline
from paxos_ray.wire.requests import KeepLevel


@pytest.fixture
def earlier(embed, monkeypatch):
    """A running island at the previous feature level."""
    with monkeypatch.context() as patch:
        patch.setattr("paxos_ray.citizen.kept_level.LEVEL", LEVEL - 1)
        island = embed()
        assert island.counter("sold").increment() == 1
    return island


def level_of(island):
    status = island.status()
    return status.level, status.keeps_level


def test_the_level_rises_on_the_next_start(earlier, embed):
    assert level_of(earlier) == (LEVEL - 1, False)
    earlier.shutdown()
    island = embed()
    assert level_of(island) == (LEVEL, False)
    assert island.status().leader.release == paxos_ray.__version__
    with pytest.raises(paxos_ray.ClusterTooSmall, match="stop_renewal needs a Ray cluster"):
        island.stop_renewal()


def test_a_kept_level_survives_restarts_until_it_is_raised(earlier, embed):
    island = earlier
    island._control.request(KeepLevel(level=LEVEL - 1), Deadline(None))  # as `renew` does on Ray
    for _ in range(2):
        island.shutdown()
        island = embed()
        assert level_of(island) == (LEVEL - 1, True)
    assert island.raise_level() == LEVEL
    assert level_of(island) == (LEVEL, False)
    island.shutdown()
    island = embed()
    assert level_of(island) == (LEVEL, False)
    assert island.counter("sold").value() == 1
