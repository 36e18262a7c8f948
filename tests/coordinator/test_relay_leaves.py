"""Before a restart a relay tells its clients, with an error that clients of all releases know."""

import asyncio

import pytest
from ray.exceptions import RayActorError

from paxos_ray.coordinator.deputy import Deputy
from paxos_ray.coordinator.relay import Relay
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.machines.operations import encode_pass
from paxos_ray.wire.settings import Settings, TargetSize

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]


def test_pending_and_new_calls_fail_immediately_when_a_relay_leaves() -> None:
    async def play() -> None:
        relay = Relay(Router("shop", Settings(), "republic"), TargetSize(1, 3))
        relay.ready.set()
        assert await relay.alive() > 0
        waits = asyncio.ensure_future(relay.write(encode_pass()))
        await asyncio.sleep(0)
        assert not waits.done(), "there is no leader"
        relay.leave()
        for asked in (waits, relay.write(encode_pass()), relay.read(b""), relay.open()):
            with pytest.raises(RayActorError):
                await asked
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(relay.alive(), 0.01)
        relay.router.close()

    asyncio.run(play())


def test_an_idle_deputy_starts_no_relay_when_it_leaves() -> None:
    async def play() -> None:
        deputy = Deputy("shop", "republic", Settings())
        await deputy.leave()
        assert deputy._relay is None

    asyncio.run(play())
