"""When a host sends its commits, and which events replace its reads."""

from types import SimpleNamespace

import pytest

from paxos_ray.durable.data.protocol import BATCH_BYTES
from paxos_ray.durable.host.slots import Actor, Slot
from paxos_ray.durable.host.store_client import MAX_COMMITS, MAX_LINGER_S, StoreClient
from paxos_ray.machines.actors.schema.answers import NewActorEvent
from paxos_ray.machines.actors.schema.run_rows import RunRow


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


@pytest.mark.parametrize(
    ("change", "is_used"),
    [
        ({}, True),
        ({"commits": 6}, True),  # the answer to that commit is on its way
        ({"commits": 4}, False),  # the fifth commit may have created the actor
        ({"epoch": 1}, False),
        ({"id": "another"}, False),
    ],
)
def test_only_a_fresh_event_replaces_the_read_of_a_start(change: dict, is_used: bool) -> None:
    reads, answers = [], []
    island = SimpleNamespace(read=lambda query, done: reads.append(query))
    store = StoreClient("carts", "host", island, *[lambda *_: None] * 3)
    slot = Slot(0, 2, 0, 0, {}, committed=5)
    store.load_start(Actor("key", slot), "id", False, answers.append)
    event = NewActorEvent(0, 2, 5, "key", "id", "work", is_outdated=False, admits_runs=True)
    store.on_new_actor(slot, event._replace(**change))
    store.flush(0, 0)
    assert (len(answers), len(reads)) == (is_used, not is_used)


def test_an_owner_check_confirms_only_its_own_read() -> None:
    reads, confirmed = [], []
    island = SimpleNamespace(read=lambda query, done: reads.append(done))
    store = StoreClient("carts", "host", island, *[lambda *_: None] * 3)
    slot = Slot(0, 2, 0, 0, {})
    store.check_owner(slot)
    for key in ("fits", "does not fit"):
        store.load_state(
            Actor(key, slot), False, lambda _: confirmed.append(store.is_confirmed(slot))
        )
    for answers in ([("host", 2), None], [None]):
        store.flush(0, 0)
        reads.pop()(answers, None)
    assert confirmed == [True, False]


@pytest.mark.parametrize(
    ("is_distant", "has_runs", "backlog_s", "in_flight"),
    [(True, True, 0, MAX_COMMITS), (False, True, 0, 1), (True, False, 0, 1), (True, True, 0.01, 1)],
)
def test_small_commits_overlap_only_for_runs_on_a_slow_network(
    is_distant: bool, has_runs: bool, backlog_s: float, in_flight: int
) -> None:
    writes = []
    island = SimpleNamespace(write=lambda operation, size, done: writes.append(done))
    store = StoreClient("carts", "host", island, *[lambda *_: None] * 3)
    store.is_distant = is_distant
    for index in range(2 * MAX_COMMITS):
        batch = store.batch(Slot(index, 1, 0, 0, {}))
        if has_runs:
            batch.runs.append(RunRow(index, "key", "id", "work", "running"))
        store.flush(now=index, backlog_s=backlog_s)
    assert len(writes) == in_flight
