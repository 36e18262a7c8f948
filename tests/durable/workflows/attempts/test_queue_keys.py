"""A retried step changes a queue once, as it does any other object."""

import pytest

import paxos_ray

CALLS = {
    "put": lambda jobs: jobs.put("job"),
    "offer": lambda jobs: jobs.offer("job"),
    "offer.send": lambda jobs: jobs.offer.send("job"),
    "put_many": lambda jobs: jobs.put_many(["job"]),
    "put_later": lambda jobs: jobs.put_later("job", 60_000),
    "request": lambda jobs: jobs.request("job", keep_ms=60_000),
    "clear, then put": lambda jobs: (jobs.clear(), jobs.put("job")),
}


def call_and_fail_once(name):
    context = paxos_ray.context()
    CALLS[name](context.island.queue("jobs"))
    if context.attempt == 1:
        raise ConnectionError


class Producer:
    @paxos_ray.workflow
    async def retry(self, name):
        await paxos_ray.step.options(attempts=2, pause_s=0)(call_and_fail_once, name)


@pytest.fixture
def producer(paxos_island):
    return paxos_island.actors("producers", Producer)["a"]


@pytest.mark.parametrize("name", CALLS)
def test_a_retried_step_leaves_one_item(paxos_island, producer, name):
    producer.retry(name)
    assert paxos_island.queue("jobs").size() == 1
