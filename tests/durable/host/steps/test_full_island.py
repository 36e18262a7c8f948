"""Running steps wait while the island is full."""

import threading
from types import SimpleNamespace

import pytest

import paxos_ray
from paxos_ray.client import steps
from paxos_ray.client.flow_control import FlowControl
from paxos_ray.client.response import Response
from paxos_ray.client.waiting_writes import WaitingWrites
from paxos_ray.durable.workflow_contexts.step import WaitingOutput
from paxos_ray.machines.errors import island_full
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors
from tests.support.soon import SOON_S, until

pytestmark = ignores_unheard_errors

WORK = """
    {prefix}def work():
        from tests.durable import outside
        island = context().island
        outside.hold("work")
        if context()._attempt.is_detached:  # its process learns of a full island a little later
            while not context()._group.full(): threading.Event().wait(0.005)
        {body}
    return await step.options({options})(work)
"""


@pytest.fixture
def waits(monkeypatch):
    """An event that is set when a write was rejected, or output was kept."""
    event = threading.Event()
    postpone = WaitingWrites._postpone
    flush = WaitingOutput.flush
    monkeypatch.setattr(WaitingWrites, "_postpone", lambda *each: postpone(*each) or event.set())
    monkeypatch.setattr(WaitingOutput, "flush", lambda self: flush(self) or event.set())
    return event


def fill(island):
    island.map("ballast").put("a", bytes(3 << 20))
    island.set_quota(1 << 20)


@pytest.fixture
def blocked(island, start, waits):
    """Starts a run whose step finds the island full."""

    def blocked(body, options="", prefix=""):
        run = start(WORK.format(body=body, options=options, prefix=prefix))
        outside.wait("work")
        fill(island)
        outside.release("work")
        assert waits.wait(SOON_S)
        assert run.status().state == "running"
        return run

    return blocked


def finish(island, run):
    island.set_quota(None)
    result = run.result(SOON_S)
    assert [len(each.attempts) for each in run.steps()] == [1]
    return result


@pytest.mark.parametrize("prefix", ["", "async "])
@pytest.mark.parametrize("options", ["", "detached=True"])
def test_output_waits_for_space(island, blocked, options, prefix):
    run = blocked("context().emit(1); context().emit(2)", options, prefix)
    assert run.status().outputs == 0
    finish(island, run)
    assert [each.value for each in run.follow()] == [1, 2]


def test_a_coroutine_that_emits_blocks_no_other_and_its_output_need_not_wait_for_it_to_finish(
    island, blocked
):
    run = blocked("context().emit(1); await hang('emitted')", prefix="async ")
    outside.wait("emitted")
    island.set_quota(None)
    assert next(run.follow(timeout_s=SOON_S)).value == 1


def test_a_checkpoint_waits_for_the_output_before_it(island, blocked):
    body = """context().emit(1); await asyncio.to_thread(context().checkpoint, 1)
        return context().actors.run("a", context().run_id).status().outputs"""
    assert finish(island, blocked(body, prefix="async ")) == 1


@pytest.mark.parametrize("options", ["", "detached=True", "idempotency_keys=False"])
@pytest.mark.parametrize(
    ("write", "read"),
    [
        ("island.list('l').append(1)", lambda island: island.list("l").items()),
        ("island.list('l').append.send(1)", lambda island: island.list("l").items()),
        ("island.queue('q').put(1)", lambda island: [island.queue("q").size()]),
        ("context().actors['b'].add(1)", lambda island: island.actors("orders")["b"].read()),
        ("context().actors['b'].add.send(1)", lambda island: island.actors("orders")["b"].read()),
    ],
)
def test_a_write_waits_for_space_and_is_applied_once(island, blocked, options, write, read):
    finish(island, blocked(write, options))
    island.advance(0)
    assert read(island) == [1]


@pytest.mark.parametrize("how", ["child.start(1).result()", "child(1)"])
def test_the_start_of_a_run_waits_for_space(island, start, waits, how):
    run = start(f"""
        if x: return x
        child = context().actors["b"].place
        def work():
            from tests.durable import outside
            outside.hold("work")
            return {how}
        return await step(work)
    """)
    outside.wait("work")
    fill(island)
    outside.release("work")
    assert waits.wait(SOON_S)
    assert finish(island, run) == 1


