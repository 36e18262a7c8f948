"""The large values that runs of earlier releases have stored are read, and are freed."""

from __future__ import annotations

import lzma
import pickle

import pytest

from paxos_ray import testing
from paxos_ray.handles.map import Map
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.wire.large_values import REFERENCES_MAP
from tests.released.groups import adopt
from tests.released.run_values import FILE
from tests.support.soon import SOON_S

pytestmark = pytest.mark.skipif(PYTHON != "3.11", reason="the code was compiled by Python 3.11")


def test_a_run_with_large_values_goes_on():
    group, references, pieces = pickle.loads(lzma.decompress(FILE.read_bytes()))
    with testing.island() as island:
        island._client.link.value_stores._pieces.update(pieces)
        keys = Map(island._client, REFERENCES_MAP)
        for key, reference in references.items():
            keys.put(key, reference)
        run = adopt(island, "jobs", pickle.loads(group)).run("a", "open")
        run.signal("go")
        assert run.result(SOON_S) == (6 << 20, 5 << 20, 7 << 20, 12, "by reference")
        assert [len(step.attempts) for step in run.steps()] == [1, 1, 1, 1]
        assert keys.count() == 4
        run.delete()
        assert keys.count() == 0
