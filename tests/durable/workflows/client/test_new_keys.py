"""A retry that goes back to a step whose calls the method has undone."""

import pickle

import pytest

import paxos_ray
from paxos_ray.machines.actors.runs.records import ActorRuns
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.durable.shops import SHOP
from tests.durable.snapshots import restore
from tests.support.soon import SOON_S, until

pytestmark = [pytest.mark.slow, ignores_unheard_errors]

ORDER = """
    reserved = context().island.counter("reserved")
    def reserve():
        reserved.increment()
        note("reserve")
    try:
        await step.options({options})(reserve)
    except Declined:
        await step(reserved.increment, -1)
        raise
"""


def fail(start, body, fault="reserve"):
    outside.faults.add(fault)
    run = start(body)
    reaches(run, "failed")
    outside.faults.clear()
    return run


def assert_needs_choice(run, from_step, listed):
    with pytest.raises(paxos_ray.InvalidArgument, match="new_keys=True") as caught:
        run.retry(from_step=from_step)
    assert listed in str(caught.value)
    assert run.status().state == "failed"


@pytest.mark.parametrize("options", ["", "attempts=2, pause_s=0", "detached=True"])
def test_new_keys_make_the_undone_call_again(island, start, caplog, options):
    run = fail(start, ORDER.format(options=options))
    run.retry(from_step="reserve", new_keys=True)
    run.result(SOON_S)
    assert island.counter("reserved").value() == 1
    assert "not be made again" not in caplog.text


def test_new_keys_stay_the_same_through_a_crash_and_a_plain_retry(island, start):
    body = """
        def reserve():
            context().island.counter("reserved").increment()
            note("reserve")
            hold("reserved")
            note("later")
        await step(reserve)
    """
    run = fail(start, body)
    outside.faults.add("later")
    run.retry(from_step="reserve", new_keys=True)
    outside.wait("reserved")
    restore(island)
    island.kill_hosts()
    outside.release("reserved")
    reaches(run, "failed")
    outside.faults.clear()
    run.retry()
    run.result(SOON_S)
    assert island.counter("reserved").value() == 2


@pytest.mark.parametrize("options", ["", "attempts=2, pause_s=0", "detached=True"])
def test_a_retry_past_held_keys_needs_a_choice(island, start, caplog, options):
    run = fail(start, ORDER.format(options=options))
    assert_needs_choice(run, "reserve", "1 call of 'reserved' by the step reserve")
    run.retry(from_step="reserve", new_keys=False)
    run.result(SOON_S)
    assert island.counter("reserved").value() == 0
    assert "not be made again" not in caplog.text


@pytest.mark.parametrize("call", ["stock(1)", "stock.send(1)", "pay()", "pay.start()"])
@pytest.mark.parametrize("new_keys", [False, True])
def test_calls_of_actors_are_listed_or_made_again(island, shops, start, call, new_keys):
    run = fail(start, f"def reserve(): {SHOP}.{call}; note('reserve')\nawait step(reserve)")
    assert_needs_choice(run, "reserve", "1 call of shops['s'] by the step reserve")
    run.retry(from_step="reserve", new_keys=new_keys)
    run.result(SOON_S)
    island.advance(0)
    assert shops["s"].count() == (2 if new_keys else 1)


def test_a_call_that_was_not_applied_is_not_listed(shops, start, caplog):
    run = fail(start, f"await step({SHOP}.stock, -1)")
    run.retry(from_step=run.steps()[0].id)
    assert "not be made again" not in caplog.text


@pytest.mark.parametrize("new_keys", [False, True])
def test_a_step_that_was_cancelled_alongside_it_counts_too(island, start, new_keys):
    body = """
        reserved = context().island.counter("reserved")
        async def book():
            from tests.durable import outside
            await reserved.increment.remote()
            if outside.faults: await hang("booked")
        def pay():
            from tests.durable import outside
            outside.wait("booked")
            note("pay")
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(step(book))
                group.create_task(step(pay))
        except* Declined:
            await step(reserved.increment, -1)
            raise
    """
    run = fail(start, body, "pay")
    assert_needs_choice(run, "pay", "by the step book")
    run.retry(from_step="pay", new_keys=new_keys)
    run.result(SOON_S)
    assert island.counter("reserved").value() == (1 if new_keys else 0)


def test_only_the_runs_that_the_method_starts_again_are_new(island, shops, start):
    body = f"""
        {SHOP}.pay.start()
        await step(note, "first")
        {SHOP}.pay.start()
        await step.options(key="second")(note, "second")
        {SHOP}.pay.start()
        await step(note, "last")
    """
    run = fail(start, body, "last")
    outside.faults.add("last")
    first = run.steps()[0].id
    assert_needs_choice(run, first, "2 starts of runs of 'shops' by the method")
    for from_step, new_keys, count in [("second", True, 4), (first, False, 4), (first, True, 6)]:
        run.retry(from_step=from_step, new_keys=new_keys)
        island.kill_hosts()
        island.advance(0)
        assert run.status().state == "failed"
        assert shops["s"].count() == count


