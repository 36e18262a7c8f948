"""Durable actors by key: calls, states, errors, and slow methods."""

import asyncio
import gc
import os
import sys
import threading
import time
import uuid
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import pydantic
import pytest

import paxos_ray
from paxos_ray import Actors, context, query, testing, transient
from paxos_ray.durable import actors as actors_module
from paxos_ray.durable.runtime import actor_loops, event_loops
from paxos_ray.testing import LocalIsland
from tests.durable import outside
from tests.support.soon import until


def world() -> Any:
    return sys.modules["tests.durable.outside"]


class Refused(Exception):
    pass


@dataclass(frozen=True)
class Article:
    name: str


class Cart:
    def __init__(self, *items: Any) -> None:
        self.items = list(items)
        self.created = (time.time(), uuid.uuid4())

    def add(self, item: Any) -> int:
        self.items.append(item)
        return len(self.items)

    async def add_later(self, item: Any) -> int:
        await asyncio.sleep(0)
        return self.add(item)

    @query
    def read(self) -> list[Any]:
        return self.items

    @query
    async def identity(self) -> Any:
        return context().key, self.created

    @query
    def cheat(self, how: str) -> None:
        if how == "write":
            self.items.append(how)
        elif how == "send":
            context().actors["other"].add.send(how)
        else:
            context().delete()

    def fail(self, error: BaseException) -> None:
        self.items.append("lost")
        context().actors["other"].add.send("lost")
        context().after(0, self.add, "lost")
        raise error

    def spoil(self, how: str) -> Any:
        self.items.append("lost")
        if how == "state":
            self.lock = threading.Lock()
        return {"result": threading.Lock()}.get(how)

    def leave(self) -> int:
        context().delete()
        return len(self.items)

    def hold(self, name: str) -> str:
        world().notes.append(context().call_id)
        self.items.append(name)
        world().hold(name)
        return context().call_id

    async def hold_async(self, name: str) -> None:
        await asyncio.to_thread(world().hold, name)

    async def block_async(self, name: str) -> None:
        world().hold(name)

    def ask(self, *others: Any) -> Any:
        return others[0].ask(*others[1:]) if others else context().key

    async def ask_async(self, *others: Any) -> Any:
        return await others[0].ask_async.remote(*others[1:]) if others else context().key

    def wait(self, timeout_s: int) -> int:
        return timeout_s


@pytest.fixture
def carts(island: LocalIsland) -> Actors[Cart]:
    return island.actors("carts", Cart)


# -- keys -----------------------------------------------------------------------------------------


