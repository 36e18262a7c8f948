"""How a client handles responses and failed calls, with a scripted coordinator."""

import asyncio
import contextlib
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from enum import StrEnum
from types import SimpleNamespace
from typing import Any

import pytest
import ray
from ray.exceptions import RpcError

from paxos_ray.client import client as client_module
from paxos_ray.client import event_loop
from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import ProcessEnded, ProcessLost
from paxos_ray.client.leader_calls import CALL_TIMEOUT_S, LeaderCalls
from paxos_ray.client.response import Response
from paxos_ray.core import Position
from paxos_ray.machines.errors import Malformed, OperationFailed
from paxos_ray.machines.level import OLDEST_SERVED
from paxos_ray.machines.operations import Batch, decode
from paxos_ray.machines.replies import GAP, OK, Reply, encode_replies
from paxos_ray.transport.link import RayLink
from paxos_ray.wire.codec import MARK, VERSION, seal, unseal
from paxos_ray.wire.errors import (
    InvalidArgument,
    IslandShutDown,
    TimedOut,
    UpgradeNeeded,
    WrongVersion,
)
from paxos_ray.wire.messages import ClientAnswer, SessionOpened
from paxos_ray.wire.signing import NO_SECRET
from tests.support.collector import comes_in_between
from tests.support.soon import until

SOON_S = 30.0
CALL: Any = ("sold", "increment", (1,))
ANSWERED = Position(1, 2)


class Coordinator:
    """Responds to a method call with the function in `answers`. Without one, the call stays
    pending."""

    credentials = NO_SECRET
    line = None

    def __init__(self, id: str = "first") -> None:
        self.actor: Any = SimpleNamespace(_actor_id=id)
        self._actor_id = SimpleNamespace(hex=lambda: id)  # no actor of Ray's has it
        self.answers: dict[str, Callable[..., Any]] = {}
        self.asked: list[tuple[str, Future[Any]]] = []
        self._news = threading.Condition()

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return SimpleNamespace(
            remote=lambda *arguments: SimpleNamespace(future=lambda: self._ask(name, arguments))
        )

    def ask(self, name: str, arguments: tuple[Any, ...], done: Callable[..., None]) -> None:
        loop = asyncio.get_running_loop()

        def forward(future: Future[Any]) -> None:
            error = future.exception()
            result = future.result() if error is None else None
            loop.call_soon_threadsafe(done, result, error)

        self._ask(name, arguments).add_done_callback(forward)

    async def keep_line(self, policy: object) -> None:
        """No line is ever opened. The client's task stays here until the client is closed."""
        await asyncio.sleep(3600)

    def _ask(self, name: str, arguments: tuple[Any, ...]) -> Future[Any]:
        future: Future[Any] = Future()
        with self._news:
            self.asked.append((name, future))
            self._news.notify_all()
        if name in self.answers:
            try:
                future.set_result(self.answers[name](*arguments))
            except Exception as error:  # noqa: BLE001 - it is the answer
                future.set_exception(error)
        return future

    def call(self, name: str, count: int = 1) -> Future[Any]:
        """Wait for the `count`-th call of the method `name`, and return its future."""

        def futures() -> list[Future[Any]]:
            return [future for each, future in self.asked if each == name]

        with self._news:
            assert self._news.wait_for(lambda: len(futures()) >= count, SOON_S), self.asked
            return futures()[count - 1]


def opens() -> bytes:
    return seal(SessionOpened(Position(1, 1), 60_000))


def answer_with(*values: Any) -> bytes:
    return seal(ClientAnswer(ANSWERED, encode_replies([Reply(OK, value) for value in values])))


def dies() -> None:
    raise ProcessEnded()


class Names:
    """Ray's names of actors. `get_actor` raises `away` if that is set."""

    def __init__(self) -> None:
        self.named: dict[str, Any] = {}
        self.away: Exception | None = None
        self.asked = threading.Event()

    def get_actor(self, name: str, namespace: str) -> Any:
        self.asked.set()
        if self.away is not None:
            raise self.away
        if name not in self.named:
            raise ValueError(name)
        return self.named[name]


@pytest.fixture(autouse=True)
def names(monkeypatch: pytest.MonkeyPatch) -> Names:
    names = Names()
    monkeypatch.setattr(ray, "is_initialized", lambda: True)
    monkeypatch.setattr(ray, "get_actor", names.get_actor)
    return names


@pytest.fixture
def coordinator() -> Coordinator:
    return Coordinator()


@pytest.fixture
def client(coordinator: Coordinator) -> Iterator[Client]:
    client = Client(RayLink("rome", coordinator))  # type: ignore[arg-type]
    yield client
    client.close(IslandShutDown("the test has ended"))


