"""Several calls of `options` add up."""

import math

import pytest

import paxos_ray
from paxos_ray import step, testing

HOUR_MS = 3_600_000


@paxos_ray.replicated
class Tally:
    def __init__(self):
        self.total = 0

    def add(self):
        self.total += 1
        return self.total


class Job:
    @paxos_ray.workflow
    async def work(self):
        return "done"


@pytest.fixture
def island():
    with testing.island() as made:
        yield made


@pytest.mark.parametrize(
    ("first", "second", "patience_s"),
    [
        ({"overload": "raise"}, {"tenant": "a"}, 0),
        ({"timeout_s": 2}, {"idempotency_key": "a"}, 2),
        ({"timeout_s": 2}, {"overload": "wait"}, 2),
        ({"timeout_s": 2}, {"overload": "raise"}, 0),
        ({"timeout_s": 2}, {"timeout_s": math.inf}, None),
        ({"overload": "raise"}, {"timeout_s": 2}, 2),
        ({"overload": "raise"}, {"overload": "wait"}, None),
    ],
)
def test_the_wait_for_capacity_stays_until_it_is_given_again(island, first, second, patience_s):
    work = island.actors("jobs", Job, hosts=1)["ann"].work
    assert work.options(**first).options(**second).patience_s == patience_s
    assert work.patience_s is None


@pytest.mark.parametrize(
    "chain",
    [
        [{"idempotency_key": "a"}, {"idempotency_ttl_ms": 3 * HOUR_MS}],
        [{"idempotency_key": "b", "idempotency_ttl_ms": 3 * HOUR_MS}, {"idempotency_key": "a"}],
    ],
)
class TestKeyAndItsTime:
    def test_of_a_call(self, island, chain):
        add = chained(island.deploy("tally", Tally).add, chain)
        add()
        island.advance(2 * HOUR_MS)
        assert add() == 1

    def test_of_a_method_that_makes_several_calls(self, island, chain):
        put = island.queue("jobs").put
        chained(put, chain)("job")
        island.advance(2 * HOUR_MS)
        with pytest.raises(paxos_ray.IdempotencyConflict):
            put.options(idempotency_key="a")("another")

    def test_of_an_object_under_test(self, chain):
        with testing.twice(Tally) as tally:
            assert chained(tally.add, chain)._key[:2] == ("a", 3 * HOUR_MS)


def chained(method, chain):
    for options in chain:
        method = method.options(**options)
    return method.options()


def test_a_parents_place_can_be_given_up_again(island):
    shared = island.actors("jobs", Job, hosts=1)["ann"].work.options(in_parents_place=True)
    assert shared.options(in_parents_place=False)() == "done"
    with pytest.raises(paxos_ray.NoContext):
        shared.options(tenant="a").start()


def test_a_steps_pause_lifts_only_a_maximum_that_was_not_given():
    assert step.options(max_pause_s=5).options(pause_s=10)._options.max_pause_s == 5
    assert step.options(pause_s=100).options(pause_s=200)._options.max_pause_s == 200