def test_keys_keep_their_types_and_are_listed_in_order(
    carts: Actors[Cart], monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = [-(2**63), -1, 1, 10, 2**64 - 1, "1", "a", "a\0", "ab", "b", "ü\ud800", uuid.UUID(int=1)]
    assert carts
    assert len(carts) == 0
    assert "a" not in carts
    for key in reversed(keys):
        own_key, _ = carts[key].identity()
        assert own_key == key
    monkeypatch.setattr(actors_module, "PAGE_KEYS", 4)
    assert list(carts) == carts.keys() == keys
    assert len(carts) == 12
    assert carts.count("a") == 3
    assert carts.count("") == 6
    assert carts.count("c") == 0
    assert carts.keys(after=10, limit=2) == [2**64 - 1, "1"]
    assert carts.keys("a", after="a") == ["a\0", "ab"]
    assert carts.keys("a", after="b") == []
    assert list(carts.scan("a")) == ["a", "a\0", "ab"]
    assert 1 in carts and 2 not in carts


def test_bad_keys_are_rejected(carts: Actors[Cart]) -> None:
    for key in ("", "x" * 1025, 2**64, 10**5000, True, 1.0, None, b"a", ("a",)):
        with pytest.raises(paxos_ray.InvalidArgument, match="key must be a text of"):
            carts[key]
    with pytest.raises(paxos_ray.InvalidArgument, match="prefix"):
        carts.keys(1)
    with pytest.raises(paxos_ray.InvalidArgument, match="limit"):
        carts.keys(limit=0)


# -- calls ----------------------------------------------------------------------------------------


def test_all_ways_to_call(carts: Actors[Cart]) -> None:
    async def awaiting() -> list[int]:
        return [await ann.add.remote(5), await (await ann.add_later.submit(6))]

    ann = carts["ann"]
    assert ann.add(1) == 1
    assert ann.add_later(item=2, timeout_s=60) == 2
    assert paxos_ray.typed(ann).add(3) == 3
    assert ann.call(Cart.add_later, 4).result() == 4
    assert asyncio.run(awaiting()) == [5, 6]
    assert ann.wait(timeout_s=0) == 0
    assert ann.read() == [1, 2, 3, 4, 5, 6]
    assert "add_later" in dir(ann)


def test_a_typed_method_matches_the_handle(carts: Actors[Cart]) -> None:
    assert paxos_ray.typed_method(carts["ann"], Cart.add).remote(1).result() == 1
    for wrong in ((carts, Cart.add), (carts["ann"], "add")):
        with pytest.raises(paxos_ray.InvalidArgument, match="a handle and a method"):
            paxos_ray.typed_method(*wrong)


def test_a_query_accepts_only_the_consistency_that_it_has(carts: Actors[Cart]) -> None:
    ann = carts["ann"]
    ann.add(1)
    assert ann.read.options(consistency="linearizable")() == [1]
    for weaker in ("session", "eventual"):
        with pytest.raises(paxos_ray.InvalidArgument, match="always linearizable"):
            ann.read.options(consistency=weaker)


def test_pipelined_calls_and_queries_keep_their_order(carts: Actors[Cart]) -> None:
    calls = [(carts[n % 3].add.remote(n), carts[n % 3].read.remote()) for n in range(90)]
    for n, (added, read) in enumerate(calls):
        assert added.result() == n // 3 + 1
        assert read.result() == list(range(n % 3, n + 1, 3))


def test_values_and_handles_are_kept_and_returned(island: LocalIsland, carts: Actors[Cart]) -> None:
    for item in (Article("rope"), {carts["bob"]}, carts, island.map("prices"), island, "paxos_ray"):
        carts["ann"].add(item)
    island.kill_hosts()
    article, friends, group, prices, same_island, _ = carts["ann"].read()
    assert article == Article("rope")
    assert friends == {carts["bob"]}
    assert friends.pop().add(1) == 1
    assert group["bob"].add(2) == 2
    prices.put("rope", 3)
    assert same_island.map("prices").get("rope") == 3


def test_a_query_cannot_change_anything(island: LocalIsland, carts: Actors[Cart]) -> None:
    for _ in ("a new actor", "one that exists"):
        with pytest.raises(paxos_ray.QueryWrites, match=r"Cart\.cheat"):
            carts["ann"].cheat("write")
        for how in ("send", "delete"):
            with pytest.raises(paxos_ray.NoContext, match="cheat is a query"):
                carts["ann"].cheat(how)
        assert carts["ann"].read() == []
    island.advance(0)
    assert list(carts) == ["ann"]


def test_a_method_that_raises_changes_and_sends_nothing(
    island: LocalIsland, carts: Actors[Cart]
) -> None:
    carts["ann"].add(1)
    for key in ("ann", "new"):
        with pytest.raises(Refused, match="no") as raised:
            carts[key].fail(Refused("no"))
        assert "in fail" in str(raised.value.__cause__)
        assert "runner.py" not in str(raised.value.__cause__)
    with pytest.raises(paxos_ray.PaxosError, match="SystemExit"):
        carts["ann"].fail(SystemExit())
    island.advance(10)
    assert list(carts) == ["ann"]
    assert carts["ann"].read() == [1]


def test_calls_that_cannot_be_stored_are_undone(island: LocalIsland) -> None:
    ann = island.actors("carts", Cart, args=[1], state_bytes=1000)["ann"]
    for call, argument, error, advice in (
        (ann.spoil, "state", paxos_ray.CannotSnapshot, r"`self\.lock`.*transient"),
        (ann.spoil, "result", paxos_ray.OperationFailed, "result cannot be pickled"),
        (ann.add, bytes(1000), paxos_ray.TooLarge, "state_bytes"),
        (ann.add.send, bytes(5 << 20), paxos_ray.TooLarge, "arguments of add"),
        (ann.add, threading.Lock(), paxos_ray.InvalidArguments, "cannot be pickled"),
    ):
        with pytest.raises(error, match=advice):
            call(argument)
        assert ann.read() == [1]


def test_mistakes_are_explained(island: LocalIsland, carts: Actors[Cart]) -> None:
    island.counter("visits").increment(1)
    with pytest.raises(paxos_ray.UnknownMethod, match="no public method 'ad', but add,"):
        carts["ann"].ad(1)
    with pytest.raises(TypeError, match="item"):
        carts["ann"].add()
    with pytest.raises(paxos_ray.UnknownObject, match="pass their class"):
        island.actors("cars")
    for arguments in (("visits",), ("visits", Cart)):
        with pytest.raises(paxos_ray.WrongKind, match="counter"):
            island.actors(*arguments)
    with pytest.raises(paxos_ray.WrongKind, match=r"island\.actors"):
        island.get("carts")
    with pytest.raises(paxos_ray.InvalidArguments, match=r"context\(\)\.key"):
        island.actors("points", Point, args=(1, 2, 3))
    for cls, why in ((Cart(), "need a class"), (Article, "no public method")):
        with pytest.raises(paxos_ray.InvalidClass, match=why):
            island.actors("other", cls)
    for name, value in (
        ("hosts", 0),
        ("hosts", 129),
        ("ray_options", {"max_restarts": 1}),
        ("state_bytes", 1 << 30),
        ("migrate", 1),
        ("args", "ann"),
    ):
        with pytest.raises(paxos_ray.InvalidArgument, match=name):
            island.actors("carts", Cart, **{name: value})
    with pytest.raises(paxos_ray.InvalidArgument, match="use scale"):
        island.actors("carts", hosts=3)


def test_an_actor_is_deleted_by_itself_or_by_others(carts: Actors[Cart]) -> None:
    first = carts["ann"].identity()
    responses = [
        carts["ann"].add.remote(1),
        carts["ann"].leave.remote(),
        carts["bob"].add.remote(1),
    ]
    carts.delete("bob")
    carts.delete("nobody")
    assert [response.result() for response in responses] == [1, 1, 1]
    assert list(carts) == []
    assert carts["bob"].read() == []
    assert carts["ann"].identity() != first


def test_retired_actors_can_be_deployed_again(island: LocalIsland, carts: Actors[Cart]) -> None:
    carts["ann"].add(1)
    carts["ann"].add.send(2)
    island.retire("carts")
    with pytest.raises(paxos_ray.UnknownObject):
        carts["ann"].add(3, timeout_s=outside.LIMIT_S)
    island.actors("carts", Cart)
    assert carts["ann"].add(4, timeout_s=outside.LIMIT_S) == 1
    island.retire("carts")
    assert island.actors("carts", Point)["ann"].move(timeout_s=outside.LIMIT_S) == 1


# -- hosts ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("method", ["hold", "hold_async", "block_async"])
def test_a_slow_method_delays_only_its_own_actor(island: LocalIsland, method: str) -> None:
    carts = island.actors("carts", Cart, hosts=1)
    slow = [getattr(carts[key], method).remote(key) for key in "abc"]
    behind = carts["a"].add.remote(1)
    for key in "abc":
        outside.wait(key)
    others = [carts[n].add_later.remote(n) for n in range(200)]  # some share a slot with them
    assert {response.result(outside.LIMIT_S) for response in others} == {1}
    assert not any(response.done() for response in (*slow, behind))
    for key in "abc":
        outside.release(key)
    assert behind.result() == 1 + (method == "hold")


def test_a_call_whose_host_dies_runs_again_and_counts_once(
    island: LocalIsland, carts: Actors[Cart]
) -> None:
    before = carts["ann"].identity()
    held = carts["ann"].hold.remote("a")
    behind = carts["ann"].add.remote("b")
    outside.wait("a")
    island.kill_hosts()
    until(lambda: len(outside.notes) == 2)
    outside.release("a")
    assert outside.notes == [held.result()] * 2
    assert behind.result() == 2
    assert carts["ann"].identity() == before
    assert carts["ann"].hold("a") != held.result()


@pytest.mark.parametrize("is_message", [False, True])
def test_a_call_that_keeps_killing_its_host_is_given_up(
    island: LocalIsland, is_message: bool
) -> None:
    carts = island.actors("carts", Cart, hosts=1)
    hold = carts["ann"].hold
    response = hold.send.remote("a") if is_message else hold.remote("a")
    for runs in range(10):
        until(lambda: len(outside.notes) > runs or response.error or carts.dead())  # noqa: B023
        if len(outside.notes) == runs:
            break
        assert carts["bob"].add(runs) == runs + 1
        island.kill_hosts()
    assert "its host died" in (carts.dead()[0].error if is_message else str(response.error))
    assert carts["ann"].read() == []


def test_calls_continue_in_a_new_session(island: LocalIsland, carts: Actors[Cart]) -> None:
    carts["ann"].add(1)
    island.end_session()
    for item in (2, 3):
        with suppress(paxos_ray.OutcomeUnknown):
            carts["ann"].add(item)
    carts["ann"].add(4)
    assert carts["ann"].read() in ([1, 4], [1, 2, 4], [1, 3, 4], [1, 2, 3, 4])


def test_scaling_loses_no_call(island: LocalIsland, carts: Actors[Cart]) -> None:
    for hosts in (3, 1):
        responses = [carts[n % 20].add.remote(n) for n in range(100)]
        carts.scale(hosts)
        assert len(carts.status().hosts) == hosts
    assert [response.result() for response in responses] == [6 + n // 20 for n in range(100)]


@pytest.mark.parametrize("method", ["ask", "ask_async"])
def test_a_circle_of_calls_is_named(island: LocalIsland, carts: Actors[Cart], method: str) -> None:
    bob = island.actors("others", Cart)["bob"]
    ask = getattr(carts["ann"], method)
    assert ask(bob, carts[3]) == 3
    with pytest.raises(paxos_ray.CircularCall) as raised:
        ask(bob, carts["ann"], timeout_s=outside.LIMIT_S)
    assert "carts['ann'] -> others['bob'] -> carts['ann']" in str(raised.value)
    with pytest.raises(paxos_ray.CircularCall, match="use send"):
        ask(carts["ann"], timeout_s=outside.LIMIT_S)


# -- transient attributes -------------------------------------------------------------------------


class Pen:
    def __init__(self, lines: list[str]) -> None:
        self.lines = lines
        self.lock = threading.Lock()


class Diary:
    def __init__(self) -> None:
        self.lines: list[str] = []

    @transient
    def pen(self) -> Pen:
        world().notes.append("pen")
        return Pen(self.lines)

    @transient
    async def echo(self) -> Any:
        async def serve() -> None:
            try:
                while True:
                    answers.put_nowait(await questions.get())
            finally:
                world().event("echo ended").set()

        questions = asyncio.Queue()
        answers = asyncio.Queue()
        return questions, answers, asyncio.create_task(serve())

    def write(self, line: str) -> list[str]:
        pen = self.pen
        pen.lines.append(line)
        if line == "undone":
            raise Refused
        return self.lines

    async def shout(self, word: str) -> str:
        questions, answers, _ = await self.echo
        questions.put_nowait(word)
        return await answers.get()

    async def idle(self) -> None:
        pass


def test_a_transient_attribute_is_made_once_for_each_load(island: LocalIsland) -> None:
    diary = island.actors("diaries", Diary)["ann"]
    assert [diary.write("a"), diary.write("b")] == [["a"], ["a", "b"]]
    island.kill_hosts()
    diary.write("c")
    with pytest.raises(TypeError):
        diary.write()  # a failed turn that does not use it
    diary.write("d")
    assert outside.notes == ["pen", "pen"]


def test_a_transient_attribute_never_refers_to_a_state_that_was_undone(island: LocalIsland) -> None:
    diary = island.actors("diaries", Diary)["ann"]
    diary.write("a")
    with pytest.raises(Refused):
        diary.write("undone")
    assert diary.write("b") == ["a", "b"]


@pytest.mark.parametrize("limit", [{"idle_s": 0.001}, {"cache_bytes": 1}])
def test_an_evicted_actor_is_loaded_again(island: LocalIsland, limit: dict[str, Any]) -> None:
    diary = island.actors("diaries", Diary, **limit)["ann"]
    diary.write("a")
    assert diary.shout("hello") == "hello"
    outside.wait("echo ended")
    outside.notes.clear()
    assert diary.write("b") == ["a", "b"]
    assert outside.notes == ["pen"]


def open_files() -> int:
    return len(os.listdir("/dev/fd"))


def test_actors_without_transient_values_share_event_loops(island: LocalIsland) -> None:
    diaries = island.actors("diaries", Diary)
    before = open_files()
    for key in range(50):
        diaries[key].idle()
    assert open_files() - before < 50


def test_an_island_leaves_no_threads_or_loops_behind() -> None:
    testing.island().shutdown()  # starts the thread that all clients share
    threads = set(threading.enumerate())
    files = open_files()
    with testing.island() as island:
        diary = island.actors("diaries", Diary)["ann"]
        carts = island.actors("carts", Cart)
        assert diary.shout("a") == "a"
        assert diary.shout("b") == "b"
        assert carts["bob"].add_later(1) == 1
        held = carts["ann"].hold_async.remote("a")
        outside.wait("a")
    with pytest.raises(paxos_ray.IslandShutDown):
        held.result()
    outside.wait("echo ended")
    outside.release("a")
    until(lambda: threads.issuperset(threading.enumerate()) and open_files() <= files)
    outside.reset()
    gc.collect()


# -- kinds of classes -----------------------------------------------------------------------------


class Point:
    __slots__ = ("x",)

    def __init__(self, x: int = 0) -> None:
        self.x = x

    def move(self) -> int:
        self.x += 1
        return self.x


@dataclass
class Path:
    steps: list[Article] = field(default_factory=list)

    def move(self) -> int:
        self.steps.append(Article("step"))
        return len(self.steps)


class Model(pydantic.BaseModel):
    x: int = 0

    def move(self) -> int:
        self.x += 1
        return self.x


class Tally(dict[str, int]):
    def move(self) -> int:
        self["x"] = self.get("x", 0) + 1
        return self["x"]


class Custom:
    async def __init__(self) -> None:
        self.x = 0
        self.lock = threading.Lock()

    def __getstate__(self) -> dict[str, int]:
        return {"stored": self.x}

    def __setstate__(self, state: dict[str, int]) -> None:
        self.x = state["stored"]
        self.lock = threading.Lock()

    def move(self) -> int:
        with self.lock:
            self.x += 1
        return self.x


def test_classes_of_all_kinds_are_stored(island: LocalIsland) -> None:
    classes = Point, Path, Model, Tally, Custom
    actors = [island.actors(cls.__name__, cls, hosts=1)["a"] for cls in classes]
    assert [actor.move() for actor in actors] == [1] * 5
    island.kill_hosts()
    assert [actor.move() for actor in actors] == [2] * 5


def test_a_transient_attribute_needs_a_dict(island: LocalIsland) -> None:
    class Slotted(Point):
        __slots__ = ()
        lock = transient(lambda self: threading.Lock())

    with pytest.raises(paxos_ray.InvalidClass, match="'__dict__' to its __slots__"):
        island.actors("points", Slotted)


def test_a_limited_number_of_actors_keep_an_event_loop(
    island: LocalIsland, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("paxos_ray.durable.runtime.actor_loops.MAX_KEPT_LOOPS", 2)
    diaries = island.actors("diaries", Diary)
    before = open_files()
    for word in ("first", "second"):
        assert {diaries[key].shout(word) for key in range(40)} == {word}
    until(lambda: open_files() - before < 30)


@pytest.mark.parametrize(
    ("module", "function"), [(actor_loops, "discard"), (event_loops, "_cancel_tasks")]
)
def test_a_dropped_transient_task_is_cancelled_before_it_is_collected(
    island: LocalIsland, monkeypatch: pytest.MonkeyPatch, module: Any, function: str
) -> None:
    original = getattr(module, function)
    task_counts = []

    def collect_first(loop: asyncio.AbstractEventLoop) -> Any:
        gc.collect()
        task_counts.append(len(asyncio.all_tasks(loop)))
        return original(loop)

    monkeypatch.setattr(actor_loops, "MAX_KEPT_LOOPS", 0)
    monkeypatch.setattr(module, function, collect_first)
    island.actors("diaries", Diary)["ann"].shout("word")
    outside.wait("echo ended")
    assert 1 in task_counts


class Chain:
    def pass_on(self, load: bytes, left: int) -> int:
        return context().actors[left].pass_on(load, left - 1) if left else len(load)

    async def exit_beside_another(self) -> None:
        async def leave() -> None:
            sys.exit(3)

        await asyncio.gather(leave(), asyncio.sleep(60))


def test_calls_of_methods_do_not_wait_for_capacity_that_only_they_can_free() -> None:
    with testing.island(limits=paxos_ray.Limits(client_bytes=1_000)) as island:
        chain = island.actors("chain", Chain, hosts=1)
        assert chain["first"].pass_on(bytes(2_000), 3, timeout_s=10) == 2_000


def test_an_actor_continues_after_a_task_has_called_exit(island: LocalIsland) -> None:
    actor = island.actors("chain", Chain)["first"]
    with pytest.raises(paxos_ray.OperationFailed, match="SystemExit"):
        actor.exit_beside_another(timeout_s=10)
    assert actor.pass_on(b"", 0, timeout_s=10) == 0


def test_finding_actors_in_an_event_loop_waits_for_a_slow_island(island, monkeypatch):
    async def answer_late(*_):
        await asyncio.sleep(0.2)

    async def find():
        return other.actors("carts")

    other = island.another_client()
    monkeypatch.setattr("paxos_ray.client.feature_level._check_level", answer_late)
    with pytest.raises(paxos_ray.UnknownObject):
        asyncio.run(find())
