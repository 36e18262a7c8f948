"""Counts the reads and commits that a first call and a new run's result wait for."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import paxos_ray
from paxos_ray.client.event_loop import call_soon
from paxos_ray.durable.calling import run_waiting
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.machines.actors.schema.run_rows import RUN_RESULT, topic
from paxos_ray.machines.actors.store import ActorStore
from tests.support.soon import SOON_S, until


class Account:
    balance = 0

    def deposit(self):
        self.balance += 1

    @paxos_ray.query
    def read(self):
        return self.balance

    @paxos_ray.workflow
    async def job(self):
        return bytes(await paxos_ray.context().receive("size"))


@pytest.fixture
def accounts(island):
    return island.actors("accounts", Account, hosts=1)


@pytest.fixture
def trips(monkeypatch):
    """The kinds of requests in each host read, "commit" for each commit with a state, and "result"
    for each read of a run's result."""
    found = []
    query = ActorStore.query
    rows_of = StoreClient._rows_of

    def noting_query(store, method, arguments):
        if method.endswith("fetch"):
            kinds = {kind for kind, *_ in arguments[0]} - {"view", "start hints"}
            found.extend([kinds] if kinds else [])
        elif method.removeprefix("actors.") == "run" and arguments[-1]:
            found.append("result")
        return query(store, method, arguments)

    def noting_commit(store, taken):
        if any(batch.states for _, batch in taken):
            found.append("commit")
        return rows_of(store, taken)

    monkeypatch.setattr(ActorStore, "query", noting_query)
    monkeypatch.setattr(StoreClient, "_rows_of", noting_commit)
    return found


def test_first_call_takes_one_read_and_one_commit(accounts, trips):
    accounts["a"].deposit()
    assert trips == [{"replies", "state and failure"}, "commit"]


def test_each_query_takes_one_read(island, accounts, trips):
    accounts["a"].deposit()
    island.kill_hosts()
    trips.clear()
    assert accounts["a"].read() == accounts["a"].read() == 1
    assert trips == [{"replies", "state and failure", "epoch"}, {"epoch"}]


def test_each_query_of_a_missing_actor_takes_one_read(accounts, trips):
    for _ in range(2):
        with pytest.raises(paxos_ray.UnknownActor):
            accounts["a"].read.options(create=False)()
    assert trips == [{"replies", "state and failure", "epoch"}, {"mail", "epoch"}]


def test_called_run_starts_after_one_read(accounts, trips):
    accounts["a"].job.remote()
    until(lambda: "commit" in trips)
    assert trips[:2] == [{"replies", "start"}, "commit"]


@pytest.fixture
def distant(accounts, trips, monkeypatch):
    """The open result watch of a client whose round trip outlasts any test."""
    client = accounts._client
    accounts["keeps the watch open"].job.remote()
    until(lambda: trips.count("result") == 2)  # the second read follows the start of the watch
    trips.clear()
    monkeypatch.setattr(client.link, "round_trip_s", 10 * SOON_S, raising=False)
    return run_waiting._listeners[client.core, "accounts", RUN_RESULT]


def result_after_signal(run, listeners, size):
    with ThreadPoolExecutor() as pool:
        result = pool.submit(run.result, SOON_S)
        until(lambda: topic("sa", run.id) in listeners._by_topic)
        run.signal("size", size)
        return result.result()


@pytest.mark.parametrize(
    ("options", "size", "is_read"),
    [
        ({}, 1, False),
        ({}, 1_000, True),
        ({"run_id": "x"}, 1, False),
        ({"run_id": "x", "idempotency_key": "x"}, 1, True),
    ],
)
def test_distant_client_does_not_read_a_new_run(accounts, distant, trips, options, size, is_read):
    run = accounts["a"].job.options(**options).start()
    assert result_after_signal(run, distant, size) == bytes(size)
    assert ("result" in trips) == is_read


def test_distant_client_does_not_read_a_called_run(accounts, distant, trips):
    response = accounts["a"].job.remote()
    until(lambda: len(distant._by_topic) == 2)
    (status,) = [status for status in accounts.runs() if status.key == "a"]
    accounts.run("a", status.id).signal("size", 1)
    assert response.result(SOON_S) == bytes(1)
    assert "result" not in trips


def test_distant_client_does_not_wait_for_a_past_event(accounts, distant):
    run = accounts["a"].job.start()
    assert result_after_signal(run, distant, 1) == bytes(1)
    assert run.result() == bytes(1)


def test_a_repeated_start_does_not_wait_for_a_past_event(accounts, distant):
    job = accounts["a"].job.options(run_id="x")
    assert result_after_signal(job.start(), distant, 1) == bytes(1)
    distant.recent.clear()  # as after many other runs
    assert job.start().result(SOON_S) == bytes(1)


def test_a_reused_id_does_not_get_the_earlier_runs_result(accounts, distant, trips, monkeypatch):
    job, delayed = accounts["a"].job.options(run_id="x"), []
    pass_on = distant._pass_on_result
    monkeypatch.setattr(distant, "_pass_on_result", lambda *event: delayed.append(event))
    earlier = job.start()
    earlier.signal("size", 1)
    until(lambda: delayed)
    earlier.delete()
    run = job.start()
    with ThreadPoolExecutor() as pool:
        result = pool.submit(run.result, SOON_S)
        until(lambda: topic("sa", run.id) in distant._by_topic)
        monkeypatch.setattr(distant, "_pass_on_result", pass_on)
        call_soon(pass_on, *delayed[0])
        until(lambda: result.done() or "result" in trips)
        run.signal("size", 2)
        assert result.result() == bytes(2)


def test_first_query_is_not_confirmed_by_another_epoch(island, accounts, trips, monkeypatch):
    accounts["a"].deposit()
    island.kill_hosts()
    fetch = ActorStore._fetch
    other_owners = [("another host", 99)]

    def losing_slot(store, request, left):
        if request[0] == "epoch" and other_owners:
            return other_owners.pop(), 0
        return fetch(store, request, left)

    monkeypatch.setattr(ActorStore, "_fetch", losing_slot)
    assert accounts["a"].read() == 1
    assert trips[-1] == {"epoch"}
