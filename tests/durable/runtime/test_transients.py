"""Transient values after a failed turn, and constants, which survive it and are shared."""

import asyncio
import copy
import gc
import logging
import sys
import weakref

import pytest

from paxos_ray import (
    DurableList,
    InvalidClass,
    TurnCancelled,
    context,
    hosted,
    query,
    step,
    transient,
    workflow,
)
from paxos_ray.durable.runtime import transients
from paxos_ray.durable.unstored import constants
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors
from tests.support.soon import SOON_S, until


def world():
    return sys.modules["tests.durable.outside"]


def built(name, value):
    world().lives.append(name)  # unlike notes, these also come from the process-wide loop
    return value


def builds(name):
    return outside.lives.count(name)


class Refused(Exception):
    pass


class Box:
    def __init__(self, content):
        self.content = content


def execute(self, code):
    scope = {"self": self, "Refused": Refused, "Box": Box, "copy": copy}
    exec(code, scope)
    return scope.get("result")


class Scripted:
    def do(self, code):
        return execute(self, code)

    @query
    def ask(self, code):
        return execute(self, f"result = {code}")

    @query(waits=False)
    def peek(self, code):
        return execute(self, f"result = {code}")

    @query(live=True)
    def watch(self, code):
        return execute(self, f"result = {code}")

    def hold(self, code):
        execute(self, code)
        world().hold("turn")

    @workflow
    async def work(self, code, waits=False):
        result = execute(self, code)
        if waits:
            await context().receive("go")
        return result

    @workflow
    async def work_in_step(self, code):
        return await step(self.do, code)


def fail(method, code):
    with pytest.raises(Refused):
        method(f"{code}\nraise Refused")


# -- values that methods change -------------------------------------------------------------------


class Server(Scripted):
    def __init__(self):
        self.weight = 0

    @transient
    def total(self):
        return built("total", [0])

    @transient
    def connection(self):
        return built("connection", Box([]))

    @transient
    def owner(self):
        return built("owner", Box(self))

    @transient
    def adder(self):
        return self.total.append

    @transient
    def spare(self):
        return []

    def push(self, gradient):
        self.total[0] += gradient
        if "push" in world().faults:
            world().faults.clear()
            raise Refused
        self.weight += self.total.pop()
        self.total.append(0)


@pytest.fixture
def server(island):
    server = island.actors("servers", Server)[1]
    server.do("self.total, self.connection")
    return server


@ignores_unheard_errors
def test_a_retried_message_does_not_see_its_change_to_a_transient(island, server):
    outside.faults.add("push")
    server.push.send(2)
    until(lambda: island.advance(60) or server.ask("self.weight"))
    assert server.ask("self.weight") == 2


@pytest.mark.parametrize(
    "change",
    [
        "self.total[0] += 1",
        "self.total = [1]",
        "self.adder(1)",
        "self.owner.content.total[0] += 1",
        "self.spare[0][0] += 1",
        "import threading; t = threading.Thread(target=lambda: self.adder(1)); t.start(); t.join()",
    ],
)
def test_a_failed_turn_drops_what_it_could_change(server, change):
    server.do("self.adder, self.owner, self.spare.append(self.total)")
    fail(server.do, change)
    server.do("self.adder(5)")
    assert server.ask("self.total, self.spare") == ([0, 5], [])


def test_a_failed_turn_keeps_unrelated_values(server):
    server.do("self.owner")
    fail(server.do, "self.total[0] += 1")
    fail(server.ask, "self.total.append(1)")
    assert server.ask("self.total, self.connection.content, self.owner.content is self") == (
        [0],
        [],
        True,
    )
    assert (builds("connection"), builds("owner")) == (1, 2)


def test_a_turn_that_cannot_be_stored_drops_what_it_used(server):
    with pytest.raises(Exception, match="cannot be pickled"):
        server.do("import threading; self.total[0] += 1; result = threading.Lock()")
    assert server.ask("self.total") == [0]


def test_the_tasks_of_a_dropped_value_end(island):
    class Client:
        @transient
        async def reader(self):
            task = asyncio.create_task(asyncio.Event().wait())
            task.add_done_callback(lambda _: built("ended", None))
            return task

        @transient
        def other(self):
            return []

        async def read(self, fails):
            await self.reader
            if fails:
                raise Refused
            return self.other

    client = island.actors("clients", Client)[1]
    client.read(False)
    with pytest.raises(Refused):
        client.read(True)
    until(lambda: builds("ended"))


def test_a_slow_value_that_is_rebuilt_is_named_once(island, monkeypatch, caplog):
    monkeypatch.setattr(transients, "SLOW_BUILD_S", 0)
    servers = island.actors("servers", Server, hosts=1)
    for key in (1, 2):
        servers[key].do("self.total")
    assert "constant=True" not in caplog.text
    for _ in range(3):
        fail(servers[1].do, "self.total")
    assert caplog.text.count("constant=True") == 1


