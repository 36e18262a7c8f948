"""A retried step changes a queue once, as it does any other object."""

import pytest

import paxos_ray
from paxos_ray.durable.workflow_contexts import step_calls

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


def offer_and_append(offers, appends):
    island = paxos_ray.context().island
    for number in range(offers):
        island.queue("jobs").offer(number)
    for number in range(appends):
        island.list("notes").append(number)


class Producer:
    @paxos_ray.workflow
    async def retry(self, name):
        await paxos_ray.step.options(attempts=2, pause_s=0)(call_and_fail_once, name)

    @paxos_ray.workflow
    async def fill(self, offers, appends):
        await paxos_ray.step(offer_and_append, offers, appends)


@pytest.fixture
def producer(paxos_island):
    return paxos_island.actors("producers", Producer)["a"]


@pytest.mark.parametrize("name", CALLS)
def test_a_retried_step_leaves_one_item(paxos_island, producer, name):
    producer.retry(name)
    assert paxos_island.queue("jobs").size() == 1


def test_a_step_can_still_offer_more_items_than_it_has_keys(
    paxos_island, producer, monkeypatch, caplog
):
    monkeypatch.setattr(step_calls, "MAX_KEYS", 3)
    producer.fill(3, 3)
    assert "are not deduplicated" not in caplog.text
    producer.fill(5, 3)
    assert (paxos_island.queue("jobs").size(), paxos_island.list("notes").size()) == (8, 6)
    assert caplog.text.count("are not deduplicated") == 1
    with pytest.raises(paxos_ray.TooLarge):
        producer.fill(5, 4)
