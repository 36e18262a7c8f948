"""A host that could not start in an earlier program does not keep the next program out."""

import pytest

from paxos_ray import InvalidClass
from paxos_ray.embedding.hosts import EmbeddedHosts
from tests.support.soon import until

pytestmark = pytest.mark.slow


class Shop:
    def is_open(self):
        return True


def test_a_program_waits_for_its_own_hosts_to_try(embed, monkeypatch):
    async def fail(*_):
        raise InvalidClass("this program lacks a global")

    island = embed()
    assert island.actors("shops", Shop)["a"].is_open()
    island.shutdown()

    with monkeypatch.context() as patch:
        patch.setattr(EmbeddedHosts, "_load_service", fail)
        for _ in range(2):  # without a stored error, and with one
            island = embed()
            with pytest.raises(InvalidClass, match="lacks a global"):
                island.actors("shops", Shop)
            island.shutdown()

    shops = embed().actors("shops", Shop)
    assert shops["a"].is_open()
    until(lambda: shops.status().error is None)
