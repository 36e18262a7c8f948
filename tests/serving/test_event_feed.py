"""Delivery of events: a waiting call returns for its events or a new government."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest.mock import Mock

import pytest

from paxos_ray.citizen import actor
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.machines.context import MISSED, Event
from paxos_ray.machines.replica.event_buffer import AHEAD, AVAILABLE, GONE, FoundEvents
from paxos_ray.serving import event_feed
from paxos_ray.serving.applied_log import AppliedLog
from paxos_ray.serving.event_feed import EventFeed
from paxos_ray.wire.codec import seal, unseal
from paxos_ray.wire.messages import EventRequest
from paxos_ray.wire.signing import NO_SECRET
from tests.support.soon import until

SOON_S = 30.0


def put(feed: EventFeed, entry: int, object: str = "a", key: Any = "k", value: Any = 0) -> None:
    position = Position(1, entry)
    feed.append(position, [Event(position, 0, object, key, value)])


def want(entry: int, object: str = "a", keys: Any = None, size: int = 1 << 20) -> EventRequest:
    return EventRequest(Position(1, entry), object, keys, size)


class Waiting:
    """A call of `wait` in a thread."""

    def __init__(self, feed: EventFeed, who: str, *wants: EventRequest) -> None:
        self.found: tuple[FoundEvents, ...] | None = None
        self._feed = feed
        self._who = who

        def work() -> None:
            self.found = feed.wait(who, wants, 2 * SOON_S)  # longer than `values` waits

        before = feed._waiters.get(who)
        self._thread = threading.Thread(target=work)
        self._thread.start()
        until(lambda: feed._waiters.get(who) not in (None, before) and self.waits)

    def values(self) -> list[list[Any]]:
        self._thread.join(SOON_S)
        assert self.found is not None
        return [[value for _, _, _, value in each.events] for each in self.found]

    @property
    def waits(self) -> bool:
        return self.found is None and not self._feed._waiters[self._who].woken.is_set()


def new_feed() -> EventFeed:
    feed = EventFeed(1 << 20)
    feed.append(Position(1, 0), ())
    return feed


@pytest.fixture(params=["in a thread", "in a loop"])
def feed(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> EventFeed:
    def wait(*arguments: Any) -> Any:
        waiting = asyncio.run_coroutine_threadsafe(feed.wait_in_loop(*arguments), shared_loop())
        return waiting.result()

    feed = new_feed()
    if request.param == "in a loop":
        monkeypatch.setattr(feed, "wait", wait)
    return feed


def test_existing_events_are_returned_immediately(feed: EventFeed) -> None:
    put(feed, 1, value=1)
    put(feed, 2, "b", value=2)
    found = feed.wait("me", [want(0), want(0, "b"), want(1)], SOON_S)
    assert [each.events for each in found] == [
        ((Position(1, 1), 0, "k", 1),),
        ((Position(1, 2), 0, "k", 2),),
        (),
    ]
    assert {each.upto for each in found} == {Position(1, 2)}


def test_a_waiting_call_returns_only_for_matching_events(feed: EventFeed) -> None:
    waiting = Waiting(feed, "me", want(0, keys=frozenset("k")), want(0, "b"))
    put(feed, 1, key="l")
    put(feed, 2, "c")
    feed.append(Position(1, 3), ())
    assert waiting.waits
    put(feed, 4, value=4)
    assert waiting.values() == [[4], []]
    assert feed._subscriptions == feed._waiters == {}


def test_a_new_government_ends_a_waiting_call(feed: EventFeed) -> None:
    waiting = Waiting(feed, "me", want(0))
    feed.append(Position(2, 0), ())
    assert waiting.values() == [[]]
    assert waiting.found[0].upto == Position(2, 0)


def test_a_watch_of_a_prefix_returns_only_for_matching_keys(feed: EventFeed) -> None:
    waiting = Waiting(feed, "me", want(0)._replace(prefix="user/"))
    put(feed, 1, key="other")
    put(feed, 2, key=None)
    assert waiting.waits
    put(feed, 3, key="user/ann", value=3)
    assert waiting.values() == [[3]]


def test_a_wait_without_events_returns_the_position_reached(feed: EventFeed) -> None:
    put(feed, 1, "b")
    (found,) = feed.wait("me", [want(0)], 0.01)
    assert (found.verdict, found.events, found.upto) == (AVAILABLE, (), Position(1, 1))
    (found,) = feed.wait("me", [want(7)], 0.01)
    assert (found.verdict, found.upto) == (AHEAD, Position(1, 7))


def test_a_request_for_events_after_a_future_position_waits(feed: EventFeed) -> None:
    waiting = Waiting(feed, "me", want(2))
    put(feed, 1, value=1)
    put(feed, 2, value=2)
    put(feed, 3, value=3)
    assert waiting.values() == [[3]]


def test_events_that_are_gone_are_reported_immediately(feed: EventFeed) -> None:
    feed.restart(Position(1, 5))
    assert feed.wait("me", [want(5), want(4)], SOON_S)[1].verdict == GONE
    waiting = Waiting(feed, "me", want(5))
    feed.restart(Position(1, 9))
    assert waiting.values() == [[]]
    assert waiting.found is not None
    assert waiting.found[0].verdict == GONE


def test_missed_events_are_reported_to_all_watches_of_the_object(feed: EventFeed) -> None:
    waiting = Waiting(feed, "me", want(0, keys=frozenset("k")), want(0, "b"))
    feed.append(Position(1, 1), [Event(Position(1, 1), 0, "a", None, MISSED)])
    assert waiting.values() == [[], []]
    assert waiting.found is not None
    assert [each.verdict for each in waiting.found] == [GONE, AVAILABLE]
    assert waiting.found[0].earliest == Position(1, 1)


def test_many_events_wake_all_watches_of_the_object(
    feed: EventFeed, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_feed, "MAX_MATCHED_EVENTS", 1)
    waiting, other = Waiting(feed, "me", want(0)), Waiting(feed, "other", want(0, keys={"l"}))
    for entry in (1, 2):
        position = Position(1, entry)
        key = "l" if entry == 2 else "k"
        feed.append(position, [Event(position, number, "a", key, number) for number in (0, 1)])
    assert waiting.values()[0][:2] == [0, 1]
    assert other.values() == [[0, 1]]


def test_a_second_call_of_a_client_ends_its_first(feed: EventFeed) -> None:
    first, other = Waiting(feed, "me", want(0)), Waiting(feed, "other", want(0))
    second = Waiting(feed, "me", want(0), want(0, "b"))
    assert first.values() == [[]]
    assert second.waits
    put(feed, 1, "b", value=1)
    assert second.values() == [[], [1]]
    assert other.waits
    put(feed, 2, value=2)
    assert other.values() == [[2]]
    assert feed._subscriptions == feed._waiters == {}


def test_responses_are_limited_in_size_and_other_requests_keep_their_position(
    feed: EventFeed, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_feed, "MAX_ANSWER_BYTES", 1)
    put(feed, 1, value=1)
    put(feed, 2, value=2)
    found = feed.wait("me", [want(0), want(0)], SOON_S)
    assert [(len(each.events), each.upto) for each in found] == [
        (1, Position(1, 1)),
        (0, Position(1, 0)),
    ]


def test_while_many_calls_wait_additional_ones_return_soon(monkeypatch: pytest.MonkeyPatch) -> None:
    feed = new_feed()
    monkeypatch.setattr(event_feed, "CROWD_THRESHOLD", 2)
    monkeypatch.setattr(event_feed, "CROWDED_WAIT_S", 0.01)
    others = [Waiting(feed, f"{number}", want(0)) for number in range(2)]
    assert [each.events for each in feed.wait("me", [want(0)], SOON_S)] == [()]
    put(feed, 1, value=1)
    assert [other.values() for other in others] == [[[1]], [[1]]]


def test_no_event_is_missed_between_two_calls(feed: EventFeed) -> None:
    """One thread writes as fast as it can. Four watches receive all events, in order."""
    received: dict[int, list[int]] = {number: [] for number in range(4)}

    def follow(number: int) -> None:
        since = NOTHING
        while len(received[number]) < 500:
            (found,) = feed.wait(str(number), [EventRequest(since, "a", None, 1_000)], SOON_S)
            assert found.events or found.upto > since
            received[number] += [value for _, _, _, value in found.events]
            since = found.upto

    threads = [threading.Thread(target=follow, args=(number,)) for number in received]
    for thread in threads:
        thread.start()
    for entry in range(1, 501):
        put(feed, entry, value=entry)
    for thread in threads:
        thread.join(SOON_S)
    assert received == {number: list(range(1, 501)) for number in range(4)}


def test_other_events_do_not_end_a_waiting_call() -> None:
    """While it waits, the feed drops earlier events of other keys and objects."""
    feed = EventFeed(2_000)
    feed.append(Position(1, 0), ())
    waiting = Waiting(feed, "me", want(0, keys=frozenset("k")), want(0, "quiet"))
    for entry in range(1, 50):
        put(feed, entry, "a" if entry % 2 else "b", key="other")
    assert feed.ring.earliest > Position(1, 1)
    assert waiting.waits
    put(feed, 50, value=50)
    assert waiting.values() == [[50], []]
    assert waiting.found is not None
    assert [each.verdict for each in waiting.found] == [AVAILABLE, AVAILABLE]


@pytest.mark.parametrize(
    ("backlog", "keys", "threads"), [(0, 1, 0), (10, 1, 0), (2_000, 1, 1), (0, 2_000, 1)]
)
def test_only_a_costly_call_over_a_line_takes_a_thread(
    monkeypatch: pytest.MonkeyPatch, backlog: int, keys: int, threads: int
) -> None:
    feed, citizen, pool = new_feed(), Mock(), Mock(wraps=ThreadPoolExecutor(1))
    citizen.state.credentials = NO_SECRET
    citizen.state.applied_log = AppliedLog(Mock(), Mock(), feed, Mock())
    monkeypatch.setattr(actor, "ThreadPoolExecutor", lambda *_: pool)
    watch = actor._line_methods(Mock(citizen=citizen))["watch"]
    for entry in range(backlog):
        put(feed, entry + 1)
    requests, respond = seal([tuple(want(0, keys=frozenset(range(keys))))]), Mock()
    call = NO_SECRET.sign("watch>", seal(("me", requests, 2 * SOON_S)))
    shared_loop().call_soon_threadsafe(watch, call, respond)
    until(lambda: feed._waiters)
    put(feed, backlog + 1, key=0, value="new")
    signed, error = until(lambda: respond.call_args).args
    ((_, events, *_),) = unseal(unseal(NO_SECRET.verify("watch<", signed)))
    assert ([value for *_, value in events], error) == (["new"], None)
    assert pool.submit.call_count == threads


def test_the_loop_does_other_work_between_the_calls_that_an_event_wakes() -> None:
    async def main() -> None:
        feed = new_feed()
        calls = [asyncio.create_task(feed.wait_in_loop(who, [want(0)], SOON_S)) for who in "abcde"]
        for _ in range(50):
            await asyncio.sleep(0)
        assert len(feed._waiters) == len(calls)
        put(feed, 1)
        waiting = set()
        while not all(call.done() for call in calls):
            await asyncio.sleep(0)
            waiting.add(len(feed._waiters))
        assert waiting >= set(range(len(calls)))

    asyncio.run(main())


def test_the_loop_does_not_wait_for_a_thread_that_searches() -> None:
    feed, is_searching, may_end = new_feed(), threading.Event(), threading.Event()

    class SlowKey:
        def __eq__(self, other: object) -> bool:
            is_searching.set()
            return may_end.wait()

    put(feed, 1, value="first")
    with ThreadPoolExecutor() as pool:
        pool.submit(feed.wait, "slow", [want(0, keys=[SlowKey()])], 0)
        try:
            assert is_searching.wait(SOON_S)
            call = pool.submit(asyncio.run, feed.wait_in_loop("me", [want(0)], 0))
            (found,) = call.result(SOON_S)
        finally:
            may_end.set()
    assert [value for *_, value in found.events] == ["first"]


def test_the_check_for_a_backlog_stops_at_the_first_one(monkeypatch: pytest.MonkeyPatch) -> None:
    feed = new_feed()
    put(feed, 1, value=bytes(event_feed.MAX_LOOP_BACKLOG_BYTES * 2 // 3))
    monkeypatch.setattr(feed.ring, "sight", sight := Mock(wraps=feed.ring.sight))
    assert feed.has_backlog([want(0)] * 10) and sight.call_count == 2
    assert not feed.has_backlog([want(0), want(1)])


def test_a_cancelled_call_leaves_no_subscription() -> None:
    feed = new_feed()
    waiting = feed.wait_in_loop("me", [want(0)], 2 * SOON_S)
    call = asyncio.run_coroutine_threadsafe(waiting, shared_loop())
    until(lambda: feed._subscriptions)
    call.cancel()
    until(lambda: feed._subscriptions == feed._waiters == {})