@pytest.mark.parametrize("kind", ["write", "read"])
def test_after_ctrl_c_during_a_call_other_calls_still_complete(kind: str) -> None:
    """Ctrl-C can interrupt the main thread at any moment. (Not before a lock is released, as the
    function of `comes_in_between` could: that file is left out.)"""
    among = (client_module.__file__, event_loop.__file__)

    def interrupt() -> None:
        raise KeyboardInterrupt

    def ask() -> None:
        with contextlib.suppress(KeyboardInterrupt):
            getattr(client, kind)(CALL)

    client = Client(RayLink("rome", Applying()))  # type: ignore[arg-type]
    client.write(CALL).result(SOON_S)
    lines = comes_in_between(-1, ask, interrupt, among)
    assert lines > 10
    for line in range(lines):
        comes_in_between(line, ask, interrupt, among)
        getattr(client, kind)(CALL).result(SOON_S)
    client.close(IslandShutDown("the test has ended"))


@pytest.mark.parametrize("away", [RpcError("away"), OSError("away"), RuntimeError("away")])
def test_the_search_for_a_successor_is_repeated_while_ray_does_not_respond(
    coordinator: Coordinator, client: Client, names: Names, away: Exception
) -> None:
    names.away = away
    coordinator.answers["open"] = dies
    asked = client.write(CALL)
    assert names.asked.wait(SOON_S)
    coordinator.call("open", 3)
    assert not asked.done()
    names.away = None  # and no actor has the name
    with pytest.raises(IslandShutDown):
        asked.result(SOON_S)


