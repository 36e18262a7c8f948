"""`on_failure`: one durable message for each failure of a run."""

from datetime import timedelta
from uuid import UUID

import pytest

import paxos_ray
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.durable.snapshots import restore
from tests.support.soon import SOON_S, until

pytestmark = ignores_unheard_errors

SOURCE = """
def check(fault):
    from tests.durable import outside
    if fault in outside.faults:
        raise ValueError(fault)

def {reserve}():
    note("reserved")

def pay(*notes):
    from tests.durable import outside
    if "slow" in outside.faults:
        hold("paying")
    check("declined")
    return notes

class Order:
    def __init__(self):
        check("no actor")
        self.notes = []

    @paxos_ray.query
    def seen(self):
        return self.notes

    def touch(self):
        self.notes.append("touched")

    @workflow({options})
    async def place(self):
        await step({reserve})
        await asyncio.sleep({sleep})
        return await step(pay, *self.notes)

    {head}(self, run, error):
{body}
"""

NOTE = "note(run.key, run.id, error.splitlines()[-1])"
DECLINED = "ValueError: declined"
MEND = "from tests.durable import outside; outside.faults.discard('declined')"


@pytest.fixture
def code(program):
    def load(*body, head="def _failed", options="on_failure='_failed'", reserve="reserve", sleep=0):
        lines = "\n".join(" " * 8 + line for line in body)
        parts = {"head": head, "options": options, "reserve": reserve, "sleep": sleep}
        return program(SOURCE.format(body=lines, **parts)).Order

    outside.faults.add("declined")
    return load


@pytest.fixture
def deploy(island):
    return lambda cls, **options: island.actors("orders", cls, hosts=1, **options)


def fail(island, orders, key="ann", **options):
    run = orders[key].place.options(run_id="r", **options).start()
    island.advance(0)
    return run


def handled():
    return [note for note in outside.notes if note != ("reserved",)]


def failures(island):
    return island._server.query("orders", "actors.summary").get("failures", 0)


@pytest.mark.parametrize("key", ["änn\ud800", -(1 << 63), UUID(int=7)])
def test_each_failure_is_one_message_and_is_counted(island, code, deploy, key):
    run = fail(island, deploy(code(NOTE)), key)
    island.kill_hosts()
    run.retry()
    island.advance(0)
    assert handled() == [(key, "r", DECLINED)] * 2
    run.delete()
    restore(island)
    assert failures(island) == 2


def test_a_handler_changes_its_actor_and_retries_once_although_it_runs_again(island, code, deploy):
    body = "self.notes.append(context().attempt)", "run.retry()", "check('busy')", MEND
    outside.faults.add("busy")
    orders = deploy(code(*body))
    run = fail(island, orders)
    assert run.status().state == "failed", "the retry was undone with its turn"
    outside.faults.remove("busy")
    island.advance(100)
    assert run.result(SOON_S) == (2,)
    assert outside.notes == [("reserved",)] and orders.dead() == []


@pytest.mark.parametrize("action", ["retry", "delete"])
@pytest.mark.parametrize("first", ["retry", "delete"])
def test_a_handler_does_not_fail_because_an_operator_was_faster(
    island, code, deploy, action, first
):
    orders = deploy(code("hold('handler')", f"run.{action}()"))
    run = orders["ann"].place.start()
    outside.wait("handler")
    outside.faults.clear()
    getattr(run, first)()
    outside.release("handler")
    island.advance(0)
    assert [each.state for each in orders.runs()] == (["completed"] if first == "retry" else [])
    assert orders.status().waiting == 0 and island.messages.dead() == []


def test_a_handler_deletes_its_run_or_retries_it_from_a_step(island, code, deploy):
    body = "run.delete() if self.notes else run.retry(from_step='reserve')", "self.notes.append(1)"
    orders = deploy(code(*body))
    fail(island, orders)
    assert outside.notes == [("reserved",)] * 2 and not list(orders.runs())


