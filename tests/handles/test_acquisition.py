"""Waiting for locks, queues and barriers, step by step and without Ray. No request is left
behind."""

import asyncio
import re
from collections.abc import Callable
from typing import Any

import pytest

from paxos_ray import InvalidArgument, NotHeld, OutcomeUnknown, Overloaded, TimedOut
from paxos_ray.client import live_iterator as feed
from paxos_ray.client.response import Response
from paxos_ray.client.streams.event_buffer import Change
from paxos_ray.core.position import Position
from paxos_ray.handles import acquisition, background
from paxos_ray.handles.barrier import Barrier, Inside
from paxos_ray.handles.election import Election
from paxos_ray.handles.leader_watch import Leader, _leader_after
from paxos_ray.handles.queue import Queue
from paxos_ray.handles.steps import answer_to, next_change, send, wait
from paxos_ray.handles.watch import Watchable
from paxos_ray.machines.errors import InvalidArguments, QueueFull
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import EventsGone, IslandShutDown, NoQuorum
from tests.handles.scripted_island import Island, lock
from tests.support.soon import until

SOON_S = 30.0


class Scripted:
    """A watch with scripted changes. An exception is raised, and None ends the watch."""

    def __init__(self, *changes: Any) -> None:
        self.changes = list(changes)
        self.closed = False
        self.waited_s: list[float | None] = []

    def next(self, timeout_s: float | None = None) -> Change | None:
        self.waited_s.append(timeout_s)
        scripted = self.changes.pop(0)
        if isinstance(scripted, BaseException):
            raise scripted
        if scripted is None:
            return None
        return Change(Position(1, 2), 0, "x", *scripted)

    async def anext(self, timeout_s: float | None = None) -> Change | None:
        return self.next(timeout_s)

    def close(self) -> None:
        self.closed = True


@pytest.fixture(autouse=True)
def short_answer_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feed, "ANSWER_S", 0.01)


@pytest.fixture
def watched(monkeypatch: pytest.MonkeyPatch) -> Callable[..., list[Any]]:
    def watched(*watches: Scripted) -> list[Any]:
        asked: list[Any] = []
        left = list(watches)

        def watch(handle: Any, *, keys: Any, after: Position) -> Scripted:
            asked.append((handle.name, keys, after))
            return left.pop(0)

        monkeypatch.setattr(Watchable, "watch", watch)
        return asked

    return watched


def granted(number: int) -> tuple[int, tuple[Any, ...]]:
    return number, ("granted", number, None)


LATE = TimedOut("late")
GONE = EventsGone(Position(1, 1), Position(1, 5))


def test_a_lock_that_is_granted_immediately_is_not_watched() -> None:
    island = Island(("acquire", (True, 7)))
    assert lock(island).acquire(label="me") == 7
    assert island.called == [("acquire", (None, True, "me"))]


def test_a_waiting_request_watches_its_ticket_and_reads_the_state_once(watched: Any) -> None:
    island = Island(("acquire", (False, 7)), ("state", ("waiting", 3)))
    events = Scripted((None, ("resized", 3)), granted(7))
    asked = watched(events)
    assert lock(island).acquire() == 7
    assert asked == [("x", (7, None), Position(1, 1))]
    assert events.closed


def test_a_grant_from_before_the_watch_started_is_found_in_the_state(watched: Any) -> None:
    watched(Scripted())
    assert lock(Island(("acquire", (False, 7)), ("state", ("granted", 0)))).acquire() == 7


def test_if_events_are_gone_the_state_is_read_again(watched: Any) -> None:
    first, second, third = Scripted(GONE), Scripted(GONE), Scripted()
    watched(first, second, third)
    states = [("state", ("waiting", 1)), ("state", ("waiting", 0)), ("state", ("granted", 0))]
    assert lock(Island(("acquire", (False, 7)), *states)).acquire() == 7
    assert first.closed
    assert second.closed
    assert third.closed


