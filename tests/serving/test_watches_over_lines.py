"""Real citizens and clients serve a watch on their event loops. See `tests/virtual`."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest

from paxos_ray.handles.watch import follow_events
from paxos_ray.serving.event_feed import EventFeed
from tests.virtual.cluster import HEAD
from tests.virtual.island import play, run_in

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("prefers_leader", [False, True])
def test_a_watch_takes_no_thread_and_survives_the_loss_of_its_citizen(monkeypatch, prefers_leader):
    async def scenario(island):
        writer = island.writers[HEAD]
        client = writer.client
        client.events.prefers_leader = prefers_leader

        async def follow():
            values = []
            async with follow_events(client, "seen", None) as watch:
                for number in range(6):
                    if number == 3:
                        citizen = island.citizens()[client.events._preferred]
                        island.network.cut(int(citizen.state.node.partition("-")[0]))
                    await asyncio.sleep(0.5 * number)  # the last poll expires first
                    await client.write(("seen", "map.put", ("key", number)))
                    _, value, _ = (await watch.anext(30)).event
                    values.append(value)
            return values

        return await run_in(writer.process, follow)

    def noting_wait(feed, *arguments):
        feeds.add(feed)
        return wait_in_loop(feed, *arguments)

    feeds, wait_in_loop = set(), EventFeed.wait_in_loop
    monkeypatch.setattr(EventFeed, "wait_in_loop", noting_wait)
    # Until its line is open, a client calls through Ray, which must not block virtual time.
    monkeypatch.setattr(EventFeed, "wait", lambda feed, _, requests, __: feed._search(requests))
    monkeypatch.setattr(ThreadPoolExecutor, "submit", Mock(side_effect=AssertionError))
    assert play(scenario, citizens=3, nodes=4) == list(range(6))
    assert not ThreadPoolExecutor.submit.called
    assert len(feeds) >= 2
