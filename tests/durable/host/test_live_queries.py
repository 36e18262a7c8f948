"""Queries that see the open run of their actor."""

import logging
import math
import sys
from random import Random

import pytest

import paxos_ray
from paxos_ray import Source, testing
from paxos_ray.durable.host.host import Host
from paxos_ray.durable.runtime.observability.marked_output import MarkingBuffer
from paxos_ray.durable.runtime.state import run_copies
from paxos_ray.durable.runtime.state.run_copies import RunCopies
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.machines.actors.runs.values import PLACEHOLDER
from tests.durable import outside
from tests.durable.checking.programs import no_effects
from tests.durable.drawn_progress import lose_commits
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.durable.small_pages import small_pages
from tests.support.soon import SOON_S, until

SOURCE = """
import logging, threading

@dataclasses.dataclass
class Stage:
    {field}: str

class Unloadable:
    def __reduce__(self):
        return int, ("no number",)

def count():
    from tests.durable import outside
    note("count")
    return outside.notes.count(("count",))

class Order:
    def __init__(self):
        self.stage = "new"
        self.log = DurableList(["made"])

    @paxos_ray.query(live=True)
    def {query}(self):
        return self.stage{suffix}

    @paxos_ray.query(live=True)
    def record(self):
        return Stage(self.stage), list(self.log)

    @paxos_ray.query(live=True)
    def size(self):
        return len(self.stage)

    @paxos_ray.query
    def before(self):
        return self.shown

    @property
    def shown(self):
        return [self.stage for _ in "x"][0]

    @paxos_ray.query
    def other(self):
        return len(self.log)

    @paxos_ray.query(live=True)
    async def slowly(self, name):
        await asyncio.to_thread(hold, name)
        return self.stage, list(self.log)

    @paxos_ray.query(live=True)
    def noted(self):
        return note("asked", self.stage)[1]

    @paxos_ray.query(live=True)
    def family(self):
        return self.child.status().key, self.sold.value(), self.ask("child")

    @paxos_ray.query(live=True)
    def meddle(self):
        self.log.append("meddled")

    @paxos_ray.transient
    def lock(self):
        return threading.Lock()

    def wait(self):
        hold("turn")

    def ask(self, key):
        return context().actors[key].now()

    @workflow(pinned={pinned})
    async def place(self, first="placed"):
        self.stage = first
        await step({step}, "placed")
        while (order := await go()) != "end":
            logging.getLogger("shop").warning("got %s", order)
            print("got", order)
            self.stage = order
            self.log.append(order)
            await self.obey(order)
        return self.stage

    @workflow
    async def listen(self):
        while True:
            self.stage = await go()

    async def obey(self, order):
        if order == "fail":
            raise ConnectionError
        if order == "hold":
            await step(hold, "step")
        elif order == "block" and not context().is_replaying:
            hold("method")
        elif order == "count":
            await step(hold, "step")
            self.stage = await step(count)
            await go()
        elif order == "lock":
            self.lock, self.me = self.lock, self
        elif order == "task":
            self.task = asyncio.create_task(context().receive("task"))
            await self.task
            del self.task
        elif order == "large":
            self.data = "x" * (1 << 20)
            await go()
            del self.data
        elif order == "ask":
            own, key = context().actors[context().key], context().key
            note(await step(own.now), await step(context().actors["desk"].ask, key))
        elif order == "unloadable":
            self.value = Unloadable()
        elif order == "family":
            self.child = context().actors["child"].place.start("born")
            self.sold = context().island.counter("sold")
            await step.options(detached=True)(hold, "detached")
        elif order == "again":
            context().continue_as_new("continued")
        elif order == "rewrite":
            self.log[0] = "rewritten"

def rename(order):
    order.log[0] = "migrated"

def other_note(value):
    pass
"""
DEFAULTS = {"field": "name", "query": "now", "suffix": "", "step": "note", "pinned": False}


@pytest.fixture
def release(island, program):
    def deploy(migrates=False, options=None, **changes):
        module = program(SOURCE.format(**DEFAULTS | changes))
        migrate = module.rename if migrates else None
        return island.actors("orders", module.Order, hosts=1, migrate=migrate, **options or {})

    return deploy


