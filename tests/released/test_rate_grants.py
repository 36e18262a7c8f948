"""Stored grants can still be settled.

`rate-grants-1/grant.pickle` is the grant from `acquire` below, pickled as in an actor's state.
"""

import pickle
from pathlib import Path

from paxos_ray.client.home import home

FILE = Path(__file__).parent / "rate-grants-1" / "grant.pickle"


def acquire(island):
    llm = island.rate_limiter("llm", {"requests": (5, 60), "tokens": (100, 60)})
    return llm, llm.acquire({"requests": 1, "tokens": 80}, key=7)


def test_a_stored_grant_is_settled(paxos_island):
    llm, _ = acquire(paxos_island)
    with home.set(paxos_island._client):
        pickle.loads(FILE.read_bytes()).settle({"tokens": 30})
    assert llm.available(7) == {"requests": 4, "tokens": 70}
