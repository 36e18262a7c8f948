"""`check_runs` lists exactly the runs that a deployment would stop, and changes nothing."""

import asyncio
import logging
import sys
from concurrent.futures import wait
from typing import Any

import pytest

import paxos_ray
from paxos_ray import check_runs, testing
from paxos_ray.durable.checking import api, dry_runs
from paxos_ray.durable.checking.stored_runs import StoredRuns
from tests.durable import outside
from tests.durable.checking.programs import HEAD, Program, no_effects
from tests.released.contents import module_with
from tests.released.groups import resume
from tests.released.shop import HERE
from tests.support.soon import until

pytestmark = pytest.mark.slow

SHOP = """
@dataclasses.dataclass(frozen=True)
class Line:
    article: str

class Order:
    def __init__(self):
        self.price = 3
        self.lines = DurableList(["rope", "tar"])
        self.stock = DurableDict({"rope": 1, "tar": 2})

    def tell(self, text):
        note(text)

    @workflow
    async def place(self, article):
        await go()
        await step(note, "reserve", Line(article))
        await go()
        await step.options(key="charge")(note, self.price)
        context().actors["clerk"].tell.send("charged")
        context().emit("charged")
        await go()
        await step(note, "ship", self.price)
        await go()

    @workflow
    async def count(self):
        await step(note, list(self.lines), dict(self.stock))
        await asyncio.sleep(60)

    @workflow
    async def repeat(self, round=0):
        await step(note, "round", round, self.price)
        await go()
        self.price += 1
        context().continue_as_new(round + 1)
"""

PLACES = {f"place {signals}": signals for signals in range(4)}
ALL = {*PLACES, "count", "repeat"}
RESERVED = {"place 1", "place 2", "place 3"}
CHARGED = {"place 2", "place 3"}
PRICED = {"place 3", "repeat"}

RESERVE = 'await step(note, "reserve", Line(article))'
SHIP = 'await step(note, "ship", self.price)'

CHANGES: dict[str, tuple[str, str, set[str]]] = {
    "none": ("", "", set()),
    "the inside of a step": ("return values", "return list(values)", set()),
    "another argument": ('"reserve"', '"hold"', RESERVED),
    "the argument of a step with a key": (")(note, self.price)", ")(note, 0)", set()),
    "a new step": (SHIP, f"await step(len, 'a'); {SHIP}", {"place 3"}),
    "a new step behind a patch": (
        RESERVE,
        f"context().patched('check') and await step(len, 'a'); {RESERVE}",
        set(),
    ),
    "a patch the wrong way round": (
        RESERVE,
        f"context().patched('check') or await step(len, 'a'); {RESERVE}",
        RESERVED,
    ),
    "a new step before a wait": (SHIP, f"{SHIP}; await step(len, 'a')", {"place 3"}),
    "a missing step": (RESERVE, "pass", RESERVED),
    "a missing message": ('context().actors["clerk"].tell.send("charged")', "pass", CHARGED),
    "a new message": (SHIP, f"{SHIP}; context().actors['clerk'].tell.send('new')", set()),
    "a new field with a default": ("article: str", "article: str; unit: str = 'm'", set()),
    "a new field without one": ("article: str", "article: str; unit: str", RESERVED),
    "a new parameter": ("place(self, article)", "place(self, article, unit)", set(PLACES)),
    "a missing workflow": ("def count", "def recount", {"count"}),
    "a missing attribute": (SHIP, f"{SHIP}; self.discount", {"place 3"}),
    "an earlier end": (SHIP, f"{SHIP}; return", set()),
    "another argument after a continuation": ('"round", round', '"round", 0', {"repeat"}),
}
"""What is replaced in the source, by what, and the keys of the runs that cannot go on then."""

MIGRATIONS: dict[str, tuple[str, set[str]]] = {
    "order.unit = 'm'": ("", set()),
    "order.price *= 100": ("", PRICED),
    "1 / (order.price - 4)": ("", {"repeat"}),
    "context().key == 'count' and context().delete()": ("", {"count"}),
    "order.lines.append('oil')": ("", {"count"}),
    "order.stock['rope'] = 5": ("", {"count"}),
    "del order.stock['tar']": ("", {"count"}),
    "order.stock['oil'] = 1; del order.stock['oil']": ("", set()),
    "order.lines = DurableList(list(order.lines))": ("", set()),
    "order.price = context().island.counter('three').value()": ("", {"repeat"}),
    "context().after(1, 'tell', 'timer'); context().actors['clerk'].new.send()": (
        "    def new(self): note('new')",
        set(),
    ),
}
"""The body of a migration, what is added to the class, and the keys as above."""


