"""Which citizens a client reads from, and in which order, with citizens that the test controls."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray import NoQuorum, Position, UnknownObject
from paxos_ray.client import replica_reads
from paxos_ray.client.citizen_directory import CitizenDirectory
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.interfaces import ProcessEnded, ProcessLost
from paxos_ray.client.read_batches import check_consistency
from paxos_ray.client.replica_reads import ReadAccess, ReplicaReads
from paxos_ray.client.response import Response
from paxos_ray.client.session import BATCH
from paxos_ray.machines.replies import ERROR, OK, Reply, encode_replies
from paxos_ray.retry import Backoff
from paxos_ray.wire.codec import seal, unseal
from paxos_ray.wire.errors import InvalidArgument, RayNotInitialised
from paxos_ray.wire.messages import ClientAnswer, QueryRequest, ReplicaRoster
from tests.support.busy import Busy
from tests.support.collector import comes_in_between
from tests.support.soon import attempts

SOON_S = 30.0
QUERY: Any = ("sold", "value", ())


@pytest.fixture(autouse=True)
def _unhurried(monkeypatch: pytest.MonkeyPatch) -> None:
    """The test responds to the calls, and may be slow to. Only tests of timeouts have short
    ones."""
    monkeypatch.setattr(replica_reads, "CALL_TIMEOUT_S", 10 * SOON_S)
    monkeypatch.setattr(replica_reads, "NO_QUORUM_AFTER_S", 10 * SOON_S)


def settle() -> None:
    """Wait until the event loop has done what it was woken for."""
    asyncio.run_coroutine_threadsafe(asyncio.sleep(0), shared_loop()).result(SOON_S)


def at(entry: int) -> Position:
    return Position(7, entry)


class PendingLook:
    """A call to a citizen that has no response yet."""

    def __init__(self, id: str, request: bytes) -> None:
        self.id = id
        self.look = QueryRequest(*unseal(request))
        self.queries = unseal(self.look.queries)
        self.future: Future[Any] = Future()

    def forward_to(self, done: Callable[..., None]) -> None:
        """Have `done` called with the response, or the error, in the event loop."""

        def back(future: Future[Any]) -> None:
            error = future.exception()
            result = future.result() if error is None else None
            shared_loop().call_soon_threadsafe(done, result, error)

        self.future.add_done_callback(back)

    def answers(
        self,
        value: int,
        position: Position,
        count: int | None = None,
        roster: ReplicaRoster | None = None,
    ) -> None:
        replies = [Reply(OK, value)] * (len(self.queries) if count is None else count)
        self.future.set_result(seal((position, encode_replies(replies), roster)))

    def has_none(self, position: Position | None) -> None:
        """Respond that the citizen's state is only at `position`, or that it has no state."""
        self.future.set_result(seal((position, None, None)))

    def answers_with(self, sealed: Any) -> None:
        self.future.set_result(sealed)

    def dies(self) -> None:
        self.future.set_exception(ProcessEnded())


class Directory(CitizenDirectory):
    """Finds the citizens of a `World`, without a thread, so that calls keep their order."""

    def __init__(self, world: World) -> None:
        super().__init__(link=None)  # type: ignore[arg-type]
        self._world = world

    async def _look_up(self, id: str) -> Any:
        def ask(method: str, arguments: tuple[bytes], done: Callable[..., None]) -> None:
            self._world._ask(id, *arguments, done)

        return None if id in self._world.lost else SimpleNamespace(ask=ask)


