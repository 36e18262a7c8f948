"""When a host sends its commits."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from paxos_ray.durable.host.slots import BATCH_BYTES, Slot
from paxos_ray.durable.host.store_client import LINGER_S, StoreClient


@pytest.mark.parametrize(
    ("after_s", "expects_more", "size", "is_sent"),
    [
        (0, True, 1, False),
        (0, False, 1, True),
        (LINGER_S, True, 1, True),
        (0, True, BATCH_BYTES, True),
    ],
)
def test_a_small_commit_waits_briefly_while_turns_are_ready(
    after_s: float, expects_more: bool, size: int, is_sent: bool
) -> None:
    writes = []
    island = SimpleNamespace(write=lambda operation, size, done: writes.append(done))
    store = StoreClient("carts", "host", island, *[lambda *_: None] * 3)
    store.batch(Slot(0, 1, 0, 0, {}))
    store.flush(0, expects_more=True)
    writes.pop()(([0], [], {}), None)

    store.batch(Slot(1, 1, 0, 0, {})).size = store.unsent_bytes = size
    store.flush(after_s, expects_more)
    assert bool(writes) == is_sent