@pytest.mark.may_log("unexpected error in the client; continuing: ZeroDivisionError")
def test_no_error_stops_the_thread_that_repeats_calls(
    coordinator: Coordinator, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    rounds: list[int] = []

    def fails() -> None:
        rounds.append(1)
        raise ZeroDivisionError

    monkeypatch.setattr(client._retries, "retry_overdue", fails)
    until(lambda: len(rounds) > 2)
    monkeypatch.undo()


@pytest.mark.parametrize("method", ["write", "read"])
def test_a_response_with_an_unsupported_version_fails_the_call(
    coordinator: Coordinator, client: Client, method: str
) -> None:
    """The response is from citizens of a later version. The coordinator only passes it on."""
    later = MARK + bytes([VERSION + 2]) + answer_with(1)[2:]
    coordinator.answers.update(open=opens, write=lambda _: later, read=lambda _: later)
    with pytest.raises(WrongVersion):
        getattr(client, method)(CALL).result(SOON_S)
    assert isinstance(client.closed_by, WrongVersion)


@pytest.mark.parametrize("method", ["write", "read"])
@pytest.mark.parametrize(
    "wrong", [b"", seal(ClientAnswer(Position(1, 2), b"none")), answer_with(), answer_with(1, 2)]
)
def test_a_call_is_repeated_after_an_unreadable_response(
    coordinator: Coordinator, client: Client, method: str, wrong: bytes
) -> None:
    answers = [wrong, answer_with(7)]
    coordinator.answers.update(open=opens)
    coordinator.answers[method] = lambda _: answers.pop(0)
    assert getattr(client, method)(CALL).result(SOON_S) == 7
    until(lambda: client.flow_control.backlog[:2] == (0, 0))


@pytest.mark.parametrize("method", ["write", "read"])
def test_a_call_is_repeated_if_its_response_kills_the_receiving_thread(
    coordinator: Coordinator, client: Client, method: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    exits, saw = [SystemExit("no more")], client.replica_reads.saw

    def exit_once(position: Position) -> None:
        if position == ANSWERED and exits:
            raise exits.pop()
        saw(position)

    monkeypatch.setattr(client.replica_reads, "saw", exit_once)
    coordinator.answers.update(
        open=opens, write=lambda _: answer_with(7), read=lambda _: answer_with(7)
    )
    for _ in range(2):
        assert getattr(client, method)(CALL).result(SOON_S) == 7
    assert not exits
    until(lambda: client.flow_control.backlog[:2] == (0, 0))


def test_closing_a_client_completes_each_pending_call_once(
    coordinator: Coordinator, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    answered: list[Response[Any]] = []
    finish = Response.set_error
    monkeypatch.setattr(Response, "set_result", lambda response, _: answered.append(response))
    monkeypatch.setattr(
        Response,
        "set_error",
        lambda response, error: (answered.append(response), finish(response, error)),
    )
    coordinator.answers.update(open=opens)
    asked = [client.read(CALL), client.write(CALL)]
    calls = [coordinator.call("read"), coordinator.call("write")]
    located: list[Any] = []
    client.locate(located.append, located.append)
    calls.append(coordinator.call("read", 2))
    client.close(IslandShutDown("the end"))
    asked += [client.read(CALL), client.write(CALL)]
    for response in asked:
        with pytest.raises(IslandShutDown, match="the end"):
            response.result(SOON_S)
    assert located == [client.closed_by]
    for call in calls:
        call.set_result(answer_with(7))
    assert sorted(map(id, answered)) == sorted(map(id, asked))
    assert len(located) == 1


def test_a_call_that_is_being_sent_when_the_client_closes_completes(
    coordinator: Coordinator, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = client._send

    def late(call: Any) -> None:
        client.close(IslandShutDown("the end"))
        send(call)

    monkeypatch.setattr(client, "_send", late)
    with pytest.raises(IslandShutDown, match="the end"):
        client.read(CALL).result(SOON_S)


@pytest.mark.parametrize("method", ["write", "read"])
def test_a_call_that_comes_just_after_the_client_has_closed_completes(
    client: Client, method: str
) -> None:
    """The thread that makes it has seen the client open, and adds it to the queue later."""
    client.close(IslandShutDown("the end"))
    response: Response[Any] = Response()
    (client._calls.waiting if method == "write" else client._queries).append((CALL, response))
    client._wake()
    with pytest.raises(IslandShutDown, match="the end"):
        response.result(SOON_S)


class Applying(Coordinator):
    """Responds immediately, in the calling thread."""

    def __init__(self) -> None:
        super().__init__()
        self.applied: list[int] = []  # sequence numbers
        self.answers.update(
            open=opens, write=self._apply, read=lambda body: answer_with(*unseal(body))
        )

    def _apply(self, body: bytes) -> bytes:
        batch = decode(body)
        assert isinstance(batch, Batch)
        self.applied += range(batch.first, batch.first + len(batch.operations))
        return answer_with(*batch.operations)


@pytest.mark.parametrize("other", ["write", "read"])
@pytest.mark.parametrize("method", ["write", "read"])
def test_the_garbage_collector_may_make_a_call_at_any_moment(method: str, other: str) -> None:
    """It may close a coroutine that holds a lock, which is released then."""
    coordinator = Applying()
    client = Client(RayLink("rome", coordinator))  # type: ignore[arg-type]
    client.write(CALL).result(SOON_S)
    asked: list[Response[Any]] = []
    line = lines = 0
    while line <= lines:
        lines = comes_in_between(
            line,
            lambda: getattr(client, method)(CALL).result(SOON_S),
            lambda: asked.append(getattr(client, other)(CALL)),
        )
        line += 1
    for response in asked:
        response.result(SOON_S)
    assert len(asked) == line - 1 > 10
    assert coordinator.applied == [*range(1, len(coordinator.applied) + 1)]
    until(lambda: client.flow_control.backlog[:2] == (0, 0))
    client.close(IslandShutDown("the test has ended"))


def test_long_reads_do_not_delay_short_ones(coordinator: Coordinator, client: Client) -> None:
    everything: Any = ("m", "map.range", ())
    long = [client.read(everything), client.read(everything)]
    first = coordinator.call("read")
    short = client.read(CALL)
    coordinator.call("read", 2).set_result(answer_with(7))
    assert short.result(SOON_S) == 7
    assert not long[0].done()
    first.set_result(answer_with(1))
    coordinator.call("read", 3).set_result(answer_with(2))
    assert [each.result(SOON_S) for each in long] == [1, 2]


def test_a_call_that_one_relay_has_lost_is_not_blamed_on_the_next_relay(
    coordinator: Coordinator, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the client would return to the relay that is being restarted, and wait for it."""
    deputy, seen = Coordinator("deputy"), []
    coordinator.answers.update(open=opens)
    client.write(CALL)
    client.read(("sold", "value", ()))
    written, read = coordinator.call("write"), coordinator.call("read")
    failover = client.link.failover

    def choose_relay(silent_s: float, lost: bool) -> bool:
        if lost:
            seen.append(failover.relay)
        if lost and failover.relay is coordinator:
            read.set_exception(ProcessLost("as this one turns to the other"))
            failover.relay = deputy
        return False

    monkeypatch.setattr(failover, "choose_relay", choose_relay)
    written.set_exception(ProcessLost("it is restarted"))
    deputy.call("write")
    deputy.call("read")
    assert seen == [coordinator]


@pytest.mark.parametrize("kind", ["write", "read"])
def test_a_call_that_cannot_be_encoded_fails_alone(kind: str) -> None:
    class Name(StrEnum):
        SOLD = "sold"
        INCREMENT = "increment"

    deep: Any = ()
    for _ in range(100_000):
        deep = (deep,)
    coordinator = Applying()
    client = Client(RayLink("rome", coordinator))  # type: ignore[arg-type]
    send = getattr(client, kind)
    for bad in (("a", "b", deep), ("a", "b", (threading.Lock(),)), ("a", 7, ())):
        before, failed, after = send(CALL), send(bad), send((Name.SOLD, Name.INCREMENT, (1,)))
        with pytest.raises(InvalidArgument, match="cannot send"):
            failed.result(SOON_S)
        assert before.result(SOON_S) == after.result(SOON_S) == CALL
    assert coordinator.applied == (list(range(1, 10)) if kind == "write" else [])
    assert client.flow_control.calls == client.flow_control.weight == 0
    client.close(IslandShutDown("the test has ended"))


def test_a_query_that_the_leader_rejects_fails_alone(
    coordinator: Coordinator, client: Client
) -> None:
    def read(body: bytes) -> bytes:
        if unseal(body) != [CALL]:
            raise Malformed("no answer to that")
        return answer_with(1)

    bad = client.read(("sold", "bad", ()))
    first = coordinator.call("read")
    good = client.read(CALL)
    coordinator.answers["read"] = read
    first.set_exception(TimedOut("both are sent together next"))
    assert good.result(SOON_S) == 1
    with pytest.raises(OperationFailed, match="no answer to that"):
        bad.result(SOON_S)


@pytest.mark.parametrize("kind", ["write", "read"])
def test_a_late_response_counts(
    coordinator: Coordinator, client: Client, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    coordinator.answers["open"] = opens
    response = getattr(client, kind)(CALL)
    first, switches = coordinator.call(kind), iter([True])
    monkeypatch.setattr(client.link, "fail_over", lambda *_: next(switches, False))
    coordinator.call(kind, 2)
    first.set_result(answer_with(7))
    assert response.result(SOON_S) == 7


def test_a_late_response_does_not_count_for_a_newer_query() -> None:
    calls = LeaderCalls()
    calls.read(CALL, Response())
    late = calls.next(0.0)
    assert late
    calls.failed(late, TimedOut(), 0.0, pauses=False)
    calls.read(CALL, Response())
    assert calls.next(0.0)
    assert calls.repetition_of(late, unseal(answer_with(7)), 0.0) is None


def test_a_repeated_write_gets_more_time_and_ignores_a_late_gap() -> None:
    calls = LeaderCalls()
    calls.waiting.append((CALL, Response()))
    opening = calls.next(0.0)
    assert opening
    calls.opened(opening, ANSWERED, 60_000)
    late = calls.next(0.0)
    assert late and calls.overdue(CALL_TIMEOUT_S) == [late]
    calls.failed(late, TimedOut(), CALL_TIMEOUT_S, pauses=False)
    assert calls.next(CALL_TIMEOUT_S) and not calls.overdue(2.5 * CALL_TIMEOUT_S)
    gap = ClientAnswer(ANSWERED, encode_replies([Reply(GAP, None)]))
    assert calls.repetition_of(late, gap, CALL_TIMEOUT_S) is None


def opens_at(level: int) -> bytes:
    return seal(SessionOpened(Position(1, 1), 60_000, level))


def test_nothing_is_written_until_the_level_of_a_stored_island_is_raised(
    coordinator: Coordinator,
) -> None:
    client = Client(RayLink("rome", coordinator), refuse_older=lambda: None)  # type: ignore[arg-type]
    written = client.write(CALL)
    coordinator.call("open").set_result(opens_at(OLDEST_SERVED - 1))
    again = coordinator.call("open", 2)
    assert "write" not in [name for name, _ in coordinator.asked]
    coordinator.answers["write"] = lambda _: answer_with(1)
    coordinator.answers["open"] = lambda: opens_at(OLDEST_SERVED)
    again.set_result(opens_at(OLDEST_SERVED))
    assert written.result(SOON_S) == 1
    client.close(IslandShutDown("the test has ended"))


def test_nothing_is_written_to_an_island_that_is_too_old(coordinator: Coordinator) -> None:
    def refuse() -> None:
        raise UpgradeNeeded("too old")

    coordinator.answers["open"] = lambda: opens_at(OLDEST_SERVED - 1)
    client = Client(RayLink("rome", coordinator), refuse)  # type: ignore[arg-type]
    for call in (client.write, client.read):
        with pytest.raises(UpgradeNeeded, match="too old"):
            call(CALL).result(SOON_S)
    assert "write" not in [name for name, _ in coordinator.asked]