def test_a_lost_request_raises_not_held(watched: Any) -> None:
    watched(Scripted((7, ("expired", 7, None))))
    island = Island(("acquire", (False, 7)), ("state", ("waiting", 0)), ("cancel", "gone"))
    with pytest.raises(NotHeld):
        lock(island).acquire()
    assert not island.script
    watched(Scripted())
    island = Island(("acquire", (False, 7)), ("state", ("gone", 0)), ("cancel", "gone"))
    with pytest.raises(NotHeld):
        lock(island).acquire()
    assert not island.script


def test_waiting_does_not_create_a_retired_object_again(watched: Any) -> None:
    watched(Scripted((None, ("retired",))))
    island = Island(("acquire", (False, 7)), ("state", ("waiting", 0)))
    with pytest.raises(NotHeld, match="retired"):
        lock(island).acquire()
    assert len(island.called) == 2


ENDED = OutcomeUnknown("the session has ended")
OTHER_SESSION = NotHeld("7 is another session's")


@pytest.mark.parametrize("outcome", [ENDED, OTHER_SESSION, "gone"])
def test_a_request_that_ended_with_its_session_is_repeated(watched: Any, outcome: Any) -> None:
    """There are several ways in which the client can learn of it."""
    island = Island(
        ("acquire", (False, 7)), ("state", ("waiting", 0)), ("cancel", outcome), ("acquire", ENDED),
        ("acquire", (False, 8)), ("state", ("waiting", 0)),
    )  # fmt: skip

    class Ended(Scripted):
        def next(self, timeout_s: float | None = None) -> Change | None:
            if outcome == "gone":
                island.session = None  # another call has noticed the end of the session
            return super().next(timeout_s)

    watched(Ended((7, ("ended", 7, None))), Scripted(granted(8)))
    assert lock(island).acquire() == 8
    assert not island.script


@pytest.mark.parametrize("outcome", [ENDED, OTHER_SESSION, "granted"])
def test_after_a_long_wait_a_grant_is_verified(
    watched: Any, monkeypatch: pytest.MonkeyPatch, outcome: Any
) -> None:
    """The grant may belong to a session that has ended."""
    monkeypatch.setattr(acquisition, "SESSION_LEAST_MS", 0)
    is_held = outcome == "granted"
    then = [] if is_held else [("acquire", (True, 8))]
    island = Island(
        ("acquire", (False, 7)), ("state", ("waiting", 0)), ("cancel", outcome), *then
    )  # fmt: skip
    watched(Scripted(granted(7)))
    assert lock(island).acquire() == (7 if is_held else 8)
    assert not island.script


def test_a_request_is_not_repeated_after_its_timeout(
    watched: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    deadline = Deadline(None)
    monkeypatch.setattr("paxos_ray.handles.steps.Deadline", lambda _: deadline)

    class Late(Scripted):
        def next(self, timeout_s: float | None = None) -> Change | None:
            deadline.at = 0.0
            raise LATE

    watched(Late())
    island = Island(("acquire", (False, 7)), ("state", ("waiting", 0)), ("cancel", ENDED))
    with pytest.raises(TimedOut, match="the request was withdrawn"):
        lock(island).acquire(timeout_s=SOON_S)
    assert not island.script


def test_a_party_arrives_again_when_its_session_ended_before_the_gathering_opened(
    watched: Any,
) -> None:
    waiting = [("opened", 2), ("state", "waiting")]
    first = [("arrive", (False, 7, 3)), *waiting, ("cancel", ENDED)]
    island = Island(*first, ("arrive", (True, 8, 3)))
    watched(Scripted((3, ("ended", 7))))
    assert Barrier(island, "b").wait(2) == 3  # type: ignore[arg-type]
    assert not island.script


def test_a_party_that_may_have_arrived_does_not_arrive_again() -> None:
    with pytest.raises(OutcomeUnknown):
        Barrier(Island(("arrive", ENDED)), "b").wait(2)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("outcome", "expected"), [("cancelled", TimedOut), ("gone", NotHeld), ("granted", 7)]
)
def test_after_a_timeout_the_response_to_the_cancellation_decides(
    watched: Any, outcome: str, expected: Any
) -> None:
    watched(Scripted(LATE))
    more = [("state", ("granted", 0))] if outcome == "granted" else []
    island = Island(("acquire", (False, 7)), ("state", ("waiting", 0)), ("cancel", outcome), *more)
    if expected == 7:
        assert lock(island).acquire(timeout_s=SOON_S) == 7
    else:
        with pytest.raises(expected):
            lock(island).acquire(timeout_s=SOON_S)
    assert not island.script