# -- constants ------------------------------------------------------------------------------------


class Library(Scripted):
    def __init__(self, documents=("a",)):
        self.path = "first"
        self.documents = list(documents)
        self.items = DurableList()
        self.calls = 0

    @transient(constant=True)
    def model(self):
        return built("model", Box(self.path))

    @transient(constant=True)
    def index(self):
        return built("index", Box(sorted(self.documents)))

    @transient(constant=True)
    def view(self):
        return built("view", Box(self.documents))


@pytest.fixture
def libraries(island):
    return island.actors("libraries", Library, hosts=1)


@pytest.fixture
def library(libraries):
    libraries[1].do("pass")
    return libraries[1]


BOTH = "self.model.content, self.index.content"
FIRST = "first", ["a"]


def test_constants_are_built_once(library):
    library.do(f"self.calls += 1; {BOTH}")
    fail(library.do, f"self.calls += 1; {BOTH}")
    fail(library.do, BOTH)
    assert library.work(f"result = {BOTH}") == library.work_in_step(f"result = {BOTH}") == FIRST
    held = library.hold.remote("pass")
    outside.wait("turn")
    assert library.peek(BOTH) == FIRST
    outside.release("turn")
    held.result(SOON_S)
    run = library.work.start("self.calls += 1", waits=True)
    assert library.ask(BOTH) == library.watch(BOTH) == FIRST
    run.signal("go")
    run.result(SOON_S)
    assert library.ask(BOTH) == FIRST
    assert (builds("model"), builds("index")) == (1, 1)


@pytest.mark.parametrize("builder", ["query", "copy", "run", "failed turn"])
def test_whoever_builds_a_constant_shares_it(library, builder):
    if builder == "query":
        library.ask(BOTH)
    elif builder == "run":
        library.work_in_step(BOTH)
    elif builder == "failed turn":
        fail(library.do, BOTH)
    else:
        run = library.work.start("pass", waits=True)
        library.ask(BOTH)
        run.signal("go")
    fail(library.do, "self.calls += 1")
    assert library.ask(BOTH) == FIRST
    assert (builds("model"), builds("index")) == (1, 1)


def test_a_constant_of_immutable_attributes_survives_the_turn_that_built_it(libraries):
    for _ in range(2):  # the actor does not even exist
        fail(libraries[1].do, "self.calls += 1; self.model")
    assert builds("model") == 1


@pytest.mark.parametrize(
    ("builder", "names"),
    [
        (lambda self: 1, ()),
        (lambda self: (self.path, self.size.real), ("path", "size")),
        (lambda self, other=0: (other, self.path), ("path",)),
        (lambda self, other=0: (self, other.path), None),
        (lambda self: vars(self), None),
        (lambda self: lambda: self.path, None),
        (lambda *args: args[0].path, None),
    ],
)
def test_this_pythons_bytecode_shows_what_a_builder_reads(builder, names):
    assert constants._attributes_read(builder.__code__) == names


CHANGE = "self.path = 'second'; self.documents.append('b')"
SECOND = "second", ["a", "b"]
DISCARDS = ["del self.model, self.index", "vars(self).pop('model'), vars(self).pop('index')"]


@ignores_unheard_errors
@pytest.mark.parametrize("discard", ["pass", *DISCARDS])
@pytest.mark.parametrize("method", ["do", "work"])
def test_a_constant_from_undone_changes_is_not_kept(library, method, discard):
    fail(getattr(library, method), f"{CHANGE}; {discard}; {BOTH}")
    assert library.ask(BOTH) == FIRST


def test_a_constant_from_a_cancelled_turn_is_not_kept(libraries, library):
    held = library.hold.remote(f"{CHANGE}; {BOTH}")
    outside.wait("turn")
    assert library.peek(BOTH) == FIRST
    assert libraries.cancel(1)
    outside.release("turn")
    with pytest.raises(TurnCancelled):
        held.result(SOON_S)
    assert library.work(f"result = {BOTH}") == library.ask(BOTH) == FIRST


@pytest.mark.parametrize("discard", DISCARDS)
@pytest.mark.parametrize("method", ["do", "work"])
def test_a_deleted_constant_is_rebuilt(library, method, discard):
    library.do(BOTH)
    fail(library.do, "self.calls += 1")  # the next object has not used the values
    getattr(library, method)(f"{CHANGE}; {discard}")
    assert library.work_in_step(f"result = {BOTH}") == library.ask(BOTH) == SECOND
    assert builds("index") == 2


