"""The hook of `hosted(around=…)`."""

import contextlib
import threading

import pytest
import ray

from paxos_ray import InvalidClass, hosted, step, workflow
from tests.support.soon import SOON_S, until

SCOPE = """
    import asyncio, contextlib, contextvars, threading
    import paxos_ray
    from paxos_ray import context, step

    events = []
    current = contextvars.ContextVar("current", default=None)
    local = threading.local()

    @contextlib.contextmanager
    def scope():
        token = current.set(f"VERSION {context().key}")
        local.is_inside = True
        events.append("enter")
        try:
            yield
        except Exception as error:
            events.append(f"saw {error}")
        finally:
            events.append("exit")
            local.is_inside = False
            current.reset(token)

    def look():
        return current.get(), local.is_inside

    async def look_later():
        await asyncio.sleep(0)
        return look()

    @paxos_ray.hosted(around=scope, shared_loop=SHARED)
    class Order:
        def __init__(self):
            self.created = look()
            self.count = 0

        def plain(self):
            return look()

        async def coroutine(self):
            return await look_later()

        @paxos_ray.query
        def read(self):
            return look(), self.created, self.count, getattr(self, "migrated", None)

        def fail(self):
            self.count += 1
            raise ValueError("halfway")

        async def fail_later(self):
            self.fail()

        @paxos_ray.workflow(pinned=True)
        async def place(self, waits=False):
            if waits:
                await context().receive("go")
            detached = step.options(detached=True)
            return current.get(), [
                await step(look),
                await step(look_later),
                await step(lambda: look_later()),
                await detached(look),
                await detached(look_later),
            ]

        @paxos_ray.workflow
        async def count_up(self):
            return await step(context().island.counter("n").increment)

    def mark(order):
        order.migrated = look()
"""


def release(project, version="one", shared=False):
    text = SCOPE.replace("VERSION", version).replace("SHARED", str(shared))
    return project.release({"shop/orders.py": text})


@pytest.mark.parametrize("shared", [False, True])
def test_the_hook_surrounds_each_method_and_step_where_it_runs(island, project, shared):
    module = release(project, shared=shared)
    order = island.actors("orders", module.Order, source=True)["a"]
    inside = "one a", True
    assert order.plain() == order.coroutine() == inside
    assert order.read() == (inside, inside, 0, None)
    assert module.events == ["enter", "exit"] * 4
    module.events.clear()
    assert order.place() == (None, [inside] * 5)
    assert module.events == ["enter", "exit"] * 6  # the lambda has two parts; no replay has one


def test_the_call_of_a_handle_has_no_hook(island, project):
    module = release(project)
    order = island.actors("orders", module.Order, source=True)["a"]
    order.plain()
    module.events.clear()
    assert order.count_up() == 1
    assert module.events == []


@pytest.mark.parametrize("method", ["fail", "fail_later"])
def test_the_hook_sees_an_error_but_cannot_suppress_it(island, project, method):
    module = release(project)
    order = island.actors("orders", module.Order, source=True)["a"]
    with pytest.raises(ValueError, match="halfway"):
        getattr(order, method)()
    assert module.events[-2:] == ["saw halfway", "exit"]
    assert order.read()[2] == 0


def test_a_pinned_run_keeps_its_hook_and_a_migration_has_the_new_one(island, project):
    orders = island.actors("orders", release(project).Order, source=True)
    orders["b"].plain()
    run = orders["a"].place.start(waits=True)
    until(lambda: run.status().state == "waiting")
    module = release(project, "two")
    island.actors("orders", module.Order, source=True, migrate=module.mark)
    run.signal("go")
    assert [value for value, _ in run.result(SOON_S)[1]] == ["one a"] * 5
    assert orders["b"].read() == (("two b", True), ("one b", True), 0, ("two b", True))


def pickled_class(label):
    @contextlib.contextmanager
    def scope():
        threading.current_thread().label = label
        yield

    @hosted(around=scope)
    class Base:
        def label(self):
            return threading.current_thread().label

    @hosted(shared_loop=False)
    class Labelled(Base):
        @workflow
        async def in_step(self):
            return await step.options(detached=True)(lambda: threading.current_thread().label)

    return Labelled


def test_an_inherited_hook_is_part_of_pickled_code(island, caplog):
    actors = island.actors("labels", pickled_class("one"))
    assert actors[1].label() == actors[1].in_step() == "one"
    island.actors("labels", pickled_class("one"))
    assert actors.status().version == 1
    island.actors("labels", pickled_class("two"))
    assert actors[1].label() == actors[1].in_step() == "two"


def test_a_hook_that_fails_at_its_end_undoes_the_turn(island):
    @contextlib.contextmanager
    def transaction():
        yield
        if getattr(threading.current_thread(), "must_fail", False):
            del threading.current_thread().must_fail
            raise ConnectionError("no commit")

    @hosted(around=transaction)
    class Tally:
        count = 0

        def add(self, must_fail):
            self.count += 1
            threading.current_thread().must_fail = must_fail
            return self.count

    tally = island.actors("tallies", Tally)[1]
    with pytest.raises(ConnectionError, match="no commit"):
        tally.add(True)
    assert tally.add(False) == 1


def test_a_hook_must_return_a_context_manager(island):
    @hosted(around=lambda: 7)
    class Wrong:
        def work(self):
            pass

    with pytest.raises(InvalidClass, match="around returned a int"):
        island.actors("wrong", Wrong)[1].work()


def generator():
    yield


@contextlib.asynccontextmanager
async def asynchronous():
    yield


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"around": contextlib.nullcontext()}, r"around=f instead of around=f\(\)"),
        ({"around": "scope"}, "not a str"),
        ({"around": generator}, "mark it with @contextlib.contextmanager"),
        ({"around": asynchronous}, "cannot be async"),
        ({"around": lambda name: None}, "without arguments"),
        ({"shared_loop": "yes"}, "True or False"),
    ],
)
def test_invalid_options_are_rejected_immediately(options, text):
    with pytest.raises(InvalidClass, match=text):
        hosted(**options)


def test_the_decorator_belongs_below_rays_decorator(island):
    class Plain:
        async def thread(self):
            return threading.current_thread().name

    with pytest.raises(InvalidClass, match=r"below @ray\.remote"):
        hosted()(ray.remote(Plain))
    remote = ray.remote(hosted(shared_loop=True)(Plain))
    assert island.actors("plain", remote)[1].thread() == "paxos_ray steps"