def test_an_item_that_is_delivered_at_the_timeout_is_taken(watched: Any) -> None:
    watched(Scripted(LATE))
    item = (3, "value", 0, 1)
    island = Island(
        ("claim", (False, 7, None)),
        ("state", ("waiting", 0)),
        ("confirm", "taken"),
        ("state", ("taken", item)),
    )
    queue = Queue(island, "x")  # type: ignore[arg-type]
    assert queue.take(timeout_s=SOON_S) == (7, *item)
    watched(Scripted((7, ("taken", 7, item))))
    island.script = [("claim", (False, 7, None)), ("state", ("waiting", 0)), ("confirm", "taken")]
    assert queue.take() == (7, *item)
    island.script = [("claim", (True, 8, item))]
    assert queue.take() == (8, *item)


class Stop(BaseException):
    """An exception that may end a wait at any moment."""


@pytest.mark.parametrize(
    ("outcome", "then"), [("cancelled", []), ("granted", [("release", ())]), ("gone", [])]
)
@pytest.mark.parametrize("why", [Stop(), NoQuorum("none"), IslandShutDown("gone")])
def test_a_wait_that_is_aborted_leaves_nothing_behind(
    watched: Any, why: BaseException, outcome: str, then: list[Any]
) -> None:
    watched(Scripted(why))
    island = Island(("acquire", (False, 7)), ("state", ("waiting", 0)), ("cancel", outcome), *then)
    with pytest.raises(type(why)):
        lock(island).acquire()
    assert island.done.wait(SOON_S)
    assert [arguments for _, arguments in island.called[2:]] == [(7,)] * (1 + len(then))


@pytest.mark.parametrize(
    ("answer", "then"),
    [
        ((True, 7), [("release", ())]),
        ((False, 7), [("cancel", "cancelled")]),
        ((False, 7), [("cancel", "granted"), ("release", ())]),
    ],
)
def test_a_wait_that_is_aborted_before_the_first_response_leaves_nothing_behind(
    answer: Any, then: list[Any]
) -> None:
    island = Island(("acquire", None), *then)
    with pytest.raises(TimedOut, match=r"Lock.*: no response in time; the request is being"):
        lock(island).acquire(timeout_s=0.01)
    assert not island.done.is_set()
    island.responses[0].interrupt(NoQuorum("later"))
    island.responses[0].set_result(answer)
    assert island.done.wait(SOON_S)