@pytest.fixture
def orders(island: testing.LocalIsland, program: Program) -> Any:
    """A group with a run at each wait."""
    orders = island.actors("orders", program(SHOP).Order, hosts=1)
    island.counter("three").increment(3)
    for key, signals in PLACES.items():
        run = orders[key].place.start("rope")
        for _ in range(signals):
            run.signal("go", None)
    orders["count"].count.start()
    orders["repeat"].repeat.start().signal("go", None)
    island.advance(0)
    return orders


def fates(runs: list[paxos_ray.RunStatus]) -> dict[Any, tuple[str, str | None]]:
    return {run.key: (run.state, None if run.state == "cancelled" else run.error) for run in runs}


def check_and_deploy(island: testing.LocalIsland, cls: type, **options: Any) -> set[Any]:
    """Assert that the check foretells the deployment. Returns the keys of the listed runs."""
    orders = island.actors("orders")
    open_runs = orders.runs(["running", "waiting", "paused"])
    with no_effects(island):
        check = check_runs(orders, cls, **options)
    assert (check.checked, check.unchecked) == (len(open_runs), [])
    assert check.has_passed == (not check.problems)
    island.actors("orders", cls, **options)
    for run in open_runs:
        if not (handle := orders.run(run.key, run.id)).status().has_ended:
            handle.signal("wake up", None)
    island.advance(0, hanging="hold")
    assert fates(check.problems) == fates(orders.runs(["paused", "failed", "cancelled"]))
    return {run.key for run in check.problems}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.usefixtures("orders")
def test_the_check_foretells_a_change(island: Any, program: Program, change: str) -> None:
    old, new, keys = CHANGES[change]
    assert old in HEAD + SHOP
    assert check_and_deploy(island, program((HEAD + SHOP).replace(old, new)).Order) == keys


@pytest.mark.parametrize("body", MIGRATIONS)
@pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")
@pytest.mark.usefixtures("orders")
def test_the_check_foretells_a_migration(island: Any, program: Program, body: str) -> None:
    more, keys = MIGRATIONS[body]
    new = program(f"{SHOP}\n    version = 2\n{more}\ndef migrate(order): {body}")
    assert check_and_deploy(island, new.Order, migrate=new.migrate) == keys


@pytest.mark.usefixtures("orders")
def test_the_replay_gets_the_collections_as_the_migration_has_left_them(
    island: Any, program: Program
) -> None:
    reading = "[*self.lines][:2], {key: self.stock[key] // 10 for key in self.stock}"
    new = program(
        SHOP.replace("list(self.lines), dict(self.stock)", reading)
        + "async def migrate(order):\n"
        + "    order.lines.extend(map(str, range(300)))\n"
        + "    order.stock.update(rope=10, tar=20)"
    )
    assert check_and_deploy(island, new.Order, migrate=new.migrate) == set()


def test_paused_runs_are_checked_with_the_fixed_and_the_earlier_code(
    island: Any, orders: Any, program: Program, caplog: pytest.LogCaptureFixture
) -> None:
    broken = SHOP.replace('"reserve"', '"hold"')
    assert check_and_deploy(island, program(broken).Order) == RESERVED
    assert check_runs(orders, program(SHOP + "    version = 3").Order).has_passed
    assert check_and_deploy(island, program(SHOP).Order) == RESERVED  # it is not deployed again
    assert caplog.text.count("pass downgrade=True") == 2
    assert check_and_deploy(island, program(SHOP).Order, downgrade=True) == set()


def test_a_migration_that_is_still_due_is_applied_too(
    island: Any, orders: Any, program: Program
) -> None:
    second = program(f"{SHOP}    version = 2\ndef migrate(order): order.price *= 100")
    island.actors("orders", second.Order, migrate=second.migrate)
    assert check_and_deploy(island, program(f"{SHOP}    version = 3").Order) == PRICED


def test_a_migration_must_meet_the_new_state_size_limit(orders: Any, program: Program) -> None:
    new = program(f"{SHOP}    version = 2\ndef migrate(order): order.text = 'a' * 2_000")
    check = check_runs(orders, new.Order, migrate=new.migrate, state_bytes=1_000)
    assert {run.key for run in check.problems if "TooLarge" in (run.error or "")} == ALL