class World:
    """An island as a client sees it. The test responds to the calls."""

    def __init__(self, *citizens: str) -> None:
        self.roster: ReplicaRoster | None = ReplicaRoster(1, citizens)
        self.lost: set[str] = set()  # citizens that cannot be found
        self.learned = 0
        self.settles = True  # whether `read` waits until the read was sent, if it can be
        self.left: list[tuple[int, int]] = []
        self.leader: list[
            tuple[Any, Callable[[ClientAnswer], None], Callable[[Exception], None]]
        ] = []
        self._asked: list[PendingLook] = []
        self._news = threading.Condition()
        self.reads = ReplicaReads(
            "i",
            ReadAccess(
                self._learn, Directory(self), self._ask_leader, lambda *left: self.left.append(left)
            ),
            shared_loop(),
        )

    def begin(self) -> World:
        """Make one read, after which the client knows the citizens."""
        read = self.read()
        self.asked().answers(0, at(0))
        read.result(SOON_S)
        settle()  # the read leaves after its result is set
        self.left.clear()
        return self

    async def _learn(self) -> ReplicaRoster | None:
        self.learned += 1
        return self.roster

    def _ask(self, id: str, request: bytes, done: Callable[..., None]) -> None:
        asked = PendingLook(id, request)
        asked.forward_to(done)
        with self._news:
            self._asked.append(asked)
            self._news.notify_all()

    def _ask_leader(self, queries: bytes, done: Any, failed: Any) -> None:
        with self._news:
            self.leader.append((unseal(queries), done, failed))
            self._news.notify_all()

    def read(self, consistency: Any = "eventual", query: Any = QUERY) -> Response[Any]:
        response: Response[Any] = Response(10)
        self.reads.read(query, response, consistency)
        if self.settles:
            settle()
        return response

    def close(self, error: Exception) -> None:
        shared_loop().call_soon_threadsafe(self.reads.close, error)
        settle()

    def asked(self) -> PendingLook:
        """Wait for the next call to a citizen, and return it."""
        with self._news:
            assert self._news.wait_for(lambda: self._asked, SOON_S), "nobody was asked"
            return self._asked.pop(0)

    def asked_of_leader(self) -> Any:
        with self._news:
            assert self._news.wait_for(lambda: self.leader, SOON_S), "the leader was not asked"
            return self.leader.pop(0)

    @property
    def quiet(self) -> bool:
        return not self._asked and not self.leader


@pytest.fixture
def world() -> Iterator[World]:
    made = World("a", "b", "c").begin()
    yield made
    made.close(RuntimeError("the test has ended"))


def test_citizens_are_asked_in_turn_and_the_leader_last(world: World) -> None:
    responses = [world.read() for _ in range(3)]
    calls = [world.asked() for _ in range(3)]
    assert [call.id for call in calls] == ["c", "b", "a"]
    for call in calls:
        call.answers(5, at(1))
    assert [response.result(SOON_S) for response in responses] == [5, 5, 5]
    world.read()
    world.read()
    assert [world.asked().id, world.asked().id] == ["c", "b"]
    assert world.learned == 1
    settle()
    assert world.left == [(10, 1)] * 3


def test_waiting_reads_go_to_the_next_free_citizen_in_one_call(world: World) -> None:
    responses = [world.read()]
    first = world.asked()
    responses += [world.read() for _ in range(2)]
    calls = [world.asked() for _ in range(2)]
    responses += [world.read() for _ in range(BATCH + 5)]
    assert world.quiet
    first.answers(0, at(1))
    whole = world.asked()
    assert (whole.id, len(whole.queries)) == (first.id, BATCH)
    calls[0].answers(0, at(1))
    rest = world.asked()
    assert (rest.id, len(rest.queries)) == (calls[0].id, 5)
    for call in (whole, rest, calls[1]):
        call.answers(0, at(1))
    assert {response.result(SOON_S) for response in responses} == {0}


def test_a_session_read_requires_the_latest_position_seen(world: World) -> None:
    world.reads.saw(at(4))
    world.reads.saw(at(3))
    read = world.read("session")
    call = world.asked()
    assert call.look.since == at(4)
    call.answers(0, at(9))
    read.result(SOON_S)
    eventual = world.read("eventual")
    call = world.asked()
    assert call.look.since < at(0), "any state will do"
    call.answers(0, at(12))
    eventual.result(SOON_S)
    assert world.reads.seen == at(12)
    world.read("session")
    assert world.asked().look.since == at(12)


def test_a_session_read_first_asks_a_citizen_that_was_up_to_date(world: World) -> None:
    world.reads.saw(at(3))
    read = world.read("session")
    world.asked().has_none(at(2))
    call = world.asked()
    assert call.id == "c"
    call.answers(0, at(3))
    read.result(SOON_S)
    for _ in range(2):
        read = world.read("session")
        call = world.asked()
        assert call.id == "c"
        call.answers(0, at(3))
        read.result(SOON_S)


