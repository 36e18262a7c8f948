"""Messages, timers and exits that would not do what the same code does in plain Python."""

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import copy_context
from datetime import UTC, datetime, timedelta
from functools import wraps
from typing import Any, ClassVar

import numpy
import pytest

import paxos_ray
from paxos_ray import InvalidArgument, InvalidArguments, NoContext, OperationFailed, context
from paxos_ray.durable.code import deployment
from paxos_ray.testing import LocalIsland
from tests.durable import outside
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

# -- threads --------------------------------------------------------------------------------------


class Fan:
    def __init__(self) -> None:
        self.rings = 0

    def ring(self) -> None:
        self.rings += 1

    def count(self) -> int:
        return self.rings

    def send_without_context(self, counter: Any) -> None:
        with ThreadPoolExecutor() as pool:
            pool.submit(counter.increment.send).result()

    def use_context_in_thread(self) -> None:
        with ThreadPoolExecutor() as pool:
            pool.submit(context).result()

    def send_with_context(self, counter: Any, fails: bool) -> None:
        together = threading.Barrier(4)

        def work() -> None:
            together.wait(60)
            for _ in range(25):
                counter.increment.send()
                context().after(1, self.ring)

        with ThreadPoolExecutor(4) as pool:
            for task in [pool.submit(copy_context().run, work) for _ in range(4)]:
                task.result()
        if fails:
            raise ValueError

    async def send_to_thread(self, counter: Any, fails: bool) -> None:
        await asyncio.gather(*(asyncio.to_thread(counter.increment.send) for _ in range(100)))
        if fails:
            raise ValueError


def test_a_thread_without_the_context_cannot_send(island: LocalIsland) -> None:
    fan = island.actors("fans", Fan)[1]
    counter = island.counter("sent")
    with pytest.raises(NoContext, match=r"not part of a turn.*to_thread.*copy_context"):
        fan.send_without_context(counter)
    with pytest.raises(NoContext, match="copy_context"):
        fan.use_context_in_thread()
    counter.increment.send()  # the program shares the process with the hosts
    island.advance(0)
    assert counter.value() == 1


@pytest.mark.parametrize(("method", "rings"), [("send_with_context", 100), ("send_to_thread", 0)])
def test_threads_with_the_context_are_part_of_the_turn(
    island: LocalIsland, method: str, rings: int
) -> None:
    fan = island.actors("fans", Fan)[1]
    counter = island.counter("sent")
    with pytest.raises(ValueError):  # noqa: PT011 - it has no text
        getattr(fan, method)(counter, True)
    getattr(fan, method)(counter, False)
    island.advance(1)
    assert counter.value() == 100
    assert fan.count() == rings


# -- generators -----------------------------------------------------------------------------------


def wrapped(function: Any) -> Any:
    return wraps(function)(lambda *args: function(*args))


def hidden(function: Any) -> Any:
    return lambda *args: function(*args)


def listed(function: Any) -> Any:
    return wraps(function)(lambda *args: list(function(*args)))


class Yielding:
    runs = 0

    def plain(self) -> Any:
        yield

    async def asynchronous(self) -> Any:
        yield

    @wrapped
    def decorated(self) -> Any:
        yield

    @hidden
    async def disguised(self) -> Any:
        yield

    @contextmanager
    def managing(self) -> Any:
        yield

    @listed
    def consumed(self) -> Any:
        self.runs += 1
        yield

    def returning(self) -> Any:
        self.runs += 1
        return self.plain()

    def returning_asynchronous(self) -> Any:
        return self.asynchronous()

    def returning_expression(self) -> Any:
        return (self.consumed() for _ in range(1))

    def returning_manager(self) -> Any:
        return self.managing()

    async def returning_coroutine(self) -> Any:
        return self.awaited()

    async def awaited(self) -> None:
        self.runs += 1

    def forwarding(self) -> Any:
        return self.awaited()

    def exhausting(self) -> Any:
        self.runs += 1
        generator = self.plain()
        list(generator)
        return generator

    def later(self, method: str) -> int:
        context().after(1, method)
        return self.runs


@pytest.mark.parametrize("method", ["plain", "asynchronous"])
@pytest.mark.usefixtures("patient_senders")
def test_a_generator_is_rejected_immediately(island: LocalIsland, method: str) -> None:
    actor = island.actors("yielding", Yielding)[1]
    with pytest.raises(InvalidArgument, match="is a generator"):
        getattr(actor, method).send()
    with pytest.raises(InvalidArgument, match="is a generator"):
        actor.later(method)
    with pytest.raises(OperationFailed, match="is a generator"):
        getattr(actor, method)()