@pytest.mark.parametrize(
    "call",
    [
        "context().island.counter('three').increment()",
        "await context().island.counter('three').increment.submit()",
        "await asyncio.to_thread(context().island.map('new').put, 'a', 1)",
        "context().actors['clerk'].tell('called')",
        "context().actors.run('place 0', 'any').retry()",
    ],
)
def test_the_calls_of_a_migration_are_rejected_even_if_it_catches_the_error(
    island: Any, orders: Any, program: Program, call: str
) -> None:
    new = program(
        f"{SHOP}    version = 2\n"
        "async def migrate(order):\n"
        f"    try: context().key == 'count' and {call}\n"
        "    except Exception: pass"
    )
    with no_effects(island):
        check = check_runs(orders, new.Order, migrate=new.migrate)
    assert (check.checked, check.problems, check.has_passed) == (len(ALL) - 1, [], False)
    ((key, (state, error)),) = fates(check.unchecked).items()
    assert (key, state) == ("count", "waiting")
    assert "send a message instead" in (error or "")


@pytest.mark.usefixtures("patient_senders")
def test_the_program_does_not_learn_the_new_methods(orders: Any, program: Program) -> None:
    new = program(
        f"{SHOP}    def new(self): pass\ndef migrate(order): context().actors['clerk'].new.send()"
    )
    assert check_runs(orders, new.Order, migrate=new.migrate).has_passed
    with pytest.raises(paxos_ray.UnknownMethod):
        orders["clerk"].new.send()


def test_nothing_is_logged_of_turns_that_do_not_count(
    island: Any, orders: Any, program: Program, caplog: pytest.LogCaptureFixture
) -> None:
    run = orders["unread"].place.start("tar")
    for name in ("unread", "go", "go", "go"):
        run.signal(name, None)
    island.advance(0)
    new = program(
        SHOP.replace(SHIP, f"{SHIP}; return") + "def migrate(order): 1 / (order.price - 4)"
    )
    with caplog.at_level(logging.WARNING), no_effects(island):
        assert len(check_runs(orders, new.Order, migrate=new.migrate).problems) == 1
    island.advance(0)  # it would warn of a failed message
    assert caplog.text == ""


def test_a_queued_run_only_needs_its_workflow(island: Any, orders: Any, program: Program) -> None:
    queued = orders["place 0"].count.start()
    orders["place 0"].repeat.start()
    new = program(SHOP.replace("def count", "def recount")).Order
    check = check_runs(orders, new)
    assert check.checked == len(ALL) + 2
    assert [(run.key, run.state) for run in check.problems] == [
        ("place 0", "failed"),
        ("count", "paused"),
    ]
    island.actors("orders", new)
    orders.run("place 0", orders.runs()[-1].id).cancel()
    assert until(lambda: queued.status().error) == check.problems[0].error


LIMITED = """
class Job:
    @workflow
    async def work(self, number):
        await step.options(limit="model")(note, number)
        await go()
"""


@pytest.mark.parametrize(
    ("old", "new", "keys"),
    [('limit="model"', "", set()), ("number):", "number, more):", {0, 1, 2})],
)
def test_runs_that_wait_for_limits_are_checked(
    island: Any, program: Program, old: str, new: str, keys: set[int]
) -> None:
    limits = {"model": paxos_ray.Limit(per_minute=1)}
    jobs = island.actors("jobs", program(LIMITED).Job, hosts=1, max_runs=2, limits=limits)
    for key in range(3):
        jobs[key].work.start(key)
        island.advance(0)
    assert "max_runs" in jobs.runs()[0].waits_for
    cls = program(LIMITED.replace(old, new)).Job
    with no_effects(island):
        check = check_runs(jobs, cls)
    assert (check.checked, {run.key for run in check.problems}) == (3, keys)
    island.actors("jobs", cls, max_runs=3)
    for run in jobs.runs():
        jobs.run(run.key, run.id).signal("wake up", None)
    island.advance(0)
    assert fates(check.problems) == fates(jobs.runs(["paused", "failed"]))


def test_failed_runs_are_left_out(island: Any, program: Program) -> None:
    source = "class Job:\n @workflow\n async def work(self): await step(note, 1); 1 / 0"
    jobs = island.actors("jobs", program(source).Job, hosts=1)
    with pytest.raises(ZeroDivisionError):
        jobs["a"].work()
    assert check_runs(jobs, program(source.replace("1)", "2)")).Job) == paxos_ray.RunCheck()


@pytest.mark.parametrize("argument", ["'fit'", "'other'"])
def test_a_detached_step_is_neither_started_nor_stopped(
    island: Any, program: Program, argument: str
) -> None:
    source = """
        class Job:
            @workflow
            async def work(self):
                await step.options(detached=True)(hold, 'fit')
    """
    island.actors("orders", program(source).Job, hosts=1)["a"].work.start()
    outside.wait("fit")
    island.advance(0, hanging="hold")
    new = program(source.replace("'fit'", argument) + "        version = 2").Job
    assert check_and_deploy(island, new) == (set() if argument == "'fit'" else {"a"})


