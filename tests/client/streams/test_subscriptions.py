"""Subscriptions deliver a local feed's events, and report gaps."""

import asyncio

import pytest

from paxos_ray.client.streams.subscriptions import Subscriptions
from paxos_ray.core.position import Position
from paxos_ray.machines.context import MISSED, Event
from paxos_ray.serving.event_feed import EventFeed
from paxos_ray.wire.errors import EventsGone, TimedOut

KEYS = frozenset({"mine"})


@pytest.fixture
def feed():
    feed = EventFeed(10_000)
    feed.restart(Position(1, 0))
    return feed


def publish(feed, *events):
    position = Position(1, feed.ring.top.entry + 1)
    feed.append(position, [Event(position, 0, *event) for event in events])


@pytest.mark.parametrize(
    "lose_events",
    [lambda feed: publish(feed, ("jobs", None, MISSED)), lambda feed: feed.restart(feed.ring.top)],
    ids=["too many", "restart"],
)
def test_matching_events_arrive_in_order_up_to_a_gap(feed, lose_events):
    async def main():
        subscription = Subscriptions(feed).open("jobs", KEYS)
        publish(feed, ("jobs", "mine", 1), ("jobs", "other", 0), ("other", "mine", 0))
        publish(feed, ("jobs", "mine", 2))
        lose_events(feed)
        publish(feed, ("jobs", "mine", 3))
        assert [(await subscription.anext()).event for _ in range(2)] == [1, 2]
        with pytest.raises(EventsGone):
            await subscription.anext()

    asyncio.run(main())


def test_closing_ends_current_and_later_subscriptions(feed):
    async def main():
        subscriptions = Subscriptions(feed)
        asyncio.get_running_loop().call_soon(subscriptions.close)
        assert await subscriptions.open("jobs", KEYS).anext() is None
        assert await subscriptions.open("jobs", KEYS).anext() is None

    asyncio.run(main())
    assert not feed._listeners


def test_a_frozen_client_receives_nothing(feed):
    async def main():
        subscriptions = Subscriptions(feed)
        subscription = subscriptions.open("jobs", KEYS)
        subscriptions.is_frozen = True
        publish(feed, ("jobs", "mine", 1))
        await asyncio.sleep(0)
        with pytest.raises(TimedOut):
            await subscription.anext(0)

    asyncio.run(main())
