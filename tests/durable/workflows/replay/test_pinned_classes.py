"""Each version of the code gets its own classes and files, and loses no field in silence."""

import logging
import sys
from types import ModuleType

import pytest

from paxos_ray import InvalidArguments
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.support.soon import SOON_S, until

pytestmark = [pytest.mark.slow, ignores_unheard_errors]


@pytest.fixture
def deploy(island):
    return lambda module, **options: island.actors("shops", module.Shop, hosts=1, **options)


def begin(shops, key, *args):
    run = shops[key].order.start(*args)
    reaches(run, "waiting")
    return run


def finish(run, value=None):
    run.signal("go", value)
    return run.result(SOON_S)


# -- answers --------------------------------------------------------------------------------------

ANSWERS = """
import enum, typing

class Declined(Exception):
    pass

class {error}(Declined):
    pass

class Role(enum.Enum):
    {first} = 1
    {second} = 2

class Payment(typing.NamedTuple):
    {first}: str
    {second}: str

def value():
    return Payment(payer="ann", payee="bob"), Role.payer

def describe(got):
    payment, role = got
    return type(payment) is Payment, payment.payer, role is Role.payer

def other():
    return context().island.actors("shops")["other"]

def of_call():
    return describe(other().plain())

async def of_awaited_call():
    return describe(await other().plain.remote())

def of_child():
    return describe(other().child(0))

def of_large_child():
    return describe(other().child(5_000_000)[:2])

def of_run():
    return describe(other().child.start(0).result())

def of_output():
    return describe(next(other().child.start(0).follow()).value)

def of_stored_value():
    return describe(other().by_reference().get())

def of_large_map():
    return describe(context().island.large_map("values").get("latest"))

def of_queue():
    queue = context().island.queue("payments", of=tuple[Payment, Role])
    queue.put(value())
    with queue.taking() as item:
        return describe(item.value)

def of_error():
    try:
        other().decline()
    except Declined as error:
        return describe(error.args[0])

def of_failed_child():
    try:
        other().fail()
    except Declined as error:
        return describe(error.args[0])

class Shop:
    def plain(self):
        return value()

    def decline(self):
        raise {error}(value())

    def relay(self):
        return of_call(), of_error()

    @workflow(pinned=True)
    async def child(self, size):
        context().emit(value())
        return (*value(), bytes(size)) if size else value()

    @workflow(pinned=True)
    async def by_reference(self):
        return await step.options(by_reference=True)(value)

    @workflow(pinned=True)
    async def fail(self):
        raise {error}(value())

    @workflow(pinned=True)
    async def order(self, source, detached=False):
        await go()
        once = step.options(attempts=1, detached=detached)
        if source == "in the method":
            try:
                await once(other().decline)
            except Declined:
                return describe(await once(other().plain))
        return await once(SOURCES[source])

SOURCES = {{name: each for name, each in globals().items() if name.startswith("of_")}}
"""
OLD = ANSWERS.format(first="payer", second="payee", error="Expired")
NEW = ANSWERS.format(first="payee", second="payer", error="Stolen")
OWN = True, "ann", True
SOURCES = [
    *("of_call", "of_awaited_call", "of_child", "of_large_child", "of_run", "of_output"),
    *("of_stored_value", "of_large_map", "of_queue", "of_error", "of_failed_child"),
    "in the method",
]


@pytest.mark.parametrize(
    ("source", "detached"), [*((each, False) for each in SOURCES), ("of_error", True)]
)
def test_each_version_gets_its_own_classes(island, program, deploy, caplog, source, detached):
    old = begin(deploy(program(OLD)), "ann", source, detached)
    module = program(NEW)
    new = begin(deploy(module), "bob", source, detached)
    island.large_map("values").put("latest", module.value())
    with caplog.at_level(logging.WARNING, "paxos_ray"):
        assert [finish(old), finish(new)] == [OWN, OWN]
    assert "several classes" not in caplog.text


def test_a_plain_method_gets_its_own_classes(program, deploy):
    assert deploy(program(OLD))["ann"].relay() == (OWN, OWN)


def test_the_program_keeps_its_own_classes(program, deploy):
    module = program(OLD)
    shops = deploy(module)
    shops["ann"].relay()
    assert module.describe(shops["other"].plain()) == OWN


# -- files that functions import ------------------------------------------------------------------

