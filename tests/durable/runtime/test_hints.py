"""A host's hints about the actors that its work waits for."""

import asyncio
from unittest import mock

import pytest

import paxos_ray
from paxos_ray.durable.data.protocol import ActorName
from paxos_ray.durable.runtime.awaited_work import Hints


@pytest.mark.parametrize(
    ("error", "warnings"), [(KeyError("a bug"), 1), (paxos_ray.NoQuorum("an outage"), 0)]
)
def test_only_an_unexpected_error_is_logged(error, warnings):
    client = mock.Mock(read_async=mock.AsyncMock(side_effect=error))
    warn = mock.Mock()

    async def play():
        Hints(client, lambda: {ActorName("orders", "a"): 1}, warn).tick()
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    asyncio.run(play())
    assert (client.read_async.await_count, warn.call_count) == (1, warnings)


def test_a_host_whose_work_waits_for_nothing_starts_no_task():
    async def play():
        Hints(mock.Mock(), dict, mock.Mock()).tick()
        return len(asyncio.all_tasks())

    assert asyncio.run(play()) == 1
