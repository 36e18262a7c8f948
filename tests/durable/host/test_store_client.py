"""When a host sends its commits."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from paxos_ray.durable.data.protocol import BATCH_BYTES
from paxos_ray.durable.host.slots import Slot
from paxos_ray.durable.host.store_client import MAX_LINGER_S, StoreClient


@pytest.mark.parametrize(
    ("after_s", "backlog_s", "size", "is_sent"),
    [
        (0, 0, 1, True),
        (0.01, 0.02, 1, False),
        (0.02, 0.01, 1, True),
        (MAX_LINGER_S, 60, 1, True),
        (0, 60, BATCH_BYTES, True),
    ],
)
def test_a_small_commit_waits_briefly_while_turns_are_ready(
    after_s: float, backlog_s: float, size: int, is_sent: bool
) -> None:
    writes = []
    island = SimpleNamespace(write=lambda operation, size, done: writes.append(done))
    store = StoreClient("carts", "host", island, *[lambda *_: None] * 3)
    store.batch(Slot(0, 1, 0, 0, {}))
    store.flush(0, 0)
    writes.pop()(([0], [], {}), None)

    store.batch(Slot(1, 1, 0, 0, {})).size = size
    store.unsent_bytes = size
    store.flush(after_s, backlog_s)
    assert bool(writes) == is_sent