@pytest.fixture
def copies(monkeypatch):
    """For each copy of a run so far, whether it has needed a replay."""
    made = []
    make = RunCopies.make

    def counted(self, turn):
        made.append(turn.instance is None)
        return make(self, turn)

    monkeypatch.setattr(RunCopies, "make", counted)
    return made


def begin(orders, *signals, key="ann"):
    run = orders[key].place.start()
    reaches(run, "waiting")
    for signal in signals:
        run.signal("go", signal)
    return orders[key], run


def test_a_live_query_sees_each_signal_before_it(release):
    orders = release()
    assert orders["ann"].now() == "new"
    order, run = begin(orders)
    assert (order.now(), order.before()) == ("placed", "new")
    for number in range(20):
        run.signal("go", number)
        assert order.now() == number
    run.signal("go", "end")
    assert (order.now(), order.before()) == (19, 19)


def test_it_sees_a_signal_whose_event_has_not_reached_the_host(release, monkeypatch):
    order, run = begin(release())
    monkeypatch.setattr("paxos_ray.durable.host.host.Host.on_event", lambda *_: None)
    run.signal("go", "paid")
    assert order.now() == "paid"


def test_it_sees_the_first_lines_of_a_run_that_was_just_started(release):
    order = release()["ann"]
    order.place.start()
    assert order.now() == "placed"


def test_it_sees_a_signal_for_a_run_that_is_still_queued(release, monkeypatch):
    orders = release()
    orders["ann"].wait.send()
    outside.wait("turn")
    run = orders["ann"].listen.start()
    monkeypatch.setattr("paxos_ray.durable.host.host.Host.on_event", lambda *_: None)
    run.signal("go", "paid")
    answer = orders["ann"].now.remote()
    outside.release("turn")
    assert answer.result(SOON_S) == "paid"


@ignores_unheard_errors
@pytest.mark.may_log("ConnectionError")
def test_the_changes_of_a_failed_run_are_gone(release):
    order, run = begin(release(), "paid")
    assert order.record()[1] == ["made", "paid"]
    run.signal("go", "fail")
    assert (order.now(), order.record()[1]) == ("new", ["made"])


def test_it_waits_neither_for_a_step_nor_for_queued_calls(release):
    order, _ = begin(release(), "hold")
    outside.wait("step")
    queued = order.ask.remote("bob")
    assert order.now() == "hold"
    assert not queued.done()


def test_it_waits_for_a_method_that_blocks(release):
    order, _ = begin(release(), "block")
    outside.wait("method")
    answer = order.now.remote()
    assert order.before() == "new"
    assert not answer.done()
    outside.release("method")
    assert answer.result(SOON_S) == "block"


def test_a_step_of_the_run_and_another_actor_can_ask(release):
    _, run = begin(release(), "ask", "end")
    run.result(SOON_S)
    assert ("ask", "ask") in outside.notes


def test_a_continuation_keeps_what_was_seen(release):
    order, _ = begin(release(), "paid", "again")
    assert order.record()[1] == ["made", "paid", "again"]
    until(lambda: order.now() == "continued")


def test_polling_makes_one_copy_for_each_activation(release, copies):
    order, run = begin(release())
    assert {each.result(SOON_S) for each in [order.now.remote() for _ in range(50)]} == {"placed"}
    assert (order.now(), copies) == ("placed", [False])
    run.signal("go", "paid")
    run.signal("go", "sent")
    assert (order.now(), order.now(), copies) == ("sent", "sent", [False, False])


def test_a_sleeping_run_is_replayed_once_and_without_effects(
    island, release, copies, caplog, capfd, monkeypatch
):
    order, run = begin(release(), "paid")
    assert order.now() == "paid"
    island.kill_hosts()
    island.advance(0)
    capfd.readouterr()
    caplog.clear()
    with open(1, "w", closefd=False) as stdout, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", MarkingBuffer(stdout).text)
        order.before()  # this joins the new host
        history = run.history().events
        with no_effects(island):
            answers = [order.record.remote() for _ in range(20)]
            assert [each.result(SOON_S)[1] for each in answers] == [["made", "paid"]] * 20
            assert order.now() == "paid"
    assert copies == [False, True]
    assert (caplog.messages, capfd.readouterr().out, run.history().events) == ([], "", history)
    run.signal("go", "end")
    assert run.result(SOON_S) == "paid"
    assert "got paid" in caplog.messages  # the real replay logs as before


