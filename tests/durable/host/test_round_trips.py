"""The reads that a short run takes."""

import pytest

import paxos_ray
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.machines.actors.schema.run_rows import RunRecord
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.level import LEVEL, Feature
from tests.support.soon import SOON_S, until


class Job:
    @paxos_ray.workflow
    async def job(self):
        return bytes(await paxos_ray.context().receive("size"))


@pytest.fixture
def queries(monkeypatch):
    """The methods, arguments and results of the store's queries."""
    found = []
    query = ActorStore.query

    def noting(store, method, arguments):
        answer = query(store, method, arguments)
        found.append((method.removeprefix("actors."), arguments, answer))
        return answer

    monkeypatch.setattr(ActorStore, "query", noting)
    return found


def test_an_actor_and_its_run_come_in_one_read(island, queries, monkeypatch):
    monkeypatch.setattr(Feature, "EARLY_ACTIVATIONS", LEVEL + 1)
    monkeypatch.setattr(StoreClient, "load_admission", lambda _: None)
    run = island.actors("jobs", Job, hosts=1)["a"].job.start()
    until(lambda: run.status().state == "waiting")
    requests = [each for method, args, _ in queries if method == "fetch" for each in args[0]]
    assert sum("sa" in each for each in requests) == 2
    run.signal("size", 1)
    assert run.result(SOON_S) == bytes(1)


@pytest.mark.parametrize(("size", "is_read"), [(1, False), (1_000, True)])
def test_a_small_result_comes_with_its_event(island, queries, size, is_read):
    def states_read():
        found = [each for method, args, each in queries if method == "run" and args[-1]]
        return [RunRecord._make(each).state for each in found]

    jobs = island.actors("jobs", Job, hosts=1)
    response = jobs["a"].job.remote()
    until(lambda: len(states_read()) >= 2)  # the second read follows the start of the watch
    (status,) = jobs.runs()
    jobs.run("a", status.id).signal("size", size)
    assert response.result(SOON_S) == bytes(size)
    assert ("completed" in states_read()) == is_read