def test_a_failed_deletion_or_assignment_is_undone(library):
    library.do(BOTH)
    fail(library.do, "del self.index; self.model = Box('assigned')")
    assert (library.ask(BOTH), builds("index")) == (FIRST, 1)
    library.do("self.model = Box('assigned')")
    assert library.work("result = self.model.content") == "assigned"


def test_copies_see_the_constant_of_their_own_state(library):
    library.do(BOTH)
    run = library.work.start(f"{CHANGE}; {DISCARDS[0]}", waits=True)
    assert library.watch(BOTH) == SECOND
    assert library.ask(BOTH) == FIRST
    run.signal("go")
    run.result(SOON_S)
    assert library.ask(BOTH) == SECOND


def test_a_live_query_does_not_share_what_it_builds_from_an_open_run(library):
    library.work.start(CHANGE, waits=True)
    assert library.watch(BOTH) == SECOND
    assert library.ask(BOTH) == FIRST


def test_a_constant_that_holds_an_attribute_never_shows_undone_changes(
    library, monkeypatch, caplog
):
    monkeypatch.setattr(transients, "SLOW_BUILD_S", 0)
    library.do("self.view")
    fail(library.do, CHANGE)
    assert library.ask("self.view.content") == ["a"]
    assert "Build it from a copy" in caplog.text
    library.hold.remote(CHANGE)
    outside.wait("turn")
    assert library.peek("self.view.content") == library.peek("self.view.content") == ["a"]
    assert builds("view") == 3


def test_each_actor_has_its_own_constants(island):
    libraries = island.actors("libraries", Library, auto_create=False, hosts=1)
    assert libraries.create(1, "x").do("result = self.index.content") == ["x"]
    assert libraries.create(2, "y").ask("self.index.content") == ["y"]
    libraries.delete(1)
    assert libraries.create(1, "z").work("result = self.index.content") == ["z"]


def test_a_constant_leaves_memory_with_its_actor(libraries, library):
    library.do("import sys; sys.modules['tests.durable.outside'].notes.append(self.index)")
    index = weakref.ref(outside.notes.pop())
    libraries.delete(1)
    until(lambda: gc.collect() >= 0 and index() is None)


@pytest.mark.parametrize(
    "value", ["Box(self)", "[self.do]", "lambda s=self: s", "{1: self.items}", "iter(self.items)"]
)
def test_a_constant_must_not_refer_to_its_actor(island, value):
    class Holder(Library):
        @transient(constant=True)
        def held(self):
            return execute(self, f"result = {value}")

    holder = island.actors("holders", Holder)[1]
    for code in ("self.held", f"self.model = {value}"):
        with pytest.raises(InvalidClass, match="refers to `self`"):
            holder.do(code)


def test_a_constant_may_hold_handles_and_loggers(island):
    class Holder(Library):
        @transient(constant=True)
        def held(self):
            parts = context().actors[2], context().island.counter("c"), logging.getLogger("x")
            return built("held", (parts, len(self.documents)))

    holder = island.actors("holders", Holder)[1]
    holder.do("self.held")
    holder.work("self.held")
    assert builds("held") == 1


def test_a_constant_works_in_a_plain_or_copied_object(library):
    plain = Library()
    assert plain.index is plain.index
    assert copy.deepcopy(plain).index.content == ["a"]
    assert library.ask("copy.deepcopy(self).model.content") == "first"


def test_a_decorator_without_a_method_is_rejected():
    with pytest.raises(InvalidClass, match="constant=True"):
        transient(True)


class Gateway:
    def __init__(self):
        self.routes = ["a"]

    @transient(constant=True)
    async def client(self):
        await asyncio.sleep(0)
        if "down" in world().faults:
            raise Refused
        return built("client", Box(None))

    @transient(constant=True)
    async def router(self):
        return built("router", Box(list(self.routes)))

    async def route(self, fails=False):
        await self.client
        routes = (await self.router).content
        if fails:
            self.routes = []
            raise Refused
        return routes

    @workflow
    async def work(self):
        return await step(self.route)


def test_an_async_constant_needs_the_shared_loop(island):
    with pytest.raises(InvalidClass, match=r"Gateway\.client .*shared_loop=True"):
        island.actors("gateways", Gateway)

    @hosted(shared_loop=True)
    class SharedGateway(Gateway):
        pass

    gateway = island.actors("gateways", SharedGateway)[1]
    outside.faults.add("down")
    with pytest.raises(Refused):
        gateway.route()
    outside.faults.clear()
    assert gateway.route() == ["a"]
    with pytest.raises(Refused):
        gateway.route(True)
    assert gateway.work() == gateway.route() == ["a"]
    assert (builds("client"), builds("router")) == (1, 1)