def test_a_session_read_goes_to_the_leader_if_other_citizens_are_behind(
    cluster_of_five: World,
) -> None:
    world = cluster_of_five
    world.reads.saw(at(3))
    read = world.read("session")
    for id in ("b", "c", "a"):
        call = world.asked()
        assert (call.id, call.look.since) == (id, at(3))
        call.has_none(at(2))
    queries, done, _ = world.asked_of_leader()
    assert queries == [QUERY]
    done(ClientAnswer(at(5), encode_replies([Reply(OK, 8)])))
    assert read.result(SOON_S) == 8
    assert world.quiet
    settle()
    assert world.left == [(10, 1)]


@pytest.fixture
def cluster_of_five() -> Iterator[World]:
    made = World("a", "b", "c", "d", "e").begin()
    yield made
    made.close(RuntimeError("the test has ended"))


def test_if_the_leader_cannot_respond_all_citizens_are_tried_again(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replica_reads, "_ROUND_BACKOFF", Backoff(0.0, 0.0))
    world.reads.saw(at(3))
    read = world.read("session")
    for _ in range(3):
        world.asked().has_none(at(2))
    _, _, failed = world.asked_of_leader()
    assert world.reads.waiting_for_leader() == [read]
    failed(NoQuorum("two are missing"))
    world.asked().answers(4, at(3))
    assert read.result(SOON_S) == 4
    assert not world.reads.waiting_for_leader()


@pytest.mark.parametrize("count", [0, 2])
def test_a_leader_response_with_the_wrong_number_of_results_is_ignored(
    world: World, monkeypatch: pytest.MonkeyPatch, count: int
) -> None:
    monkeypatch.setattr(replica_reads, "_ROUND_BACKOFF", Backoff(0.0, 0.0))
    world.reads.saw(at(3))
    read = world.read("session")
    for _ in range(3):
        world.asked().has_none(at(2))
    _, done, failed = world.asked_of_leader()
    with pytest.raises(ValueError, match="zip"):
        done(ClientAnswer(at(5), encode_replies([Reply(OK, 8)] * count)))
    failed(ValueError("so the client says then"))
    world.asked().answers(4, at(3))
    assert read.result(SOON_S) == 4


def test_dead_citizens_are_not_asked_again(world: World) -> None:
    read = world.read()
    call = world.asked()
    call.dies()
    other = world.asked()
    assert other.id != call.id
    other.answers(1, at(1), roster=ReplicaRoster(2, ("a", "b", "c")))
    assert read.result(SOON_S) == 1
    for _ in range(4):
        read = world.read()
        other = world.asked()
        assert other.id != call.id
        other.answers(1, at(1))
        read.result(SOON_S)


@pytest.mark.parametrize(
    "torn",
    [
        b"torn",
        None,
        seal(()),
        seal((at(9), b"torn", None)),
        seal((at(9), b"torn", ReplicaRoster(2, ()))),
    ],
)
def test_an_unreadable_response_is_ignored(world: World, torn: Any) -> None:
    response = world.read("session")
    first = world.asked()
    first.answers_with(torn)
    second = world.asked()
    assert second.id != first.id
    second.answers(5, at(1))
    assert response.result(SOON_S) == 5
    assert world.reads.seen == at(1)


def test_unreachable_citizens_and_those_without_a_state_are_left_out_for_a_while(
    world: World,
) -> None:
    read = world.read()
    first = world.asked()
    first.future.set_exception(ProcessLost("away"))
    second = world.asked()
    second.has_none(None)
    last = world.asked()
    assert {first.id, second.id, last.id} == {"a", "b", "c"}
    last.answers(2, at(1))
    assert read.result(SOON_S) == 2
    world.read()
    assert world.asked().id == last.id


def test_a_silent_citizen_is_left_out_but_its_late_response_is_used(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replica_reads, "CALL_TIMEOUT_S", 0.05)
    read = world.read()
    silent, other = world.asked(), world.asked()
    assert silent.id != other.id
    silent.answers(3, at(1))
    assert read.result(SOON_S) == 3
    other.answers(4, at(2))
    assert read.result() == 3
    settle()
    assert world.left == [(10, 1)], "it was one call for the caller"