def test_a_start_that_is_given_up_is_a_failure(island, code, deploy):
    outside.faults.add("no actor")
    orders = deploy(code(NOTE), attempts=1)
    fail(island, orders)
    (dead,) = orders.dead()
    assert dead.method == "_failed", "the handler needs the actor, too"
    outside.faults.remove("no actor")
    orders.revive()
    island.advance(0)
    assert handled() == [("ann", "r", "ValueError: no actor")]


def test_a_cancelled_run_has_not_failed(island, code, deploy):
    fail(island, deploy(code(NOTE, sleep=60))).cancel()
    island.advance(0)
    assert handled() == [] and failures(island) == 0


def test_a_full_backlog_does_not_reject_the_message(island, code, deploy):
    orders = deploy(code(NOTE, "run.delete()", sleep=60), max_waiting=1)
    fail(island, orders)
    orders["bob"].touch.options(delay_ms=600_000).send()
    island.advance(60_000)
    assert handled() == [("ann", "r", DECLINED)] and not list(orders.runs())


def test_on_a_full_island_a_handler_that_adds_data_waits_for_space(island, code, deploy):
    orders = deploy(code("self.notes.append(error * 9)", MEND, "run.retry()"), attempts=1)
    outside.faults.add("slow")
    run = orders["ann"].place.start()
    outside.wait("paying")
    island.map("ballast").put("all", bytes(1_000_000))
    island.map("ballast").put("more", bytes(100_000))
    island.set_quota(1 << 20)
    until(lambda: island._server.is_full)
    outside.release("paying")
    island.advance(10_000)
    assert (run.status().state, orders.status().waiting) == ("failed", 1)
    island.set_quota(None)
    island.advance(60_000)
    assert len(run.result(SOON_S)) == 1


def test_a_handler_can_be_a_workflow_that_sleeps_before_it_retries(island, code, deploy):
    body = "await asyncio.sleep(60)", "run.retry()"
    orders = deploy(code(*body, head="@workflow\n    async def _failed"), max_runs=1)
    run = fail(island, orders, tenant="acme", tags={"order": "17"})
    (handler,) = orders.runs("waiting")
    assert (handler.method, handler.tenant, handler.tags) == ("_failed", "acme", {})
    outside.faults.clear()
    island.kill_hosts()
    island.advance(timedelta(minutes=1))
    assert run.result(SOON_S) == ()


PINNED = "pinned=True, on_failure='_failed'"


def test_a_pinned_run_is_handled_and_retried_by_its_own_code(island, code, deploy):
    body = "self.notes.append('old')", MEND, "run.retry()"
    run = fail(island, deploy(code(*body, options=PINNED, sleep=60)))
    deploy(code("pass", head="def other", options="", reserve="book"))
    island.advance(60_000)
    assert run.result(SOON_S) == ("old",)
    assert run.status().version == 1


def test_a_handler_that_is_a_workflow_has_the_code_of_its_pinned_run(island, code, deploy):
    head = "@workflow\n    async def _failed"
    fail(island, deploy(code("await step(note, 'old')", head=head, options=PINNED, sleep=60)))
    deploy(code("await step(note, 'new')", head=head, options=PINNED, sleep=60))
    island.advance(60_000)
    until(handled)
    assert handled() == [("old",)]


@pytest.mark.parametrize("head", ["def _failed", "def other"])
def test_old_code_does_not_handle_an_actor_that_new_code_has_changed(island, code, deploy, head):
    fail(island, deploy(code("note('old')", options=PINNED, sleep=60), attempts=1))
    orders = deploy(code("note('new')", head=head, options=""))
    orders["ann"].touch.send()
    island.advance(60_000)
    dead = [each.method for each in orders.dead()]
    assert (handled(), dead) == (([("new",)], []) if head == "def _failed" else ([], ["_failed"]))