@pytest.mark.parametrize("version", [1, 4])
def test_a_run_from_an_earlier_release_only_warns(start, caplog, monkeypatch, version):
    monkeypatch.setattr("paxos_ray.durable.workflows.journal.VERSION", version)
    run = fail(start, ORDER.format(options=""))
    run.retry(from_step="reserve")
    assert "1 call of 'reserved' by the step reserve" in caplog.text


def test_a_host_of_an_earlier_release_does_not_go_back_with_the_same_keys(
    island, start, monkeypatch
):
    retry = ActorRuns.retry

    def as_read_by_such_a_host(runs, context, run, may_move, options):
        known = {"from_step": pickle.loads(options)[1].get("from_step", "")}
        retry(runs, context, run, may_move, pickle.dumps(((), known)))

    run = fail(start, ORDER.format(options=""))
    monkeypatch.setattr(ActorRuns, "retry", as_read_by_such_a_host)
    run.retry(from_step="reserve", new_keys=True)
    island.advance(0)
    assert run.status().state == "failed"


def test_new_keys_need_a_step(start):
    run = fail(start, ORDER.format(options=""))
    with pytest.raises(paxos_ray.InvalidArgument, match="from_step"):
        run.retry(new_keys=True)
    assert run.status().state == "failed"


# The actor "a" is the parent.
FAMILY = """
    reserved = context().island.counter("reserved")
    if context().key != "a":
        await step.options(key="reserve")(reserved.increment)
        return await step(note, "reserve")
    place = context().actors["b"].place
    await step.options(key="first")(note, "first")
    try:
        {wait}
    except Declined:
        await step(reserved.increment, -1)
        raise
"""
WAIT = "await step.options(key='wait')"
KEPT_CHILDREN = [
    (f"{WAIT}(place.start().result)", "wait"),
    (f"child = await step(lambda: place.start()); {WAIT}(lambda: child.result())", "wait"),
    (f"{WAIT}(place.options(run_id='fixed').start().result)", "first"),
]


@pytest.mark.parametrize(("wait", "from_step"), KEPT_CHILDREN)
def test_new_keys_are_rejected_until_a_kept_child_is_retried(island, start, wait, from_step):
    run = fail(start, FAMILY.format(wait=wait))
    (child,) = run.children()
    with pytest.raises(paxos_ray.WrongRunState, match=f"reserve of the child '{child.id}'"):
        run.retry(from_step=from_step, new_keys=True)
    assert run.status().state == child.status().state == "failed"
    child.retry(from_step="reserve", new_keys=True)
    run.retry(from_step=from_step, new_keys=True)
    run.result(SOON_S)
    assert island.counter("reserved").value() == 1


def test_the_steps_of_a_kept_child_need_a_choice(start):
    run = fail(start, FAMILY.format(wait=KEPT_CHILDREN[0][0]))
    assert_needs_choice(run, "wait", "the step reserve of the child")
    run.retry(from_step="wait", new_keys=False)
    run.result(SOON_S)


@pytest.mark.parametrize(
    ("wait", "from_step"),
    [
        (f"{WAIT}(place.start().result)", "first"),
        (f"{WAIT}(place)", "wait"),
        (f"{WAIT}(lambda: place.start().result())", "wait"),
    ],
)
def test_children_that_new_keys_replace_are_no_obstacle(island, start, wait, from_step):
    run = fail(start, FAMILY.format(wait=wait))
    outside.faults.add("reserve")
    run.retry(from_step=from_step, new_keys=True)
    until(lambda: len(run.children()) == 2)
    reaches(run, "failed")
    outside.faults.clear()
    run.retry(from_step=from_step, new_keys=True)
    run.result(SOON_S)
    assert island.counter("reserved").value() == 1


SAGA = """
    reserved = context().island.counter("reserved")
    await step.options(key="reserve")(reserved.increment)
    try:
        await step.options(key="charge")(note, "charge")
    except Declined:
        await step.options(key="release", undo=True)(reserved.increment, -1)
        raise
"""


@pytest.mark.parametrize("new_keys", [None, False, True])
def test_going_back_past_an_undo_warns_of_the_kept_steps(start, caplog, new_keys):
    run = fail(start, SAGA, "charge")
    run.retry(from_step="charge", new_keys=new_keys)
    assert "past the undo release, but keeps the step reserve." in caplog.text


def test_going_back_past_an_undo_warns_of_the_kept_starts(shops, start, caplog):
    run = fail(start, f"\n    {SHOP}.pay.start(){SAGA}", "charge")
    run.retry(from_step="reserve")
    assert "past the undo release, but keeps 1 start of a run of 'shops'" in caplog.text


@pytest.mark.parametrize(("from_step", "reserved"), [("reserve", 1), ("release", -1)])
def test_no_undo_is_named_if_no_undone_work_is_relied_on(
    island, start, caplog, from_step, reserved
):
    run = fail(start, SAGA, "charge")
    run.retry(from_step=from_step)
    until(lambda: island.counter("reserved").value() == reserved)
    assert "past the undo" not in caplog.text
