"""Stored grants can still be settled, and the release before grants loads them as None.

`rate-grants-1/grant.pickle` is the grant from `acquire` below, pickled as in an actor's state.
"""

import os
import pickle
import subprocess
import sys
from pathlib import Path

import pytest

from paxos_ray.client.home import HomeClientScope
from tests.released.installed import unpacked

FILE = Path(__file__).parent / "rate-grants-1" / "grant.pickle"

LOAD = """
import pickle, sys, paxos_ray.testing
from paxos_ray.client.home import HomeClientScope
from paxos_ray.durable.inspection import load_without_code

packed = sys.stdin.buffer.read()
load_without_code(packed, None)
with paxos_ray.testing.island() as island, HomeClientScope(island._client):
    print(paxos_ray.__version__, pickle.loads(packed))
"""


def acquire(island):
    llm = island.rate_limiter("llm", {"requests": (5, 60), "tokens": (100, 60)})
    return llm, llm.acquire({"requests": 1, "tokens": 80}, key=7)


def test_a_stored_grant_is_settled(paxos_island):
    llm, _ = acquire(paxos_island)
    with HomeClientScope(paxos_island._client):
        pickle.loads(FILE.read_bytes()).settle({"tokens": 30})
    assert llm.available(7) == {"requests": 4, "tokens": 70}


@pytest.mark.slow
def test_the_release_without_grants_loads_and_inspects_one(paxos_island, tmp_path):
    _, grant = acquire(paxos_island)
    with HomeClientScope(paxos_island._client):
        packed = pickle.dumps(grant)
    environment = {**os.environ, "PYTHONPATH": str(unpacked("0.17.0"))}
    command = [sys.executable, "-c", LOAD]
    output = subprocess.check_output(command, input=packed, env=environment, cwd=tmp_path)
    assert output.split() == [b"0.17.0", b"None"]