@pytest.mark.parametrize("method", ["decorated", "disguised", "managing"])
@pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")
def test_a_generator_behind_a_decorator_is_not_handled(island: LocalIsland, method: str) -> None:
    actors = island.actors("yielding", Yielding, attempts=1)
    getattr(actors[1], method).send()
    actors[1].later(method)
    island.advance(1)
    assert ["is a generator" in message.error for message in actors.dead()] == [True, True]


@pytest.mark.parametrize("kind", ["", "_asynchronous", "_expression", "_manager", "_coroutine"])
@pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")
def test_work_that_a_method_returns_unstarted_is_not_handled(
    island: LocalIsland, kind: str
) -> None:
    actors = island.actors("yielding", Yielding, attempts=1)
    getattr(actors[1], f"returning{kind}").send()
    actors[1].later(f"returning{kind}")
    island.advance(1)
    assert ["would never run" in message.error for message in actors.dead()] == [True, True]
    assert actors[1].later("consumed") == 0


def test_a_method_that_has_run_counts_as_handled(island: LocalIsland) -> None:
    actors = island.actors("yielding", Yielding, attempts=1)
    actors[1].consumed.send()
    actors[1].exhausting.send()
    actors[1].forwarding.send()
    assert actors[1].later("consumed") == 3
    assert actors.dead() == []


def test_a_replicated_generator_behind_a_decorator_is_not_handled(island: LocalIsland) -> None:
    @paxos_ray.replicated
    class Replicated:
        @wrapped
        def decorated(self) -> Any:
            yield

    island.deploy("replicated", Replicated).decorated.send()
    island.advance(timedelta(minutes=15))
    assert ["generator" in message.error for message in island.messages.dead()] == [True]


# -- wrong messages -------------------------------------------------------------------------------


def with_user(function: Any) -> Any:
    return wraps(function)(lambda self, *args: function(self, "ann", *args))


@paxos_ray.replicated
class Box:
    def put(self, item: Any, /, count: int = 1, *, label: str = "") -> None:
        pass

    @with_user
    def sign(self, user: str) -> None:
        pass


@paxos_ray.replicated
class NewBox:
    def put(self, item: Any, count: int, colour: str) -> None:
        pass

    def empty(self) -> None:
        pass


class Sender:
    def tell(self, target: Any, method: str, *args: Any, **kwargs: Any) -> None:
        getattr(target, method).send(*args, **kwargs)


@pytest.fixture(params=["program", "method"])
def tell(request: pytest.FixtureRequest, island: LocalIsland) -> Any:
    return (Sender() if request.param == "program" else island.actors("senders", Sender)[1]).tell


@pytest.mark.parametrize("is_durable", [True, False])
def test_an_invalid_message_is_rejected_immediately(
    island: LocalIsland, tell: Any, is_durable: bool
) -> None:
    box = island.actors("box", Box)[1] if is_durable else island.deploy("box", Box)
    with pytest.raises(paxos_ray.UnknownMethod, match="'pat', but put"):
        tell(box, "pat", 1)
    for args, kwargs in [((), {}), ((1, 2, 3), {}), ((1,), {"lable": ""}), ((), {"item": 1})]:
        with pytest.raises(InvalidArguments, match=r"Box\.put"):
            tell(box, "put", *args, **kwargs)
    tell(box, "put", 1, count=2, label="")
    tell(box, "sign")
    island.advance(0)
    assert (island.actors("box") if is_durable else island.messages).waiting() == 0


@pytest.mark.parametrize("is_durable", [True, False])
def test_code_that_the_sender_has_not_seen_gets_its_messages(
    island: LocalIsland, tell: Any, is_durable: bool
) -> None:
    box = island.actors("box", Box)[1] if is_durable else island.deploy("box", Box)
    tell(box, "put", 1)
    island.advance(0)
    other = island.another_client()
    (other.actors if is_durable else other.upgrade)("box", NewBox)
    tell(box, "put", 1, 2, "red")
    with pytest.raises(InvalidArguments, match="colour"):
        tell(box, "put", 1, 2)


def test_old_and_new_code_get_messages_while_hosts_are_replaced(
    island: LocalIsland, monkeypatch: pytest.MonkeyPatch
) -> None:
    box = island.actors("box", Box)[1]
    tell = island.actors("senders", Sender)[1].tell
    monkeypatch.setattr(island._hosts, "_serve", lambda *_: asyncio.sleep(0))  # no host starts
    with pytest.raises(paxos_ray.TimedOut):
        island.actors("box", NewBox, timeout_s=0.01)
    tell(box, "sign")
    tell(box, "put", 1)
    tell(box, "empty")