def test_a_request_is_withdrawn_before_the_caller_s_next_call(
    watched: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(acquisition, "in_background", lambda work: work.close())
    watched(Scripted(Stop()))
    island = Island(("acquire", (False, 7)), ("state", ("waiting", 0)), ("cancel", "cancelled"))
    with pytest.raises(Stop):
        lock(island).acquire()
    assert island.called[-1] == ("cancel", (7,))


def test_a_lock_is_released_even_if_the_end_of_its_block_is_cancelled() -> None:
    island = Island(("acquire", (True, 7)), ("release", ()))

    async def hold() -> None:
        async with lock(island).held():
            island.has_capacity = False  # the next call is cancelled while it waits
            raise ZeroDivisionError

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(hold())
    assert island.done.wait(SOON_S)
    assert island.called[1] == ("release", (7,))


@pytest.mark.parametrize(
    ("answer", "then"),
    [
        ((True, 7), [("release", ())]),
        ((False, 7), [("cancel", "granted"), ("release", ())]),
    ],
)
def test_a_request_is_withdrawn_even_if_calls_are_initially_rejected(
    answer: Any, then: Any
) -> None:
    island = Island(("acquire", None), *then)
    with pytest.raises(TimedOut):
        lock(island).acquire(timeout_s=0.01)
    island.refusals = 3
    island.responses[0].set_result(answer)
    assert island.done.wait(SOON_S)


def test_a_lock_is_released_even_if_calls_are_initially_rejected() -> None:
    island = Island(("acquire", (True, 7)), ("release", ()))
    with pytest.raises(Overloaded), lock(island).held():
        island.refusals = 3
    assert island.done.wait(SOON_S)
    assert island.called[1] == ("release", (7,))


def test_withdrawals_stop_when_the_island_is_shut_down() -> None:
    of_earlier_tests = set(background.running_tasks)
    island = Island(("acquire", (True, 7)), ("release", IslandShutDown("gone")))
    with pytest.raises(Overloaded), lock(island).held():
        island.refusals = 2
    assert island.done.wait(SOON_S)
    until(lambda: background.running_tasks <= of_earlier_tests)


def test_a_rejected_request_is_not_withdrawn() -> None:
    island = Island(("acquire", NotHeld("refused")))
    with pytest.raises(NotHeld, match="refused"):
        lock(island).acquire()


def test_space_in_a_queue_from_before_the_watch_started_is_noticed(watched: Any) -> None:
    asked = watched(Scripted(("room", ("room",)), GONE), Scripted(("room", ("room",))))
    full = ("put", QueueFull("full"))
    island = Island(full, full, full, full, ("put", 5))
    queue = Queue(island, "x")  # type: ignore[arg-type]
    assert queue.put("value") == 5
    assert [keys for _, keys, _ in asked] == [("room", None)] * 2
    watched(Scripted())
    island.script = [full, ("put", 5)]
    assert queue.put("value") == 5


@pytest.mark.parametrize(
    ("wait", "script", "message"),
    [
        (lambda x: Queue(x, "q").put(1), [("put", QueueFull("full"))] * 2, "queue was still full"),
        (lambda x: Queue(x, "q").join(), [("size", 2)] * 2, "the queue was not empty"),
        (lambda x: Barrier(x, "b").pass_gate(), [("held", True)] * 2, "gate was still closed"),
        (
            lambda x: Barrier(x, "b").exit(Inside(3, 7)),
            [("leave", (False, 3)), ("inside", [8]), ("inside", [8])],
            "some parties had not left gathering 3",
        ),
    ],
)
def test_a_timeout_says_what_has_not_happened(
    watched: Any, wait: Callable[[Any], Any], script: list[Any], message: str
) -> None:
    watched(Scripted(LATE))
    with pytest.raises(
        TimedOut, match=rf"^(Queue|Barrier)\('.' of island 'scripted'\): .*{message}"
    ):
        wait(Island(*script))
    watched(Scripted(NoQuorum("two are missing")))
    with pytest.raises(NoQuorum, match="two are missing"):
        wait(Island(*script))


def test_an_item_without_a_response_may_have_been_put(watched: Any) -> None:
    queue = Queue(Island(("put", None)), "q")  # type: ignore[arg-type]
    with pytest.raises(
        OutcomeUnknown, match="may have been added, or may be added later"
    ) as unanswered:
        queue.put(1, timeout_s=0.01)
    assert isinstance(unanswered.value, TimedOut)


@pytest.mark.parametrize("inside", [None, 5, (1, 2), Inside("a", 2), Inside(1, "b")])
def test_exit_accepts_only_the_result_of_enter(inside: Any) -> None:
    with pytest.raises(InvalidArguments):
        Barrier(Island(), "b").exit(inside)  # type: ignore[arg-type]


def test_a_value_that_is_too_large_when_encoded_is_rejected_before_it_is_sent() -> None:
    queue = Queue(Island(), "q")  # type: ignore[arg-type]
    with pytest.raises(InvalidArguments, match=r"too large: .* 1,000,000 parts and 64 MiB"):
        queue.put(["x" * 100_000] * 2_000)


def test_the_wrong_number_of_arguments_is_rejected() -> None:
    release: Any = lock(Island()).release
    message = re.escape("release(token) takes 1 argument, 2 were given")
    with pytest.raises(InvalidArguments, match=f"^{message}$"):
        release(1, 2)
    with pytest.raises(InvalidArguments, match="takes 1 to 2 arguments, 0 were given"):
        Queue(Island(), "q").offer.remote()  # type: ignore[arg-type, call-arg]


def test_a_generator_of_steps_gets_the_errors_of_its_steps() -> None:
    outcomes = []

    def steps_under_test() -> Any:
        release: Any = lock(Island(("release", ()))).release
        closed: Any = Scripted(None)
        for steps in (send(release, 1), answer_to(Response()), next_change(closed)):
            try:
                outcomes.append((yield from steps))
            except Exception as error:  # noqa: BLE001 - it is checked below
                outcomes.append(type(error))
        return "done"

    assert wait(steps_under_test(), 0.01) == "done"
    assert isinstance(outcomes[0], Response)
    assert outcomes[1:] == [TimedOut, IslandShutDown]


def test_the_leader_after_an_event() -> None:
    leader = Leader(5, "a")
    for key, event, expected in (
        (7, ("elected", 7, "b"), (7, "b")),
        (5, ("proclaimed", 5, "z"), (5, "z")),
        (5, ("resigned", 5, "a"), None),
        (5, ("expired", 5, "a"), None),
        (None, ("retired",), None),
        (4, ("elected", 4, "old"), leader),
        (4, ("ended", 4, "old"), leader),
        (6, ("cancelled", 6, "waits"), leader),
    ):
        assert _leader_after(leader, key, event) == expected
    assert _leader_after(None, 8, ("cancelled", 8, "waits")) is None
    assert _leader_after(None, 8, ("elected", 8, "b")) == (8, "b")


def test_an_observer_that_is_too_slow_continues_with_the_current_leader(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    watches = [Scripted((5, ("proclaimed", 5, "z")), GONE), Scripted(LATE, None)]
    monkeypatch.setattr(Watchable, "watch", lambda *_, **__: watches.pop(0))
    first, second = watches
    leader = ("leader", (9, "b", None, (1, 1)))
    island = Island(("leader", (5, "a", None, (1, 1))), leader, leader)
    observation = Election(island, "x").observe(timeout_s=SOON_S)  # type: ignore[arg-type]
    assert [next(observation), next(observation), next(observation)] == [
        (5, "a"),
        (5, "z"),
        (9, "b"),
    ]
    assert first.closed
    with pytest.raises(TimedOut):
        next(observation)
    with pytest.raises(IslandShutDown):
        next(observation)
    observation.close()
    assert list(observation) == []
    assert second.closed


def test_an_observer_respects_its_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    watch = Scripted(*[(term, ("elected", term, "b")) for term in range(6, 9)])
    monkeypatch.setattr(Watchable, "watch", lambda *_, **__: watch)
    island = Island(("leader", (5, "a", None, (1, 1))))
    observation = Election(island, "x").observe(timeout_s=50)  # type: ignore[arg-type]
    assert [
        observation.next(),
        observation.next(),
        observation.next(None),
        observation.next(10**400),
    ] == [
        (5, "a"),
        (6, "b"),
        (7, "b"),
        (8, "b"),
    ]
    first = watch.waited_s[0]
    assert first is not None
    assert 0 < first <= 50
    assert watch.waited_s[1:] == [None, None]
    with pytest.raises(InvalidArgument):
        observation.next(-1)
    with pytest.raises(InvalidArgument):
        Election(island, "x").observe(timeout_s=True)  # type: ignore[arg-type]