def test_a_silent_citizen_is_noticed_while_other_reads_pause(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(replica_reads, "_ROUND_BACKOFF", Backoff(1_000.0, 1_000.0))
    world = World("a", "b").begin()
    world.read()
    for _ in range(2):
        world.asked().has_none(at(0))
    settle()
    assert world.reads._queues["eventual"].retries, "it waits for its next round"
    monkeypatch.setattr(replica_reads, "CALL_TIMEOUT_S", 0.05)
    read = world.read("session")
    silent, other = world.asked(), world.asked()
    assert silent.id != other.id
    other.answers(3, at(1))
    assert read.result(SOON_S) == 3
    world.close(RuntimeError("over"))


def test_the_pending_rest_of_a_call_is_sent_before_later_reads() -> None:
    one = World("a").begin()
    one.read()
    held = one.asked()
    responses = [one.read() for _ in range(5)]
    held.answers(0, at(1))
    call = one.asked()
    late = one.read()
    call.answers(1, at(1), count=2)
    rest = one.asked()
    assert len(rest.queries) == 2, "as many as it had time for"
    rest.answers(2, at(1))
    last = one.asked()
    assert len(last.queries) == 2
    last.answers(3, at(1))
    assert [response.result(SOON_S) for response in (*responses, late)] == [1, 1, 2, 2, 3, 3]
    settle()
    assert sum(calls for _, calls in one.left) == 7
    one.close(RuntimeError("over"))


def test_responses_include_roster_changes(world: World) -> None:
    read = world.read()
    call = world.asked()
    assert call.look.known == 1
    call.answers(0, at(1), roster=ReplicaRoster(2, ("c", "d", "a")))
    read.result(SOON_S)
    for _ in attempts():
        responses = [world.read() for _ in range(3)]
        calls = [world.asked() for _ in range(3)]
        for call in calls:
            call.answers(0, at(1))
        for response in responses:
            response.result(SOON_S)
        if {call.id for call in calls} == {"a", "c", "d"}:
            break
    assert calls[0].look.known == 2
    assert world.learned == 1, "the coordinator is asked once"


def test_if_no_citizen_is_left_the_coordinator_is_asked(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replica_reads, "_ROSTER_INTERVAL_S", 0.0)
    read = world.read()
    world.roster = ReplicaRoster(4, ("d",))
    for _ in range(3):
        world.asked().dies()
    call = world.asked()
    assert call.id == "d"
    call.answers(6, at(1))
    assert read.result(SOON_S) == 6


@pytest.mark.may_log("island i: cannot list its citizens")
def test_no_error_stops_the_thread_that_asks_for_the_roster(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(replica_reads, "_ROSTER_INTERVAL_S", 0.0)
    world, fails = World("a"), [OSError("away"), ZeroDivisionError()]
    learn = world._learn

    async def learn_late() -> ReplicaRoster | None:
        if fails:
            raise fails.pop()
        return await learn()

    world.reads._access = world.reads._access._replace(fetch_roster=learn_late)
    read = world.read()
    world.asked().answers(3, at(1))
    assert read.result(SOON_S) == 3
    world.close(RuntimeError("over"))


def test_a_read_without_a_response_raises_no_quorum_and_completes_later(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(replica_reads, "_ROSTER_INTERVAL_S", 0.0)
    monkeypatch.setattr(replica_reads, "NO_QUORUM_AFTER_S", 0.1)
    world = World("a")
    world.lost.add("a")
    read = world.read()
    with pytest.raises(NoQuorum, match="no citizen of island 'i' is responding"):
        read.result(SOON_S)
    world.lost.clear()
    world.asked().answers(1, at(1))
    assert read.result(SOON_S) == 1
    world.close(RuntimeError("over"))


UNKNOWN = Reply(ERROR, ("UnknownObject", "none yet"))


def test_an_error_from_the_object_is_the_response(world: World) -> None:
    read = world.read()
    call = world.asked()
    call.future.set_result(seal((at(1), encode_replies([UNKNOWN]), None)))
    with pytest.raises(UnknownObject):
        read.result(SOON_S)


def test_an_unknown_object_is_not_reported_by_a_citizen_behind_the_client(world: World) -> None:
    first, *others = [world.read() for _ in range(3)]
    calls = [world.asked() for _ in range(3)]
    world.reads.saw(at(5))
    calls[0].future.set_result(seal((at(4), encode_replies([UNKNOWN]), None)))
    again = world.asked()
    assert again.look.since == at(5), "as a read of the session"
    again.answers(8, at(5))
    assert first.result(SOON_S) == 8
    replies = encode_replies([UNKNOWN])
    calls[1].future.set_result(seal((at(5), replies, None)))
    with pytest.raises(UnknownObject):
        others[0].result(SOON_S)
    calls[2].answers(1, at(4))
    assert others[1].result(SOON_S) == 1, "another answer may be old"


def test_only_reads_of_the_unknown_object_are_repeated(world: World) -> None:
    for _ in range(3):
        world.read()
    first, *_ = [world.asked() for _ in range(3)]
    reads = [world.read() for _ in range(4)]
    world.reads.saw(at(5))
    first.answers(0, at(4))
    call = world.asked()
    replies = [Reply(OK, 1), UNKNOWN, Reply(OK, 3)]
    call.future.set_result(seal((at(4), encode_replies(replies), None)))
    assert [reads[0].result(SOON_S), reads[2].result(SOON_S)] == [1, 3]
    calls = sorted([world.asked(), world.asked()], key=lambda each: each.look.since)
    assert [each.look.since for each in calls] == [Position(0, 0), at(5)]
    for each, value in zip(calls, (4, 2), strict=True):
        each.answers(value, at(5))
    assert [each.result(SOON_S) for each in reads] == [1, 2, 3, 4]


def test_closing_fails_pending_and_later_reads(world: World) -> None:
    waiting = [world.read("session"), world.read("eventual")]
    calls = [world.asked(), world.asked()]
    waiting += [world.read() for _ in range(5)]
    world.close(RuntimeError("the end"))
    waiting.append(world.read())
    for response in waiting:
        with pytest.raises(RuntimeError, match="the end"):
            response.result(SOON_S)
    for call in calls:
        call.answers(1, at(1))
    with pytest.raises(RuntimeError, match="the end"):
        waiting[0].result(SOON_S)


def test_a_read_that_is_made_while_the_client_closes_completes(world: World) -> None:
    queue = Busy(world.read)
    world.reads._queues["eventual"].waiting = queue
    asked = [world.read() for _ in range(4)]
    assert len(queue) == 1, "nobody is free for the last"
    queue.armed = True
    world.close(RuntimeError("the end"))
    for response in (*asked, queue.late.result(SOON_S)):
        with pytest.raises(RuntimeError, match="the end"):
            response.result(SOON_S)


@pytest.mark.parametrize("consistency", ["session", "eventual"])
def test_the_garbage_collector_may_make_a_read_at_any_moment(consistency: str) -> None:
    def ask(id: str, request: bytes, done: Callable[..., None]) -> None:
        asked = PendingLook(id, request)
        asked.forward_to(done)
        asked.answers(3, at(1))

    world = World("a")
    world.settles = False
    world._ask = ask  # type: ignore[method-assign]
    world.read().result(SOON_S)
    reads: list[Response[Any]] = []
    line = lines = 0
    while line <= lines:
        lines = comes_in_between(
            line,
            lambda: world.read(consistency).result(SOON_S),
            lambda: reads.append(world.read("session")),
        )
        line += 1
    assert {read.result(SOON_S) for read in reads} == {3}
    assert len(reads) == line - 1 > 5
    world.close(RuntimeError("over"))


@pytest.mark.parametrize("wrong", ["strong", "", None, 1, ["session"]])
def test_an_unknown_consistency_is_rejected_with_the_names_of_the_three(wrong: object) -> None:
    with pytest.raises(InvalidArgument, match=r"'linearizable', 'session' or 'eventual'"):
        check_consistency(wrong)
    assert check_consistency("session") == "session"


def test_reads_that_may_take_long_are_sent_separately_and_waited_for(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replica_reads, "CALL_TIMEOUT_S", 0.01)
    everything: Any = ("m", "map.range", ())
    response = world.read(query=everything)
    long = world.asked()
    short = world.read()
    again = [world.asked() for _ in range(2)]  # one after the other, as they are silent
    assert long.queries == [everything]
    assert [each.queries for each in again] == [[QUERY]] * 2
    assert long.id not in {each.id for each in again}
    long.answers(1, at(1))
    again[0].answers(2, at(1))
    assert (response.result(SOON_S), short.result(SOON_S)) == (1, 2)


def test_a_call_that_fails_because_ray_is_shutting_down_logs_nothing(world, caplog):
    world.read()
    world.asked().future.set_exception(RayNotInitialised("Ray was shut down in this process"))
    world.asked()
    assert not caplog.records