def test_a_message_waits_for_a_group_that_is_not_deployed_yet(island: LocalIsland) -> None:
    class Early:
        def ring(self) -> None:
            context().island.actors("fans")[1].ring.send()

    island.actors("early", Early)[1].ring()
    fans = island.actors("fans", Fan)
    island.advance(1_000)
    assert fans[1].count() == 1


def test_the_shapes_of_replaced_code_reject_nothing(
    island: LocalIsland, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A program of release 0.7 keeps that field of the deployment before its own."""
    island.actors("box", Box)
    describe = deployment.describe_code
    monkeypatch.setattr(
        deployment,
        "describe_code",
        lambda *args: {key: value for key, value in describe(*args).items() if key != "shapes"},
    )
    island.actors("box", NewBox)[1].put.send(1, 2, "red")


def test_correct_messages_cost_no_reads(
    island: LocalIsland, monkeypatch: pytest.MonkeyPatch
) -> None:
    actor = island.actors("actors", Box)[1]
    box = island.deploy("box", Box)
    box.put.send(1)
    monkeypatch.setattr(island._client, "read", None)
    actor.put.send(1)
    box.put.send(1, label="")


# -- timers ---------------------------------------------------------------------------------------


class Alarm:
    def __init__(self) -> None:
        self.times: list[datetime] = []

    def daily(self) -> list[datetime]:
        self.times.append(context().now)
        context().at(context().now + timedelta(days=1), self.daily, name="next")
        return self.times

    def by_the_real_clock(self, left: int) -> None:
        if left:
            context().at(datetime.now(UTC) + timedelta(minutes=1), self.by_the_real_clock, left - 1)

    def set_and_delete(self, deletes_first: bool) -> None:
        if deletes_first:
            context().delete()
        context().after(1, self.daily)
        context().delete()


def test_advance_moves_the_clock_of_actors(caplog: pytest.LogCaptureFixture) -> None:
    @paxos_ray.replicated
    class Clock:
        def now(self) -> datetime:
            return context().now

    with paxos_ray.testing.island(session_ms=timedelta(days=1)) as island:
        alarm = island.actors("alarms", Alarm)[1]
        (first,) = alarm.daily()
        island.advance(timedelta(days=2, hours=12))
        assert [(time - first) / timedelta(days=1) for time in alarm.daily()] == [0, 1, 2, 2.5]
        assert alarm.daily()[-1] == island.deploy("clock", Clock).now()
    assert caplog.messages == []


def test_a_timer_that_advance_has_passed_warns(
    island: LocalIsland, caplog: pytest.LogCaptureFixture
) -> None:
    island.actors("alarms", Alarm)[1].by_the_real_clock(1)
    island.advance(timedelta(minutes=2))
    assert caplog.messages == []
    island.actors("alarms")[1].by_the_real_clock(2)
    island.advance(10)
    assert ["context().now" in message for message in caplog.messages] == [True]


@pytest.mark.parametrize("deletes_first", [False, True])
def test_a_timer_after_delete_warns(
    island: LocalIsland, caplog: pytest.LogCaptureFixture, deletes_first: bool
) -> None:
    island.actors("alarms", Alarm)[1].set_and_delete(deletes_first)
    assert sum("never fires" in message for message in caplog.messages) == deletes_first


@pytest.mark.parametrize(
    ("order", "notes"),
    [("cancel", []), ("replace", ["new"]), ("cancel another", ["old"]), ("delete", None)],
)
@pytest.mark.parametrize("verb", ["after", "every"])
def test_a_migration_withdraws_the_timer_that_loads_the_actor(
    island: LocalIsland, verb: str, order: str, notes: list[str] | None
) -> None:
    class Old:
        def start(self) -> None:
            getattr(context(), verb)(100, self.ring, name="timer")

        def ring(self) -> None:
            pass

    class New:
        def note(self, text: str) -> None:
            self.notes.append(text)

        if order != "cancel":

            def ring(self) -> None:
                context().island.counter("rings").increment.send()
                self.note("old")

    def migrate(actor: Any) -> None:
        actor.notes = []
        if order == "delete":
            context().delete()
        elif order == "replace":
            context().after(10, "note", "new", name="timer")
        else:
            context().cancel("timer" if order == "cancel" else "another")

    island.actors("actors", Old)[1].start()
    actors = island.actors("actors", New, migrate=migrate)
    island.advance(150)
    until(lambda: not actors.waiting())
    found = actors.inspect(1)
    assert (found and found.attributes["notes"]) == notes
    assert island.counter("rings").value() == (notes == ["old"])
    assert actors.status().timers == (notes == ["old"] and verb == "every")


# -- exits ----------------------------------------------------------------------------------------


class Leaving(Fan):
    def leave(self, function: Any) -> None:
        self.ring()
        function()

    async def leave_async(self, function: Any) -> None:
        self.leave(function)


@pytest.mark.parametrize("method", ["leave", "leave_async"])
def test_an_exit_is_an_error_that_names_delete(island: LocalIsland, method: str) -> None:
    from ray.actor import exit_actor

    actor = island.actors("leaving", Leaving)[1]
    for function in (sys.exit, exit_actor):
        with pytest.raises(OperationFailed, match=r"context\(\)\.delete\(\)"):
            getattr(actor, method)(function)
    assert actor.count() == 0


class Parent:
    def remind_child(self) -> None:
        paxos_ray.context().after(1, Parent().remind)

    def remind(self) -> None:
        paxos_ray.context().after(1, self.__ring)

    def __ring(self) -> None:
        self.has_rung = True

    async def start(self) -> None:
        asyncio.create_task(asyncio.sleep(60))  # noqa: RUF006 - this mistake is the subject


def test_a_timer_takes_any_method_of_its_own_actor_only(island: LocalIsland) -> None:
    parents = island.actors("parents", Parent)
    with pytest.raises(paxos_ray.UnknownMethod, match="a method of this actor"):
        parents[1].remind_child()
    parents[1].remind()
    island.advance(1)
    assert parents.inspect(1).attributes == {"has_rung": True}


class Bell:
    def ring(self) -> None:
        self.sound = "soft"


class LoudBell(Bell):
    ring_softly = Bell.ring

    def ring(self) -> None:
        self.sound = "loud"

    def wind(self) -> None:
        paxos_ray.context().after(1, self.ring_softly)


def test_a_timer_calls_an_alias_and_not_the_method_with_its_name(island: LocalIsland) -> None:
    bells = island.actors("bells", LoudBell)
    bells[1].wind()
    island.advance(1)
    assert bells.inspect(1).attributes == {"sound": "soft"}


def test_a_task_that_is_left_behind_warns(
    island: LocalIsland, caplog: pytest.LogCaptureFixture
) -> None:
    island.actors("parents", Parent)[1].start()
    assert "start returned before one of its asyncio tasks" in caplog.text


class Poller:
    @paxos_ray.transient
    def connection(self) -> Any:
        return asyncio.create_task(asyncio.sleep(60))

    async def connect(self) -> None:
        assert self.connection

    async def start(self) -> None:
        asyncio.create_task(self._poll())  # noqa: RUF006 - this mistake is the subject

    async def _poll(self) -> None:
        await asyncio.sleep(60)


def test_an_actors_task_warns_even_alongside_tasks_of_transient_values(
    island: LocalIsland, caplog: pytest.LogCaptureFixture
) -> None:
    poller = island.actors("pollers", Poller)[1]
    poller.connect()
    assert "asyncio tasks" not in caplog.text
    poller.start()
    assert "start returned before one of its asyncio tasks" in caplog.text


class Sharer:
    lock: ClassVar[asyncio.Lock] = asyncio.Lock()

    async def hold(self) -> None:
        from tests.durable import outside

        async with self.lock:
            outside.hold("lock")

    async def wait(self) -> None:
        from tests.durable import outside

        asyncio.get_running_loop().call_soon(outside.event("waits").set)
        async with self.lock:
            pass


def test_actors_that_share_an_asyncio_lock_get_an_error_and_do_not_hang(
    island: LocalIsland,
) -> None:
    sharers = island.actors("sharers", Sharer, hosts=1)
    sharers[1].hold.remote()
    outside.wait("lock")
    waiting = sharers[2].wait.remote()
    outside.wait("waits")
    with pytest.raises(RuntimeError, match=r"hosted\(shared_loop=True\)"):
        sharers[3].wait()
    outside.release("lock")
    waiting.result(SOON_S)


class Table:
    def split(self) -> None:
        rows = numpy.arange(6).reshape(3, 2)
        self.inputs = self.same = rows[:, 0]
        self.labels = rows[:, 1]

    def keep_view(self) -> None:
        self.first = self.labels[:1]


def test_an_array_that_is_stored_alongside_its_view_warns(
    island: LocalIsland, caplog: pytest.LogCaptureFixture
) -> None:
    table = island.actors("tables", Table)[1]
    table.split()
    assert "share memory" not in caplog.text
    table.keep_view()
    assert "`self.labels` and `self.first` share memory" in caplog.text


class Tagged:
    def tag(self, name: str = "", /, **tags: int) -> None:
        self.tags = tags


def test_a_keyword_may_have_the_name_of_a_positional_parameter(island: LocalIsland) -> None:
    actors = island.actors("tagged", Tagged)
    actors[1].tag.send(name=1)
    island.advance(0)
    assert actors.inspect(1).attributes == {"tags": {"name": 1}}
