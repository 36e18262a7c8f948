"""A step that changes its actor fails the run, because a replay would miss the change."""

import asyncio
import threading
from dataclasses import dataclass
from functools import cached_property, partial
from operator import delitem, setitem

import pytest

import paxos_ray
from paxos_ray import NotDeterministic, context, step, testing
from paxos_ray.durable.runtime.diagnostics import object_snapshots
from paxos_ray.durable.runtime.diagnostics.object_snapshots import Snapshot
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.support.soon import SOON_S, until

pytestmark = ignores_unheard_errors


class Ledger:
    __slots__ = ("total",)

    def __init__(self):
        self.total = 0

    def add(self, cents):
        self.total += cents


class Client:
    def __init__(self):
        self.session = None

    def __getstate__(self):
        return {"session": None}

    def post(self, cents):
        self.session = threading.Lock()
        return cents


def append(items, cents):
    items.append(cents)


def pay(order, cents):
    order.paid.append(cents)


CHANGES = {
    "method": lambda self: step(self._charge, 250),
    "async method": lambda self: step(self._charge_async, 250),
    "closure": lambda self: step(lambda: pay(self, 250)),
    "default": lambda self: step(lambda paid=self.paid: paid.append(250)),
    "partial": lambda self: step(partial(pay, self), 250),
    "keyword": lambda self: step(pay, order=self, cents=250),
    "key": lambda self: step.options(key="charge")(append, self.paid, 250),
    "built-in method": lambda self: step(self.paid.append, 250),
    "nested argument": lambda self: step(lambda it: it["paid"].append(1), {"paid": self.paid}),
    "object": lambda self: step(self.ledger.add, 250),
    "new attribute": lambda self: step(setattr, self, "is_paid", True),
    "item": lambda self: step(append, self.rows[0], 250),
    "error": lambda self: asyncio.gather(step(self._decline), return_exceptions=True),
    "attempts": lambda self: step.options(attempts=3, pause_s=0)(self._decline),
    "many": lambda self: asyncio.gather(*(step(append, self.paid, n) for n in range(40))),
    "large": lambda self: step(lambda it: it[-1].append(1), [*range(1000), self.paid]),
    "in rows": lambda self: step(
        lambda rows: rows.pop()["paid"].append(1), [{"paid": it} for it in [[]] * 300 + [self.paid]]
    ),
    "one of many rows": lambda self: step(lambda rows: rows[7].update(n=1), self.table.copy()),
    "detached": lambda self: step.options(detached=True)(self._charge, 250),
}


class Order:
    def __init__(self):
        self.paid = []
        self.ledger = Ledger()
        self.client = Client()
        self.table = [{"n": 0} for _ in range(300)]

    @paxos_ray.transient
    def scratch(self):
        return Ledger()

    @cached_property
    def price(self):
        return 250

    def _charge(self, cents):
        self.paid.append(cents)

    async def _charge_async(self, cents):
        self.paid.append(cents)

    def _decline(self):
        self.paid.append(0)
        raise ValueError("declined")

    def _charge_slowly(self):
        from tests.durable import outside

        self.paid.append(250)
        outside.hold("charge")

    def _charge_until_fixed(self):
        from tests.durable import outside

        outside.notes.append(context().call_id)
        if outside.faults:
            self.paid.append(250)

    def _read(self):
        self.scratch.add(1)
        return self.client.post(self.price)

    @paxos_ray.query
    def payments(self):
        return self.paid

    @paxos_ray.workflow
    async def change(self, how, reads=0):
        if how == "item":
            self.rows = paxos_ray.DurableList([[]])
        for _ in range(reads):
            await step(len, [self])
        await CHANGES[how](self)

    @paxos_ray.workflow
    async def slow(self):
        charging = asyncio.create_task(step(self._charge_slowly))
        await context().receive("go")
        await charging

    @paxos_ray.workflow
    async def fixed_later(self):
        await step(self._charge_until_fixed)
        self.paid.append(250)

    @paxos_ray.workflow
    async def correct(self, is_detached):
        async def branch():
            self.paid.append(await step.options(detached=is_detached)(self._read))

        await asyncio.gather(*(branch() for _ in range(20)))
        await step(self.scratch.add, 1)
        await step(append, self.paid.copy(), 1)
        return sum(self.paid)


@pytest.fixture
def island():
    with testing.island(replay=False) as made:
        yield made
    outside.end_test()


@pytest.fixture
def order(island):
    return island.actors("orders", Order, hosts=1)[1]


def assert_fails(run):
    with pytest.raises(NotDeterministic, match="was changed during"):
        run.result(SOON_S)


@pytest.mark.parametrize("how", CHANGES)
def test_a_step_that_changes_its_actor_fails_the_run_and_its_retry(order, how):
    run = order.change.start(how)
    assert_fails(run)
    run.retry()
    assert_fails(run)
    assert order.payments() == []


@pytest.mark.parametrize("how", ["method", "detached"])
def test_an_embedded_island_fails_the_run_too(tmp_path, request, how):
    island = paxos_ray.embed("shop", storage=tmp_path)
    request.addfinalizer(island.shutdown)
    assert_fails(island.actors("orders", Order)[1].change.start(how))


def test_every_step_is_checked(order):
    with pytest.raises(NotDeterministic, match=r"self\.paid was changed during the step _charge"):
        order.change("method", reads=30, timeout_s=SOON_S)