def test_a_handler_is_added_and_removed_by_a_deployment(island, code, deploy):
    run = fail(island, deploy(code(NOTE, options="pinned=True", sleep=60)))
    deploy(code(NOTE, options=PINNED, sleep=60))
    island.advance(60_000)
    assert len(handled()) == 1
    orders = deploy(code(NOTE, options=""))
    reaches(fail(island, orders, "bob"), "failed")
    assert len(handled()) == 1 and run.status().state == "failed"


@pytest.mark.parametrize(
    ("parts", "error"),
    [
        ({"head": "def other"}, "but the methods of Order are other, place"),
        ({"head": "@paxos_ray.query\n    def _failed"}, "is a query"),
        ({"options": "on_failure='touch'"}, r"def touch\(self, run, error\)"),
        ({"head": "@workflow(on_failure='_failed')\n    async def _failed"}, "leads back"),
        ({"options": "on_failure=print"}, "must be the name of a method"),
    ],
)
def test_an_invalid_handler_is_rejected(island, code, deploy, parts, error):
    with pytest.raises(paxos_ray.InvalidClass, match=error):
        deploy(code("pass", **parts))
    with pytest.raises(paxos_ray.UnknownObject):
        island.actors("orders")


class Caller:
    @paxos_ray.workflow
    async def order(self):
        child = paxos_ray.context().island.actors("orders")["ann"].place.start()
        await paxos_ray.context().receive("go")
        try:
            await paxos_ray.step(child.result)
        except ValueError as error:
            return str(error)


def test_a_child_that_its_handler_deletes_stays_while_its_parent_can_ask_for_it(
    island, code, deploy
):
    cls = code("run.delete()")
    deploy(cls)
    parent = island.actors("callers", Caller, hosts=1)[0].order.start()
    island.advance(0)
    orders = deploy(cls, keep_failed_runs_s=1_000)  # its sweep must not undo the deletion
    island.advance(0)
    restore(island)
    parent.signal("go")
    assert parent.result(SOON_S) == "declined"
    island.advance(10)
    assert not list(orders.runs())


def test_a_retry_takes_back_a_deletion_that_waits_for_the_parent(island, code, deploy):
    orders = deploy(code("run.delete()"))
    parent = island.actors("callers", Caller, hosts=1)[0].order.start()
    island.advance(0)
    outside.faults.clear()
    (child,) = orders.runs()
    orders.run(child.key, child.id).retry()
    parent.signal("go")
    island.advance(10)
    assert [each.state for each in orders.runs()] == ["completed"]


def test_a_handler_does_not_bring_back_the_child_of_a_cancelled_parent(island, code, deploy):
    body = "await asyncio.sleep(60)", "run.retry()"
    orders = deploy(code(*body, head="@workflow\n    async def _failed"))
    parent = island.actors("callers", Caller, hosts=1)[0].order.start()
    island.advance(0)
    parent.cancel(children=True)
    outside.faults.clear()
    island.advance(60_000)
    (child,) = orders.runs(method="place")
    assert child.state == "failed"
    orders.run(child.key, child.id).retry()
    assert orders.run(child.key, child.id).result(SOON_S) == ()


def test_cancelling_a_failed_run_stops_its_handlers_retries(island, code, deploy):
    body = "await asyncio.sleep(60)", "run.retry()"
    run = deploy(code(*body, head="@workflow\n    async def _failed"))["a"].place.start()
    island.advance(0)
    assert not run.cancel()
    island.advance(60_000)
    assert len(run.steps()[-1].attempts) == 1
    run.retry()  # it fails again, and its handler is in charge again
    island.advance(0)
    outside.faults.clear()
    island.advance(60_000)
    assert run.status().state == "completed"


def test_a_handler_does_not_undo_a_cancellation_that_a_failure_has_overtaken(island, code, deploy):
    orders = deploy(code(MEND, "run.retry()", sleep="hold('method') or check('declined') or 0"))
    run = orders["a"].place.start()
    outside.wait("method")
    assert run.cancel()
    outside.release("method")
    until(lambda: not outside.faults)
    island.advance(0)
    assert run.status().state == "failed"
