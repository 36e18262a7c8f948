"""A replicated method cannot find its embedded island, just as on Ray."""

import pytest

import paxos_ray


@paxos_ray.replicated
class Till:
    def sell(self, article):
        paxos_ray.attach("shop").queue("parcels").offer.send(article)


def test_a_replicated_method_cannot_attach(embed):
    """The call would fail when it is replayed, since `embed` has not returned by then."""
    till = embed().deploy("till", Till)
    with pytest.raises(paxos_ray.NestedCall, match=r"Till\.sell of 'till'"):
        till.sell("rope")
    assert paxos_ray.attach("shop").queue("parcels").size() == 0