IMPORTING = """
def ask(is_held):
    if is_held:
        hold("busy")
    try:
        import prompts
    except ImportError:
        return "no prompt"
    note("asked", prompts.TEXT)
    return prompts.TEXT

def prepare():
    note("prepared")
    hold("busy")

class Shop:
    def peek(self):
        return ask(False)

    @workflow(pinned={pinned})
    async def order(self, way):
        await go()
        if way in ("after a step", "in the method"):
            await step(prepare)
        if way == "in the method":
            import prompts
            return prompts.TEXT
        return await step.options(attempts=1, detached=way == "detached")(ask, way != "at once")
"""


@pytest.fixture
def prompts(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    (path := tmp_path / "prompts.py").write_text("TEXT = 'old'")
    yield path
    sys.modules.pop("prompts", None)


def change_during(run, way, prompts):
    if way == "at once":
        prompts.write_text("TEXT = 'newer'")
    run.signal("go")
    if way != "at once":
        outside.wait("busy")
        prompts.write_text("TEXT = 'newer'")
        outside.release("busy")


@pytest.mark.parametrize("way", ["at once", "in a step", "after a step", "in the method"])
def test_a_file_that_changes_before_a_deployment_pauses_a_run(program, deploy, prompts, way):
    run = begin(deploy(program(IMPORTING.format(pinned=True))), "ann", way)
    change_during(run, way, prompts)
    assert "the file of `prompts` has changed" in reaches(run, "paused").error
    assert ("asked", "newer") not in outside.notes
    shops = deploy(program(IMPORTING.format(pinned=True)))
    assert [each.misfit for each in shops.move_runs(run).left] == []
    assert run.result(SOON_S) == "newer"
    assert way != "after a step" or outside.notes.count(("prepared",)) == 1


@pytest.mark.parametrize("is_replayed", [False, True])
def test_the_run_continues_with_its_earlier_file(island, program, deploy, prompts, is_replayed):
    run = begin(deploy(program(IMPORTING.format(pinned=True))), "ann", "at once")
    if is_replayed:
        island.kill_hosts()
    change_during(run, "at once", prompts)
    reaches(run, "paused")
    prompts.write_text("TEXT = 'old'")
    run.retry()
    assert run.result(SOON_S) == "old"


def test_a_module_counts_as_it_was_imported(program, deploy, prompts):
    shops = deploy(program(IMPORTING.format(pinned=True)))
    run = begin(shops, "ann", "at once")
    prompts.write_text("TEXT = 'newer'")
    assert shops["bob"].peek() == "newer"
    prompts.write_text("TEXT = 'old'")
    run.signal("go")
    assert "the file of `prompts` has changed" in reaches(run, "paused").error


def test_a_detached_step_fails_instead_of_importing_a_changed_file(program, deploy, prompts):
    run = begin(deploy(program(IMPORTING.format(pinned=True))), "ann", "detached")
    change_during(run, "detached", prompts)
    assert "the file of `prompts` has changed" in reaches(run, "failed").error


def test_a_run_that_is_not_pinned_takes_the_changed_file(program, deploy, prompts):
    run = begin(deploy(program(IMPORTING.format(pinned=False))), "ann", "at once")
    change_during(run, "at once", prompts)
    assert run.result(SOON_S) == "newer"


# -- renamed fields -------------------------------------------------------------------------------

PRICES = """
import pydantic

{head}
    {field}: int = 0

def quote():
    return Price({field}=5)

def refuse():
    raise ValueError(quote())

class Shop:
    def ask(self):
        return quote()

    @workflow(pinned={pinned})
    async def order(self, source, price=None):
        if source == "result":
            price = await step(quote)
        if source == "error":
            try:
                await step.options(attempts=1)(refuse)
            except ValueError as error:
                (price,) = error.args
        if source in ("earlier signal", "unread signal"):
            await context().receive("price" if source == "earlier signal" else "go")
        if source not in ("continued", "started"):
            signal = await go()
        if source == "signal":
            price = signal
        if source == "answer":
            price = await step.options(attempts=1)(context().island.actors("shops")["other"].ask)
        if source == "child":
            child = context().island.actors("shops")["other"].order
            return await step.options(attempts=1)(child, "started", quote())
        if source == "large map":
            values = context().island.large_map("values")
            price = await step.options(attempts=1)(values.get, "price")
        if source == "continuation":
            context().continue_as_new("continued", quote())
        return price and price.{field}
"""
HEADS = {
    "dataclass": "@dataclasses.dataclass\nclass Price:",
    "model": "class Price(pydantic.BaseModel):",
}
RENAMED = "is gone, as after a rename"


@pytest.fixture(params=HEADS)
def prices(request, program):
    head = HEADS[request.param]
    return lambda field, pinned=True: program(PRICES.format(head=head, field=field, pinned=pinned))


def test_a_signal_with_a_renamed_field_is_a_dead_message(prices, deploy):
    old = prices("dollars")
    run = begin(deploy(old), "ann", "signal")
    new = prices("cents")
    shops = deploy(new)
    run.signal("go", new.quote())
    assert RENAMED in until(shops.dead)[0].error
    assert finish(run, old.quote()) == 5


@pytest.mark.parametrize("source", ["answer", "large map"])
def test_a_step_fails_on_a_value_with_a_renamed_field(island, prices, deploy, source):
    run = begin(deploy(prices("dollars")), "ann", source)
    new = prices("cents")
    deploy(new)
    island.large_map("values").put("price", new.quote())
    with pytest.raises(Exception, match=RENAMED):
        finish(run)


@pytest.mark.parametrize(
    "source", ["argument", "result", "error", "earlier signal", "unread signal"]
)
def test_a_run_that_has_a_renamed_field_is_not_moved(island, prices, deploy, source):
    old = prices("dollars")
    run = begin(deploy(old), "ann", source, old.quote() if source == "argument" else None)
    if "signal" in source:
        run.signal("price", old.quote())
        island.advance(0)
    (left,) = deploy(prices("cents")).move_runs(run).left
    assert RENAMED in left.misfit
    if "signal" not in source:
        assert finish(run) == 5


def test_a_continuation_with_a_renamed_field_pauses(prices, deploy):
    run = begin(deploy(prices("dollars")), "ann", "continuation")
    deploy(prices("cents"))
    run.signal("go")
    until(lambda: run.status().state in ("paused", "completed"))
    assert RENAMED in run.status().error
    assert (run.pin(), run.result(SOON_S)) == (1, 5)


def test_a_child_does_not_start_with_a_renamed_field(prices, deploy):
    run = begin(deploy(prices("dollars")), "ann", "child")
    deploy(prices("cents"))
    with pytest.raises(InvalidArguments, match=RENAMED):
        finish(run)


# -- tracebacks and warnings ----------------------------------------------------------------------

FAILING = """
from paxos_ray import context, step, workflow

class Shop:
    @workflow(pinned=True)
    async def order(self):
        await context().receive("go")
        await step.options(attempts=1)(lambda: {work})
"""


def test_a_traceback_of_earlier_code_has_no_lines_of_the_new_file(deploy, tmp_path, monkeypatch):
    def release(work):
        (path := tmp_path / "shop.py").write_text(FAILING.format(work=work))
        monkeypatch.setitem(sys.modules, "shop", module := ModuleType("shop"))
        exec(compile(path.read_text(), str(path), "exec", dont_inherit=True), vars(module))
        return deploy(module)

    old = begin(release("1 / 0"), "ann")
    new = begin(release("[][404]"), "bob")
    for run in (old, new):
        run.signal("go")
    error = reaches(old, "failed").error
    assert 'shop.py (version 1)", line 8, in <lambda>' in error and "[][404]" not in error
    assert "[][404]" in reaches(new, "failed").error


SHARING = """
@dataclasses.dataclass
class Price:
    dollars: int = {dollars}

def shared():
    from tests.durable import outside
    outside.notes.append(Price())
    return outside.notes[0]

class Shop:
    @workflow(pinned=True)
    async def order(self):
        await go()
        price = await step(shared)
        return type(price) is Price, price.dollars
"""


def test_a_class_of_another_version_is_no_second_class(program, deploy, caplog):
    """Such values come from a Ray actor that the runs of several versions use."""
    old = begin(deploy(program(SHARING.format(dollars=1))), "ann")
    new = begin(deploy(program(SHARING.format(dollars=2))), "bob")
    with caplog.at_level(logging.WARNING, "paxos_ray"):
        assert [finish(new), finish(old)] == [(True, 2)] * 2
    assert "several classes" not in caplog.text