class Till:
    def sell(self):
        paxos_ray.context().island.counter("paid").increment()
        self.is_sold = True


def test_a_method_that_is_rerun_after_a_full_island_makes_its_call_once(island, blocked):
    island.counter("paid").increment()
    island.actors("tills", Till, hosts=1)
    finish(island, blocked("island.actors('tills')['a'].sell()"))
    assert island.counter("paid").value() == 2


def test_the_error_of_a_called_run_is_not_a_rejection(start):
    run = start("""
        if x: raise paxos_ray.IslandFull("of another island")
        await step(context().actors["b"].place, 1)
    """)
    with pytest.raises(paxos_ray.IslandFull, match="another"):
        run.result(SOON_S)


def test_calls_and_queries_keep_their_order(island, blocked):
    body = """b = context().actors["b"]
        for n in range(20): b.add.remote(n)
        return list(b.read())"""
    assert finish(island, blocked(body)) == list(range(20))


@pytest.mark.parametrize("body", ["context().emit(1)", "island.list('l').append(1)"])
def test_a_cancellation_ends_the_wait(island, blocked, body):
    run = blocked(f"try: {body}\n        except paxos_ray.TurnCancelled: outside.hold('told')")
    run.cancel()
    outside.wait("told")
    outside.release("told")
    island.set_quota(None)
    island.advance(0)
    assert (run.status().state, run.status().outputs) == ("cancelled", 0)
    assert island.list("l").items() == []


@pytest.mark.parametrize("options", ["", "detached=True"])
def test_a_write_is_applied_once_if_the_host_dies_meanwhile(island, blocked, options):
    run = blocked("island.list('l').append(1)", options)
    island.kill_hosts()
    island.set_quota(None)
    run.result(SOON_S)
    assert island.list("l").items() == [1]


def test_a_task_s_write_waits_while_the_task_waits_for_it(island, waits):
    def task():
        steps.task_of_step.set(lambda: True)
        steps.writes_of_task.set(WaitingWrites())
        unawaited.append(island.list("other").append.remote(1))
        island.list("l").append(1)

    unawaited = []
    fill(island)
    thread = threading.Thread(target=task)
    thread.start()
    until(lambda: unawaited and unawaited[0].done())
    assert isinstance(unawaited[0].error, paxos_ray.IslandFull)
    island.set_quota(None)
    thread.join(SOON_S)
    assert island.list("l").items() == [1]
    assert island._client.flow_control.backlog.calls == 0


@pytest.fixture
def scripted():
    """Writes to one target, whose responses come from the test."""
    state = SimpleNamespace(is_full=False, sent=[], flow_control=FlowControl())
    writes = WaitingWrites(lambda: state.is_full, is_over=bool)

    def add(name):
        response = Response()
        writes.add("target", response, lambda: state.sent.append(name), state.flow_control)
        return response

    state.add = add
    return state


def test_later_writes_wait_behind_a_rejected_one(scripted):
    first = scripted.add("first")
    scripted.is_full = True
    first.set_error(island_full())
    second = scripted.add("second")
    assert scripted.sent == ["first"]
    scripted.is_full = False
    until(lambda: scripted.sent == ["first", "first"])
    first.set_result(1)
    assert scripted.sent == ["first", "first", "second"]
    second.set_result(2)
    assert (first.result(), second.result()) == (1, 2)


def test_writes_are_sent_one_at_a_time_while_the_island_is_known_to_be_full(scripted):
    scripted.is_full = True
    first = scripted.add("first")
    second = scripted.add("second")
    assert scripted.sent == ["first"]
    first.set_result(None)
    assert scripted.sent == ["first", "second"]
    second.set_result(None)


def test_a_rejected_write_is_never_applied_after_a_later_one(scripted):
    put = scripted.add("put")
    delete = scripted.add("delete")
    put.set_error(island_full())
    delete.set_result(None)
    with pytest.raises(paxos_ray.IslandFull, match="a later call"):
        put.result(0)
    assert scripted.sent == ["put", "delete"]