def test_the_replay_reads_every_page_of_the_journal(island, release, copies):
    stages = [letter * 1_000 for letter in "abcdef"]  # too large to be stored inline
    order, _ = begin(release(), *stages)
    assert order.now() == stages[-1]
    island.kill_hosts()
    island.advance(0)
    with small_pages():
        assert order.record()[1] == ["made", *stages]
    assert copies == [False, True]


def test_only_the_replay_is_muted(island, release, caplog, monkeypatch):
    order, _ = begin(release(), "rewrite")  # its replay reads an item, which wakes the host
    assert order.now() == "rewrite"
    island.kill_hosts()
    flush = Host.flush
    flushes = []

    def logged(host, now):
        flushes.append(now)
        logging.getLogger("host").warning("flush %s", now)
        flush(host, now)

    monkeypatch.setattr(Host, "flush", logged)
    assert order.now() == "rewrite"
    *finished, _ = flushes
    assert {f"flush {now}" for now in finished} <= set(caplog.messages)


def test_a_large_value_does_not_count_towards_the_time_of_a_replay(island, release, monkeypatch):
    order = release()["ann"]
    order.listen.start().signal("go", bytes(5 << 20))
    assert order.size() == 5 << 20
    island.kill_hosts()
    turns, times = [], []
    make, arguments = RunCopies.make, ActorClass.arguments

    def loading(code, payload):
        if payload.startswith(PLACEHOLDER):
            times.extend(turn.timed_from for turn in turns)
        return arguments(code, payload)

    monkeypatch.setattr(RunCopies, "make", lambda own, turn: turns.append(turn) or make(own, turn))
    monkeypatch.setattr(ActorClass, "arguments", loading)
    assert order.size() == 5 << 20
    assert set(times) == {math.inf}


def test_no_response_shows_an_activation_whose_commit_is_lost(island, release):
    orders = release()
    orders["bob"].now()  # from now on, this needs no commit
    order, _ = begin(orders, "count")
    outside.wait("step")
    lose_commits(island._hosts, "orders", after=lambda: ("count",) in outside.notes)
    outside.release("step")
    answers = []
    until(lambda: answers.append(order.noted.remote()) or ("asked", 1) in outside.notes)
    for _ in range(3):  # the host confirms later queries
        orders["bob"].now()
    island.kill_hosts()
    assert {each.result(SOON_S) for each in answers} <= {"count", 2}


def test_an_async_query_keeps_its_copy_while_the_run_continues(release):
    order, run = begin(release(), "paid")
    answer = order.slowly.remote("query")
    outside.wait("query")
    run.signal("go", "sent")
    assert order.now() == "sent"
    outside.release("query")
    assert answer.result(SOON_S) == ("paid", ["made", "paid"])


def test_a_query_runs_again_if_the_end_of_the_run_changes_its_items(release):
    order, run = begin(release(), "paid")
    answer = order.slowly.remote("query")
    outside.wait("query")
    run.signal("go", "rewrite")
    run.signal("go", "end")
    run.result(SOON_S)
    outside.release("query")
    assert answer.result(SOON_S) == ("rewrite", ["rewritten", "paid", "rewrite"])


def test_a_query_cannot_change_its_copy(release):
    order, _ = begin(release(), "paid")
    with pytest.raises(paxos_ray.QueryWrites):
        order.meddle()
    assert order.record()[1] == ["made", "paid"]


def test_transient_attributes_are_left_out(release):
    order, _ = begin(release(), "lock")
    assert order.now() == "lock"


def test_only_the_query_fails_if_self_cannot_be_copied(release, copies):
    order, run = begin(release(), "task")
    for _ in range(2):
        with pytest.raises(paxos_ray.CannotSnapshot, match=r"a task .* `self\.task`.*transient"):
            order.now()
    assert len(copies) == 1
    run.signal("task")
    assert order.now() == "task"
    run.signal("go", "end")
    assert run.result(SOON_S) == "task"