def test_a_retry_does_not_use_the_late_result_of_such_a_step(order):
    run = order.slow.start()
    outside.wait("charge")
    run.signal("go")
    assert_fails(run)
    outside.release("charge")
    until(lambda: run.steps()[0].attempts[0].is_late)
    run.retry()
    assert_fails(run)


def test_a_retry_with_fixed_code_runs_the_step_again(order):
    outside.faults.add("changes")
    run = order.fixed_later.start()
    reaches(run, "failed")
    outside.faults.clear()
    run.retry()
    run.result(SOON_S)
    assert order.payments() == [250]
    first_id, second_id = outside.notes
    assert first_id == second_id


@pytest.mark.parametrize("is_detached", [False, True])
def test_steps_can_read_their_actor_and_change_what_is_not_stored(order, is_detached):
    assert order.correct(is_detached, timeout_s=SOON_S) == 20 * 250


@pytest.mark.parametrize("how", ["method", "detached"])
def test_a_run_from_an_earlier_release_completes(order, how, caplog, monkeypatch):
    monkeypatch.setattr("paxos_ray.durable.workflows.journal.VERSION", 4)
    order.change(how, timeout_s=SOON_S)
    assert ("self.paid was changed" in caplog.text) == (how == "method")


def test_an_array_of_the_actor_is_checked(island):
    numpy = pytest.importorskip("numpy")

    class Model:
        def __init__(self):
            self.weights = numpy.zeros(3)

        @paxos_ray.workflow
        async def train(self, is_copied):
            await step((self.weights.copy() if is_copied else self.weights[1:]).fill, 1)

    model = island.actors("models", Model)[1]
    model.train(True, timeout_s=SOON_S)
    assert_fails(model.train.start(False))


@dataclass
class Line:
    cents: object

    @cached_property
    def text(self):
        return str(self.cents)


class Odd:
    __slots__ = ("unset",)

    def __getattr__(self, name):
        raise RuntimeError(name)


ROW_CHANGES = {
    "value": (lambda: {"a": 1, "b": 2}, lambda row: setitem(row, "b", 3), True),
    "type": (lambda: {"a": 1}, lambda row: setitem(row, "a", True), True),
    "key": (lambda: {"a": 1}, lambda row: setitem(row, "b", row.pop("a")), True),
    "order": (lambda: {"a": 1, "b": 1}, lambda row: setitem(row, "a", row.pop("a")), True),
    "removal": (lambda: {"a": 1}, lambda row: delitem(row, "a"), True),
    "object as key": (lambda: {Ledger(): 1}, lambda row: next(iter(row)).add(1), True),
    "empty list": (list, lambda row: row.append(1), True),
    "list in tuple": (lambda: (1, [2]), lambda row: row[1].clear(), True),
    "equal list": (lambda: [[1]], lambda row: setitem(row, 0, [1]), True),
    "set": (lambda: {1, 2}, lambda row: row.add(3), True),
    "field": (lambda: Line(1), lambda row: setattr(row, "cents", 2), True),
    "list in field": (lambda: Line([]), lambda row: row.cents.append(1), True),
    "slot": (Ledger, lambda row: row.add(1), True),
    "equal number": (lambda: {"a": 0.5}, lambda row: setitem(row, "a", row["a"] * 1), False),
    "restored": (lambda: {"a": 1}, lambda row: (setitem(row, 1, 1), delitem(row, 1)), False),
    "cache": (lambda: Line(1), lambda row: row.text, False),
    "connection": (Client, lambda row: row.post(1), False),
}


def snapshot_of(rows, *options):
    snapshot = Snapshot(Order, *options)
    snapshot.add_call(partial(len, rows), "len")
    return snapshot


@pytest.mark.parametrize("is_mixed", [False, True])
@pytest.mark.parametrize("how", ROW_CHANGES)
def test_many_objects_are_watched_like_a_few(how, is_mixed, monkeypatch):
    make, change, is_change = ROW_CHANGES[how]
    rows = [make() for _ in range(20)]
    if is_mixed:
        rows += rows, rows[7], 1, *(each() for each, _, _ in ROW_CHANGES.values())
    by_columns, limited = snapshot_of(rows), snapshot_of(rows, 0)
    monkeypatch.setattr(object_snapshots, "MIN_ITEMS", 1000)
    walked = snapshot_of(rows)
    assert by_columns.places == limited.places == walked.places
    assert by_columns.size == walked.size
    assert not list(by_columns.changes())
    change(rows[7])
    assert list(by_columns.changes()) == list(walked.changes())
    assert len(list(walked.changes())) == is_change


def test_an_item_that_moves_to_the_next_list_is_a_change():
    rows = [[1] for _ in range(20)]
    snapshot = snapshot_of(rows)
    rows[8].append(rows[7].pop())
    assert [key for key, _ in snapshot.changes()] == [id(rows[7]), id(rows[8])]


def test_an_unreadable_record_does_not_hide_the_others():
    rows = [Odd() for _ in range(20)]
    rows[7].unset = 0
    snapshot = snapshot_of(rows)
    rows[7].unset = 1
    assert [key for key, _ in snapshot.changes()] == [id(rows[7])]


@pytest.mark.parametrize("make", [dict, Line])
def test_many_objects_are_not_read_one_by_one(make, monkeypatch):
    read, values = Snapshot._read, []
    monkeypatch.setattr(Snapshot, "_read", lambda *a: values.append(a) or read(*a))
    assert not list(snapshot_of([make(cents=[n]) for n in range(1000)]).changes())
    assert len(values) < 10