LARGE = """
class Job:
    def __init__(self):
        self.text = "a" * 1_100_000

    @workflow
    async def work(self):
        parts = [await step(bytes, 600_000 + number) for number in range(4)]
        large = await step(bytes, 5 << 20)
        await step(note, len(large), len(parts))
        await go()
"""


@pytest.mark.parametrize(
    ("old", "new", "keys"),
    [("await go()", "return large", set()), ("len(large)", "len(large[1:])", {"a"})],
)
def test_large_states_journals_and_values_are_read_and_none_is_stored(
    island: Any, program: Program, old: str, new: str, keys: set[str]
) -> None:
    jobs = island.actors("orders", program(LARGE).Job, hosts=1, state_bytes=4 << 20)
    jobs["a"].work.start()
    island.advance(0)
    assert check_and_deploy(island, program(LARGE.replace(old, new)).Job) == keys


@pytest.mark.parametrize(
    ("folder", "old", "new", "keys"),
    [
        ("journal-1", "line, 3", "line, 4", set()),
        ("journal-1", "article: str", "article: str; unit: str = 'm'", {"ann"}),
        ("journal-2", "out of order", "broken", set()),
        ("journal-2", '"cleanup"', '"tidy"', {"retried"}),
    ],
)
def test_the_runs_of_earlier_releases_are_checked(
    island: Any, monkeypatch: pytest.MonkeyPatch, folder: str, old: str, new: str, keys: set[str]
) -> None:
    file = HERE / folder / "orders.pickle"
    monkeypatch.setitem(sys.modules, "orders", None)
    resume(island, file, module_with(file=file).Order)
    island.advance(0)
    assert check_and_deploy(island, module_with(old, new, file).Order) == keys