def test_a_pickle_that_cannot_be_loaded_is_not_blamed_on_the_stored_state(release):
    order, _ = begin(release(), "unloadable")
    with pytest.raises(paxos_ray.CannotSnapshot, match="its pickle cannot be loaded: ValueError"):
        order.now()


def test_handles_work_in_a_copy_alongside_a_child_and_a_detached_step(island, release):
    orders = release()
    order, _ = begin(orders, "family")
    outside.wait("detached")
    until(lambda: orders["child"].now() == "born")
    assert order.family() == ("child", 0, "born")
    island.kill_hosts()
    assert order.family() == ("child", 0, "born")


def test_a_copy_has_a_limit(release):
    order, run = begin(release(options={"cache_bytes": 2 << 20}), "large")
    with pytest.raises(paxos_ray.TooLarge, match=r"`self\.data`.*cache_bytes, 524,288"):
        order.now()
    run.signal("go")
    assert order.now() == "large"


@pytest.mark.parametrize("how", ["cancel", "delete", "force"])
def test_a_copy_that_hangs_can_be_stopped(release, monkeypatch, how):
    orders = release()
    order, run = begin(orders)
    make = RunCopies.make
    with monkeypatch.context() as patch:
        patch.setattr(RunCopies, "make", lambda *all: outside.hold("copy") or make(*all))
        answer = order.now.remote()
        outside.wait("copy")
    if how == "force":
        run.cancel(force=True)
        reaches(run, "cancelled")
        assert answer.result(SOON_S) == "new"
        return
    if how == "cancel":
        orders.cancel("ann")
    else:
        orders.delete("ann", force=True)
    with pytest.raises(paxos_ray.TurnCancelled):
        answer.result(SOON_S)
    assert order.now() == ("placed" if how == "cancel" else "new")


def test_a_run_that_waits_for_max_runs_has_not_started(release):
    orders = release(options={"max_runs": 1})
    _, first = begin(orders)
    orders["bob"].place.start()
    assert orders["bob"].now() == "new"
    first.signal("go", "end")
    until(lambda: orders["bob"].now() == "placed")


def test_a_sleeping_run_is_replayed_with_new_code_and_its_migration(release):
    order, run = begin(release(), "paid")
    assert order.now() == "paid"
    release(migrates=True, suffix=".upper()")
    assert (order.now(), order.record()[1]) == ("PAID", ["migrated", "paid"])
    assert run.status().version == 1


@pytest.mark.may_log("paused")
def test_code_that_does_not_fit_fails_the_query_until_the_run_is_paused(island, release):
    order, run = begin(release(), "paid")
    assert order.now() == "paid"
    release(step="other_note")
    with pytest.raises(paxos_ray.CannotSnapshot, match=r"cannot be replayed.* the step note"):
        order.now()
    assert run.status().state == "waiting"
    run.signal("go", "sent")
    assert (order.now(), reaches(run, "paused").state) == ("new", "paused")
    island.kill_hosts()
    assert order.now() == "new"


@pytest.mark.parametrize("is_in_memory", [False, True])
def test_a_pinned_run_responds_with_its_code(release, is_in_memory):
    order, run = begin(release(pinned=True), "paid")
    assert order.now() == "paid"
    release(migrates=True, pinned=True, suffix=".upper()", step="other_note")
    if is_in_memory:
        run.signal("go", "paid")
    stage, log = order.record()
    assert (order.now(), stage.name, log[:2]) == ("paid", "paid", ["made", "paid"])
    orders = release(migrates=True, pinned=True, query="newer")
    assert orders["ann"].newer() == "new"


SHOP = """
import dataclasses, paxos_ray

@dataclasses.dataclass
class Stage:
    name: str

class Order:
    stage = Stage("new")

    @paxos_ray.query(live=True)
    def now(self):
        assert type(self.stage) is Stage
        return self.stage, {release}

    @paxos_ray.workflow(pinned=True)
    async def place(self):
        self.stage = Stage("placed")
        await paxos_ray.context().receive("go")
"""


def test_a_pinned_run_from_source_responds_with_the_callers_classes(island, project):
    first = project.release({"shop/orders.py": SHOP.format(release=1)})
    order, _ = begin(island.actors("orders", first.Order, source=Source()))
    second = project.release({"shop/orders.py": SHOP.format(release=2)})
    order = island.actors("orders", second.Order, source=True)["ann"]
    assert order.now() == (second.Stage("placed"), 1)


