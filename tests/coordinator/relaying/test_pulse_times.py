"""A relay adapts to a slow network. The citizens are real, and time is simulated."""

import asyncio
from random import Random

import pytest

from paxos_ray import Position
from paxos_ray.coordinator.relaying.citizen_calls import MIN_ANNOUNCE_DELAY_S, SAMPLES, PulseTimes
from paxos_ray.machines.operations import encode_batch
from paxos_ray.wire.messages import WRITE
from tests.support.fake_cluster import FakeCluster, longest_write, simulated_loop, write

pytestmark = pytest.mark.slow

ROUND_TRIP_S = 0.04


@pytest.fixture
def play(monkeypatch):
    """Runs a script with a relay on the leader's node, after the latency to the others rose."""

    async def run(script):
        cluster = FakeCluster()
        await cluster.open()
        router = await cluster.enter(lambda: 0.0001)
        await asyncio.sleep(1.0)
        for id in "bc":
            router.members[id].handle._way_s = lambda: ROUND_TRIP_S / 2
        await asyncio.sleep(3.0)
        await write(router)
        await script(cluster, router)
        cluster.close()

    with simulated_loop(monkeypatch) as loop:
        yield lambda script: loop.run_until_complete(run(script))


def test_no_empty_pulse_delays_the_next_write(play):
    async def script(cluster, router):
        for pause in (0.5, 1.0, 2.0):
            await asyncio.sleep(pause * ROUND_TRIP_S)
            assert await write(router) < 1.1 * ROUND_TRIP_S
        await asyncio.sleep(10 * ROUND_TRIP_S)
        states = [actor.citizen.state for actor in cluster.actors.values()]
        assert len({state.applied_log.replica.applied for state in states}) == 1

    play(script)


def test_large_writes_share_pulses(play):
    async def script(cluster, router):
        put = ("map", "put", ("key", bytes(100_000)))
        bodies = [encode_batch(Position(1, 1), number, 0, [put]) for number in range(1, 61)]
        clock = asyncio.get_running_loop().time
        began = clock()
        await asyncio.gather(*(router.ask(WRITE, body) for body in bodies))
        assert clock() - began < 7 * ROUND_TRIP_S

    play(script)


def test_jitter_and_retransmissions_cause_no_election(play):
    random = Random(1)

    def way_s():
        retransmission_s = 0.24 if random.random() < 0.01 else 0.0
        return ROUND_TRIP_S / 2 + random.uniform(-0.005, 0.005) + retransmission_s

    async def script(cluster, router):
        government = router.known
        for id in "bc":
            router.members[id].handle._way_s = way_s
        assert await longest_write(router, 120.0) > 0.24
        assert router.known == government

    play(script)


def test_the_delay_is_bounded_and_drops_with_the_first_fast_pulse():
    times = PulseTimes(max_delay_s=0.25)
    for _ in range(SAMPLES):
        assert times.announce_delay_s == MIN_ANNOUNCE_DELAY_S
        times.note(1.0, 100)
    assert times.announce_delay_s == 0.25
    times.note(0.0, 100)
    assert times.announce_delay_s == MIN_ANNOUNCE_DELAY_S
