"""The large values that runs of earlier releases have stored are read, and are freed."""

from __future__ import annotations

import lzma
import pickle

import pytest

from paxos_ray import testing
from paxos_ray.handles.map import Map
from paxos_ray.wire.large_values import REFERENCES_MAP
from tests.released import invoices
from tests.released.groups import adopt
from tests.released.run_values import FILE
from tests.support.soon import SOON_S


def adopt_with_values(island, name, stored, cls):
    group, references, pieces = pickle.loads(stored)
    island._client.link.value_stores._pieces.update(pieces)
    keys = Map(island._client, REFERENCES_MAP)
    for key, reference in references.items():
        keys.put(key, reference)
    adopt(island, name, pickle.loads(group))
    return island.actors(name, cls), keys


def test_a_delivered_error_and_a_shared_value_still_count(source_of):
    with testing.island() as island:
        orders, keys = adopt_with_values(
            island, "orders", invoices.FILE.read_bytes(), source_of(invoices.FILE).Order
        )
        handler, child, parent = (orders.run(each.key, each.id) for each in orders.runs())
        assert handler.status().is_pinned
        assert orders.move_runs(handler).moved == 1  # its version is bytecode of Python 3.11
        for run in (handler, parent):
            run.signal("go")
        assert (handler.result(SOON_S), parent.result(SOON_S)) == (None, "INVOICE")
        assert (child.status().state, len(child.steps()[0].attempts)) == ("failed", 1)
        with pytest.raises(ZeroDivisionError):
            child.result(SOON_S)
        parent.delete()
        assert keys.count() == 0


def test_a_run_with_large_values_continues(source_of):
    with testing.island() as island:
        jobs, keys = adopt_with_values(
            island, "jobs", lzma.decompress(FILE.read_bytes()), source_of(FILE.with_suffix("")).Job
        )
        run = jobs.run("a", "open")
        run.signal("go")
        assert run.result(SOON_S) == (6 << 20, 5 << 20, 7 << 20, 12, "by reference")
        assert [len(step.attempts) for step in run.steps()] == [1, 1, 1, 1]
        assert keys.count() == 4
        run.delete()
        assert keys.count() == 0