SHELF = """
from random import Random

def change(shelf, seed):
    random = Random(seed)
    for _ in range(random.randrange(12)):
        key, choice = random.randrange(30), random.random()
        if choice < 0.3:
            shelf.list.append([key])
        elif choice < 0.4 and shelf.list:
            shelf.list.pop(random.choice((0, -1)))
        elif choice < 0.5 and shelf.list:
            shelf.list[key % len(shelf.list)].append(seed)
        elif choice < 0.8:
            shelf.dict[key] = Item(seed)
        elif choice < 0.96:
            shelf.dict.pop(key, None)
        elif choice < 0.98:
            random.choice((shelf.list, shelf.dict)).clear()
        else:
            shelf.list = type(shelf.list)(list(shelf.list)[::2])

@dataclasses.dataclass
class Item:
    seed: int

class Shelf:
    def __init__(self, list_type=DurableList, dict_type=DurableDict):
        self.list = list_type([each] for each in range(10))
        self.dict = dict_type({each: Item(0) for each in range(10)})

    @paxos_ray.query(live=True)
    def contents(self):
        if type(self.dict) is not dict:  # first, while nothing is cached
            found = self.dict.get_many(range(0, 30, 2))
            assert found == {key: item for key, item in self.dict.items() if key % 2 == 0}
            assert self.list.take(range(0, len(self.list), 2)) == self.list[::2]
        items = {key: item.seed for key, item in self.dict.items()}
        return list(reversed(self.list)), list(self.list), len(self.dict), items

    @workflow
    async def fill(self):
        while (seed := await go()) is not None:
            change(self, seed)
"""


@pytest.mark.parametrize("island", [{}, {"reload": True}], indirect=True, ids=["kept", "replayed"])
def test_collections_have_the_changes_of_the_run(island, program, monkeypatch):
    monkeypatch.setattr(run_copies, "_CHANGES_PER_PAGE", 3)
    module = program(SHELF)
    shelf = island.actors("shelves", module.Shelf, hosts=1)[1]
    plain = module.Shelf(list, dict)
    random = Random(1)
    for _ in range(3):
        run = shelf.fill.start()
        for seed in random.sample(range(1000), 12):
            run.signal("go", seed)
            module.change(plain, seed)
            assert shelf.contents() == plain.contents()
        run.signal("go", None)
        run.result(SOON_S)
        assert shelf.contents() == plain.contents()


@pytest.fixture
def island(request):
    with testing.island(**getattr(request, "param", {})) as made:
        yield made
    outside.end_test()


def test_a_test_island_warns_once_of_an_ordinary_query_that_misses_a_change(
    island, release, caplog
):
    assert island._hosts  # other islands do not look
    caplog.set_level(logging.WARNING, "paxos_ray")
    orders = release()
    orders["bob"].before()
    order, run = begin(orders)
    order.other()
    order.now()
    assert not caplog.messages
    order.before()
    island.kill_hosts()
    run.signal("go", "paid")
    order.now()
    order.before()
    (warning,) = [each for each in caplog.messages if "query" in each]
    assert "the query before reads `self.stage`" in warning
    assert "@paxos_ray.query(live=True)" in warning


def test_invalid_uses_are_rejected():
    with pytest.raises(paxos_ray.InvalidClass, match="live must be True or False, not 1"):
        paxos_ray.query(live=1)
    with pytest.raises(paxos_ray.InvalidClass, match=r"Tally\.total has live=True.*remove"):

        @paxos_ray.replicated
        class Tally:
            @paxos_ray.query(live=True)
            def total(self):
                return 0


def test_adding_the_option_is_new_code(island, program):
    source = SOURCE.format(**DEFAULTS)
    first = program(source.replace("(live=True)", ""))
    order, _ = begin(island.actors("orders", first.Order, hosts=1))
    assert order.now() == "new"
    island.actors("orders", program(source).Order, hosts=1)
    assert order.now() == "placed"


def test_only_a_live_query_has_another_mark():
    assert vars(paxos_ray.query(live=False)(lambda _: 0)) == {"__paxos_query__": True}
