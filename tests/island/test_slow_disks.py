"""An island on Ray continues without a leader whose disk is slow, or hangs."""

import time

import pytest
import ray

from paxos_ray.transport.ray_calls import named
from paxos_ray.wire.settings import CITIZEN
from tests.island.ledgers import launch_filled
from tests.support.soon import SOON_S, await_status, is_whole, until

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk")]


def delay(island, id, method, seconds):
    """Delay the method `write` of a citizen's file, or `get` of its state file."""

    def patch(actor):
        citizen = actor.citizen
        file = (citizen.persistence.disk if method == "write" else citizen.state.state_file).file
        usual = getattr(type(file), method)
        setattr(file, method, lambda *values: time.sleep(seconds) or usual(file, *values))

    ray.get(named(CITIZEN + id, island.name).__ray_call__.remote(patch), timeout=SOON_S)


def test_a_slow_sync_causes_a_handover_and_a_hanging_read_an_election(name, tmp_path):
    island, ledgers = launch_filled(name, tmp_path)
    counter = island.counter("writes")
    first = island.government().leader
    delay(island, first, "write", 0.15)

    def is_out(status):
        counter.increment()
        alarms = [line for line in status.alarms if f"replica {first} on the node at" in line]
        return alarms and status.citizens[-1].id == first

    status = await_status(island, is_out)
    assert status.health == "degraded"
    assert status.citizens[-1].sync_s >= 0.15
    delay(island, first, "write", 0)

    second = island.government().leader
    delay(island, second, "get", 10 * SOON_S)
    until(lambda: ledgers.add(island) or island.government().leader != second)
    assert any("its disk is not responding" in event.text for event in island.events())
    ledgers.check(island)
    await_status(island, is_whole)
