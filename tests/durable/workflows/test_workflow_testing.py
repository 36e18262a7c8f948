"""What a test island does for the authors of workflows."""

from datetime import timedelta

import pytest

import paxos_ray
from paxos_ray import NotDeterministic, testing
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors


IMPORTS = "import datetime, logging, random, time, uuid; from tests.durable import outside\n"


@pytest.fixture(params=[{}, {"reload": True}], ids=["kept", "reloaded"])
def island(request):
    with testing.island(**request.param) as made:
        yield made
    outside.end_test()


def test_a_month_takes_few_entries_and_keeps_sessions(island, start):
    run = start("await asyncio.sleep(30 * 86_400); return await step(note, 1)")
    island.lock("door").acquire()
    island.advance(timedelta(days=30))
    assert run.result(0) == island.counter("after").increment() == 1
    assert island._server.top.entry < 100


@pytest.mark.parametrize("wait", ["child, 1", "child.start(1).result", "lambda: child(1)"])
def test_time_passes_while_a_step_waits_for_a_run(island, start, wait):
    run = start(f"""
        if x: return await asyncio.sleep(100)
        began, child = context().now, context().actors["b"].place
        for _ in range(2): await step({wait})
        return (context().now - began).seconds
    """)
    island.advance(50_000)
    island.kill_hosts()
    island.advance(timedelta(days=1))
    assert run.result(0) == 200


@pytest.mark.parametrize("name", ["hang", "hold"])
def test_time_passes_while_a_step_hangs(island, start, name):
    run = start(f"""
        began = context().now
        try: await step.options(timeout_s=100, attempts=2, pause_s=5)({name}, "a")
        except paxos_ray.TimedOut: await step(note, 1)
        try: await asyncio.wait_for(step({name}, "b"), 1000)
        except TimeoutError: return (context().now - began).seconds
    """)
    island.advance(timedelta(days=1), hanging=name)
    assert run.result(0) == 1205


def test_a_host_dies_at_a_named_step(island, start):
    body = "await step(note, 1); await step.options(key='pay')(note, 2); await step(note, 3)"
    with island.kill_at("pay") as kills:
        start(body)
    assert kills == ["pay"]
    assert outside.notes == [1, 2, 2, 3]
    with pytest.raises(AssertionError, match=r"at typo.*note, pay"), island.kill_at("typo"):
        start(body)


def test_a_host_dies_at_each_step(island, deploy):
    orders = deploy("""
        await step(context().island.counter("sent").increment); count()
        return sum(await asyncio.gather(*(step(note, n) for n in range(12))))
    """)
    with island.kill_at() as kills:
        assert orders["a"].place(timeout_s=SOON_S) == 66
    assert len(kills) == 13
    assert island.counter("sent").value() == 2


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ("time.time(); await context().receive('never')", r"Order.place .*line \d+\) calls time"),
        ("await step(note, 1); datetime.datetime.now().hour < 12", "calls now"),
        ("time.localtime()", "calls localtime"),
        ("random.random()", "calls random"),
        ("random.choice([1])", "calls Random.choice"),
        ("uuid.uuid4()", "calls uuid4"),
        ("self.n = 0; await step(setattr, self, 'n', 1)", "self.n was changed .* step setattr"),
        ("await step(setattr, self, 'n', 1); await asyncio.sleep(1)", "self.n was changed"),
        ("await step(list.append, [], 1)", "an argument of append"),
        ("await step(note, len(outside.notes)); await asyncio.sleep(1)", "step note"),
        ("note(1); return [len(outside.notes)]", r"result\[0\] is 2 instead of 1"),
        ("note(1); context().emit(Declined(len(outside.notes)))", "the output differs"),
        ("note(1); context().actors['b'].add.send(Declined(len(outside.notes)))", "orders.add"),
        ("note(1); self.log.append(len(outside.notes))", r"self.log\[0\] is 2"),
        ("note(1); context().actors['b'].add.send(len(outside.notes))", "message to orders.add"),
    ],
)
def test_a_run_that_is_not_deterministic_fails(island, start, body, text):
    run = start(IMPORTS + body)
    island.advance(1000)
    with pytest.raises(NotDeterministic, match=text):
        run.result(0)
    assert island.actors("orders")["a"].read() == []


@pytest.mark.parametrize(
    "body",
    [
        "logging.warning('hello'); time.gmtime(0); await step(time.time)",
        "if not context().is_replaying: time.time()",
        "self.n = context().random.choice(range(99)), random.Random(1).random(), context().uuid()",
        "context().actors['b'].add.send(Item('x')); context().after(5000, self.add, 1)",
        "items = set(map(Declined, range(30))); context().emit(items)",
        "items = set(map(Declined, range(30))); context().actors['b'].add.send(items)",
        "import attrs; self.n = eval('f()', {'__name__': 'attrs', 'f': time.time_ns})",
    ],
)
def test_a_deterministic_run_passes(island, start, body):
    run = start(f"{IMPORTS}{body}\nawait asyncio.sleep(1); return 1")
    island.advance(1000)
    assert run.result(0) == 1


def test_a_retry_with_another_state_is_not_blamed_on_the_code(island, start):
    run = start("await step(note, len(self.log)); raise Declined")
    island.advance(0)
    island.actors("orders")["a"].add(1)
    run.retry()
    island.advance(0)
    assert "cannot be retried with this code and this state" in run.status().error


@pytest.mark.parametrize("island", [{"replay": False}], indirect=True)
def test_the_replay_can_be_turned_off(start):
    assert [start(IMPORTS + "return note(time.time())").result(SOON_S)] == outside.notes


def test_a_replicated_class_cannot_have_a_workflow():
    class Order:
        @paxos_ray.workflow
        async def place(self): ...

    with pytest.raises(paxos_ray.InvalidClass, match="only durable actors"):
        paxos_ray.replicated(Order)
