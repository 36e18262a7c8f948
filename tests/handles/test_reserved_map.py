"""The map with the keys of all large values is out of a program's reach."""

import pytest

import paxos_ray
from paxos_ray import testing
from tests.support.value_files import LOGO


@pytest.fixture
def island():
    with testing.island() as made:
        yield made


def test_retiring_every_listed_object_keeps_large_values(island):
    models = island.large_map("models")
    models.put("v7", LOGO)
    island.counter("sold").increment()
    for name in island.objects():
        island.retire(name)
    assert (models.get("v7"), island.objects()) == (LOGO, {})
    island.retire("models")
    assert models.get("v7") is None


def test_the_map_cannot_be_retired_or_changed(island):
    models = island.large_map("models")
    models.put("v7", LOGO)
    with pytest.raises(paxos_ray.InvalidArgument, match="reserved"):
        island.retire("large values")
    with pytest.raises(paxos_ray.InvalidArgument, match="reserved"):
        island.map("large values").delete_prefix("")
    assert models.get("v7") == LOGO


def test_another_kind_of_object_with_its_name_can_be_retired(island):
    island.counter("large values").increment()
    assert island.objects() == {"large values": "counter"}
    island.retire("large values")
    assert island.objects() == {}