def test_all_runs_are_found_with_few_reads(
    island: Any, program: Program, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = "class Job:\n @workflow\n async def work(self): await step(abs, 1); await go()"
    jobs = island.actors("jobs", program(source).Job, hosts=1)
    for key in range(50):
        jobs[key].work.start()
    island.advance(0)
    reads = []
    read = paxos_ray.Actors._read
    monkeypatch.setattr(api, "_PAGE_RUNS", 20)
    monkeypatch.setattr(jobs, "_read", lambda *a, **k: reads.append(a) or read(jobs, *a, **k))
    check = check_runs(jobs, program(source.replace("1)", "context().key % 2)")).Job)
    assert [run.key for run in check.problems] == list(range(48, -1, -2))
    # The summary, the timers of two clocks, the messages, and two beside each listing.
    assert (check.checked, len(reads)) == (50, 10)


CHANGING = """
class Job:
    def __init__(self):
        self.rounds = DurableDict(done=0)

    @workflow
    async def work(self):
        await step(abs, self.rounds["done"])
        while await go() == "advance":
            await step(abs, -1)
        self.rounds["done"] += 1
        if await go() == "continue":
            context().continue_as_new()
"""


@pytest.mark.parametrize(
    ("signals", "times", "checked", "unchecked"),
    [
        (["advance"], 9, 1, 0),
        ([None, "continue"], 1, 1, 0),
        ([None, "continue"], 9, 0, 1),
        ([None, "end"], 1, 0, 0),
    ],
)
def test_a_run_that_changes_while_it_is_read_is_not_blamed(
    island: Any,
    program: Program,
    monkeypatch: pytest.MonkeyPatch,
    signals: list[str | None],
    times: int,
    checked: int,
    unchecked: int,
) -> None:
    cls = program(CHANGING).Job
    jobs = island.actors("jobs", cls, hosts=1)
    run = jobs["a"].work.start()
    island.advance(0)
    complete = StoredRuns.complete
    changes = [signals] * times

    def complete_and_change(*arguments: Any) -> None:
        complete(*arguments)
        for value in changes.pop() if changes else ():
            run.signal("go", value)
        island.advance(0)

    monkeypatch.setattr(StoredRuns, "complete", complete_and_change)
    check = check_runs(jobs, cls)
    assert (check.checked, check.problems, len(check.unchecked)) == (checked, [], unchecked)


def test_runs_are_read_although_their_slots_move(
    island: Any, orders: Any, program: Program, monkeypatch: pytest.MonkeyPatch
) -> None:
    read_epochs = StoredRuns._epochs

    def read_and_kill(*arguments: Any) -> dict[int, int]:
        epochs = read_epochs(*arguments)
        island.kill_hosts()
        island.advance(0)
        return epochs

    monkeypatch.setattr(StoredRuns, "_epochs", read_and_kill)
    orders.run("count", orders.runs()[1].id).cancel()
    for key in ("place 0", "place 1", "place 2"):
        orders.delete(key, force=True)
    check = check_runs(orders, program(SHOP.replace('"reserve"', '"hold"')).Order)
    assert (check.checked, [run.key for run in check.problems]) == (2, ["place 3"])


def test_a_failed_read_is_raised_and_not_taken_for_a_misfit(
    orders: Any, program: Program, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: Any) -> None:
        raise paxos_ray.NoQuorum("away")

    monkeypatch.setattr(StoredRuns, "items", fail)
    with pytest.raises(paxos_ray.NoQuorum):
        check_runs(orders, program(SHOP).Order)


def test_a_replay_that_hangs_stops_the_check(
    orders: Any, program: Program, monkeypatch: pytest.MonkeyPatch
) -> None:
    def expire_when_it_hangs(outcomes: Any, limit_s: float) -> Any:
        assert limit_s == 0.5
        until(lambda: outcomes[0].done() or outside.event("replay").is_set())
        return wait(outcomes, 0)

    monkeypatch.setattr(dry_runs, "wait", expire_when_it_hangs)
    new = program(SHOP.replace("await asyncio.sleep(60)", "hold('replay')")).Order
    with pytest.raises(paxos_ray.TimedOut, match=r"orders\['count'\].* at \w+\.py:\d+ in \w+\."):
        check_runs(orders, new, timeout_s=0.5)


@pytest.mark.usefixtures("orders")
def test_a_method_that_polls_would_pause(
    island: Any, program: Program, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("paxos_ray.durable.workflows.loop.MAX_CALLBACKS", 1_000)
    new = program(SHOP.replace("await asyncio.sleep(60)", "while True: await asyncio.sleep(0)"))
    assert check_and_deploy(island, new.Order) == {"count"}


def test_finally_blocks_have_run_when_the_check_returns(orders: Any, program: Program) -> None:
    waiting = "try: await asyncio.sleep(60)\n        finally: note(context().is_replaying)"
    check_runs(orders, program(SHOP.replace("await asyncio.sleep(60)", waiting)).Order)
    assert outside.notes[-1] == (True,)


def test_it_can_be_called_in_an_event_loop(orders: Any, program: Program) -> None:
    new = program(f"{SHOP}async def migrate(order): await asyncio.sleep(0); order.price = 0")

    async def main() -> list[paxos_ray.RunCheck]:
        in_thread = await asyncio.to_thread(check_runs, orders, new.Order, migrate=new.migrate)
        return [in_thread, check_runs(orders, new.Order, migrate=new.migrate)]

    for check in asyncio.run(main()):
        assert {run.key for run in check.problems} == PRICED


def test_progress_is_shown(orders: Any, program: Program, monkeypatch: pytest.MonkeyPatch) -> None:
    shown: list[str] = []
    monkeypatch.setattr("rich.console.Console.is_terminal", True)
    monkeypatch.setattr("rich.status.Status.update", lambda _, text: shown.append(text))
    check_runs(orders, program(SHOP.replace('"reserve"', '"hold"')).Order, progress=True)
    assert shown[0] == "runs of 'orders': 1 of 6 checked, 0 could not continue"
    assert shown[-1] == "runs of 'orders': 6 of 6 checked, 3 could not continue"


def test_bad_input_is_rejected(island: Any, orders: Any, program: Program) -> None:
    cls = program(SHOP).Order
    wrong: list[dict[str, Any]] = [
        *({"timeout_s": 0}, {"timeout_s": "long"}, {"migrate": 1}, {"correction": True}),
        *({"args": "ab"}, {"downgrade": "no"}, {"state_bytes": 0}),
    ]
    with no_effects(island):
        for options in wrong:
            with pytest.raises(paxos_ray.InvalidArgument):
                check_runs(orders, cls, **options)
        with pytest.raises(paxos_ray.InvalidArgument, match="takes a group"):
            check_runs("orders", cls)  # type: ignore[arg-type]
        with pytest.raises(paxos_ray.InvalidClass):
            check_runs(orders, "Order")
        with pytest.raises(paxos_ray.InvalidArguments):
            check_runs(orders, cls, args=[1])
    island.retire("orders")
    with pytest.raises(paxos_ray.UnknownObject):
        check_runs(orders, cls)
