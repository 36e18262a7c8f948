"""A replay compares the objects among the arguments of steps, and names one that differs."""

import dataclasses
import sys
import time

import pytest

import paxos_ray
from paxos_ray import testing
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.replay import field_digests
from paxos_ray.durable.workflows.replay.history import History
from tests.durable import outside
from tests.durable.runs import reaches
from tests.support.soon import SOON_S, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError"),
]

PROGRAM = """
import attrs, collections, datetime, pydantic, time, types, uuid
from tests.durable import outside
{cart}
def charge(amount, cart): return note("charged")
{body}
return await context().receive("go")
"""

DATACLASS = "@dataclasses.dataclass\nclass Cart:\n    id: object\n    more: object = None"
PLAIN = "class Cart:\n    def __init__(self, id): self.id = id"
CARTS = {
    "dataclass": DATACLASS,
    "attrs": "@attrs.define\nclass Cart:\n    id: int",
    "pydantic": "class Cart(pydantic.BaseModel):\n    id: int",
    "namespace": "Cart = types.SimpleNamespace",
}
FIRST = "for id in (1, 2)[{}:][:1]: "


@pytest.fixture
def island():
    """As a real one, it lets a method read the clock."""
    with testing.island(replay=False) as made:
        yield made
    outside.end_test()


@pytest.fixture
def code(deploy):
    return lambda body, cart=DATACLASS: deploy(PROGRAM.format(cart=cart, body=body))


@pytest.fixture
def begin(code):
    def begin(*program):
        run = code(*program)["a"].place.start()
        until(lambda: run.status().waits_for == "the signal 'go'")
        return run

    return begin


def error_of(run):
    run.signal("go", "done")
    until(lambda: run.status().state in ("paused", "failed", "completed"))
    assert run.status().state == "paused"
    return run.status().error


def goes_on(run):
    run.signal("go", "done")
    until(lambda: run.status().state in ("paused", "failed", "completed"))
    return run.status().error is None


@pytest.mark.parametrize("kind", CARTS)
def test_new_code_that_skips_a_record_pauses_the_run(island, code, begin, kind):
    body = FIRST + "await step(charge, 5, Cart(id=id))"
    run = begin(body.format(0), CARTS[kind])
    orders = code(body.format(1), CARTS[kind])
    (problem,) = paxos_ray.check_runs(orders, sys.modules["orders"].Order).problems
    assert problem.error == error_of(run)
    assert ".id in the argument `cart` differs" in problem.error
    code(body.format(0) + "; 'mended'.upper()", CARTS[kind])
    assert (run.result(SOON_S), outside.notes) == ("done", ["charged"])


@pytest.mark.parametrize(
    "call",
    [
        "await step(charge, 5, cart={'a': [Cart(0, Cart(id))]})",
        "cart = Cart(id); await step(lambda: charge(5, cart))",
        "await step(charge, 5, Item(Cart(id)))",
        "await step(charge, 5, Cart(id, uuid.uuid4()))",
        "await step(charge, 5, Cart(id, datetime.date.today()))",
        "context().actors['b'].add.send(Cart(id))",
    ],
)
def test_a_record_counts_wherever_it_is_and_alongside_any_field(code, begin, call):
    run = begin(FIRST.format(0) + call)
    code(FIRST.format(1) + call)
    assert "Cart.id in " in error_of(run)


def test_a_record_that_the_method_uses_again_counts_each_time(code, begin):
    body = "cart = Cart(0)\nfor cart.id in (1, {}): await step(charge, 5, cart)"
    run = begin(body.format(2))
    code(body.format(3))
    assert "Cart.id" in error_of(run)


@pytest.mark.parametrize(
    "more", ["uuid.uuid4()", "[{'at': time.monotonic_ns()}]", "object()", "threading.Lock()"]
)
def test_a_field_can_differ_in_each_replay(code, begin, caplog, more):
    body = f"await step(charge, 5, Cart(1, {more}))"
    run = begin(body)
    code(body + "; 'new'.upper()")
    assert goes_on(run)
    assert "other arguments" not in caplog.text


EXPORT = "await step(charge, 5, Cart('{}/{}.csv'))"
TODAY = time.strftime("%F")
CLOCK = "await step(charge, 5, Cart(f'{}/day {{len(outside.faults)}}'))"  # a fault is a day


@pytest.mark.parametrize("version", [2, 3, journal.VERSION], ids=["0.12", "0.13", "present"])
def test_a_string_with_the_date_counts_like_any_other(island, code, begin, monkeypatch, version):
    monkeypatch.setattr(journal, "VERSION", version)
    run = begin(EXPORT.format("sales", TODAY))
    orders = code(EXPORT.format("refunds", TODAY))
    (problem,) = paxos_ray.check_runs(orders, sys.modules["orders"].Order).problems
    assert "Cart.id in the argument `cart` differs" in problem.error == error_of(run)


def test_a_string_with_the_date_counts_in_a_retry(island, code):
    run = code(EXPORT.format("sales", TODAY) + "; 1 / 0")["a"].place.start()
    reaches(run, "failed")
    code(EXPORT.format("refunds", TODAY))
    run.retry()
    island.advance(0)
    assert "Cart.id in the argument `cart` differs" in (run.status().error or "")


@pytest.mark.parametrize("version", [2, journal.VERSION], ids=["0.12", "present"])
def test_a_clock_neither_pauses_a_run_nor_hides_a_change(island, code, begin, monkeypatch, version):
    def wakes_on(day):
        outside.faults.add(day)
        run.signal("wake")
        island.advance(0)
        return run.status().state == "waiting"

    monkeypatch.setattr(journal, "VERSION", version)
    run = begin(CLOCK.format("sales"))
    code(CLOCK.format("sales") + "; 'new'.upper()")
    assert wakes_on("monday")
    island.kill_hosts()  # the first code is gone now
    assert wakes_on("tuesday")
    code(CLOCK.format("refunds"))
    assert "Cart.id" in error_of(run)


def test_ids_with_the_date_cannot_change_places(code, begin):
    body = "for id in (1, 2, 3)[{}:][:2]: await step(charge, 5, Cart(time.strftime(f'%F-{{id}}')))"
    run = begin(body.format(0))
    code(body.format(1))
    assert "Cart.id" in error_of(run)


def test_what_the_run_was_given_is_no_client(code, begin):
    body = "def load(): return [Cart(0), Cart(1)]\nawait step(charge, 5, (await step(load))[{}])"
    run = begin(body.format(0), PLAIN)
    code(body.format(1), PLAIN)
    assert "Cart.id in the argument `cart` differs" in error_of(run)


@pytest.mark.parametrize(
    ("cart", "made"),
    [
        (DATACLASS, "Cart(datetime.date.today() + datetime.timedelta(id), uuid.uuid4())"),
        (PLAIN, "Cart({'id': id, 'trace': uuid.uuid4()})"),
        (PLAIN, "ValueError(id)"),
    ],
    ids=["date", "plain", "exception"],
)
def test_content_of_another_step_proves_that_they_have_changed_places(code, begin, cart, made):
    body = f"for id in IDS: await step(charge, 5, {made})"
    run = begin(body.replace("IDS", "0, 1"), cart)
    code(body.replace("IDS", "1, 0"), cart)
    assert "in the argument `cart` differs" in error_of(run)


def test_a_clock_can_reach_the_value_that_a_later_step_had(code, begin):
    body = "for day in (len(outside.faults), 1): await step(charge, 5, Cart(day))"
    run = begin(body)
    outside.faults.add("a day")
    code(body + "; 'new'.upper()")
    assert goes_on(run)


@pytest.mark.parametrize(
    ("made", "named"),
    [
        ("Cart({'id': id, 'at': time.time()})", "Cart.id['id']"),
        ("Cart([{'id': id, 'on': time.ctime(), 'trace': uuid.uuid4()}])", "Cart.id['id']"),
        ("Cart((id, int(time.time())))", "Cart.id[0]"),
        ("collections.deque([id])", "deque.items"),
        ("collections.UserDict(id=id)", "UserDict.data['id']"),
        ("Private(); cart._id = id", "Private._id"),
    ],
)
def test_content_counts_in_any_container_and_alongside_a_timestamp(code, begin, made, named):
    private = DATACLASS + "\nclass Private(pydantic.BaseModel):\n    _id: int = 0"
    body = f"cart = {made}; await step(charge, 5, cart)"
    run = begin(FIRST.format(0) + body, private)
    code(FIRST.format(1) + body, private)
    assert f"{named} in the argument `cart` differs" in error_of(run)


def test_many_different_keys_share_one_digest():
    def read(last):
        values = [Catalog({f"key {n}": last * (n == 99)}) for n in range(100)]
        return field_digests.FieldReader(actor=None).read(values)

    assert list(read(0)) == ["Catalog.items"]
    assert read(0) != read(1)


def test_a_large_record_that_the_method_uses_again_counts_each_time(code, begin):
    body = "cart = Cart(0, [0] * 2_000)\nfor cart.id in (1, {}): await step(charge, 5, cart)"
    run = begin(body.format(2))
    code(body.format(3))
    assert "Cart.id" in error_of(run)


@pytest.mark.parametrize("carts", ["carts", "Cart(0, carts)"])
def test_a_step_can_change_a_part_of_a_large_argument(code, begin, carts):
    body = f"""
carts = [Cart(id) for id in range(1_000)]
def mark(all): getattr(all, "more", all)[0].id = "seen"
await step(mark, {carts})
await step(charge, 5, carts[0])"""
    run = begin(body)
    code(body + "; 'new'.upper()")
    assert goes_on(run)


def test_a_step_can_change_its_argument(code, begin):
    body = """
def add(cart): cart.more.append(1)
cart = Cart(1, [{}])
for _ in range(3): await step(add, cart)"""
    run = begin(body.format(0))
    code(body.format(7))  # as if it were a global variable, which other runs have changed
    assert goes_on(run)


def test_a_record_can_gain_a_field_or_stop_comparing_one(code, begin):
    body = "await step(charge, 5, Cart(1, {}))"
    run = begin(body.format(1))
    code(body.format(2))
    assert "compare=False" in error_of(run)
    cart = DATACLASS.replace("None", "dataclasses.field(compare=False)") + "\n    new: int = 1"
    code(body.format(2), cart)
    assert run.result(SOON_S) == "done"


def test_a_model_can_stop_comparing_a_field(code, begin):
    run = begin("await step(charge, 5, Cart(id=1))", CARTS["pydantic"])
    code("await step(charge, 5, Cart(id=2))", CARTS["pydantic"] + " = pydantic.Field(exclude=True)")
    assert goes_on(run)


def test_the_same_code_continues_with_a_warning(island, begin, caplog):
    run = begin("await step(charge, 5, Cart(len(outside.faults)))")
    outside.faults.add("as if the name of the node had changed")
    island.kill_hosts()
    assert goes_on(run)
    assert "Cart.id in the argument `cart` differs. If Cart.id matters" in caplog.text


def test_a_client_can_get_other_settings(code, begin, caplog):
    run = begin("await step(charge, 5, Cart('old'))", PLAIN)
    code("await step(charge, 5, Cart('new'))", PLAIN)
    assert goes_on(run)
    assert "Cart.id in the argument `cart` differs. If Cart.id matters" in caplog.text


def test_the_warnings_about_one_field_do_not_hide_another(code, begin, caplog):
    body = "for n in range(20): await step(charge, n, Cart({0}))\n"
    body += "await step(charge, 5, ValueError({0}))"
    run = begin(body.format(100), PLAIN)
    code(body.format(0), PLAIN)
    assert goes_on(run)
    assert "ValueError.args[0] in the argument `cart` differs" in caplog.text


def test_steps_that_change_places_pause_the_run_even_with_the_same_code(island, begin):
    run = begin(
        "for id in (1, 2, 3)[len(outside.faults):][:2]: await step(charge, 5, Cart(id))", PLAIN
    )
    outside.faults.add("skip one")
    island.kill_hosts()
    assert "Cart.id" in error_of(run)


def test_a_retry_can_pass_fixed_content(code):
    body = "await step(charge, 5, Cart(0)); await step(lambda cart: 1 / cart.id, Cart({}))"
    run = code(body.format(0))["a"].place.start()
    reaches(run, "failed")
    code(body.format(1))
    run.retry()
    assert goes_on(run)


def test_a_step_that_a_handover_has_kept_from_beginning_can_get_other_content():
    began = journal.Entry(journal.BEGIN, began=("a:1",), contents=(("a:1", b"digests"),))
    handover = journal.Entry(journal.HANDOVER, stopped=("a:1",))
    assert History([began.pack(), handover.pack()]).contents == {}


@dataclasses.dataclass(slots=True)
class Catalog:
    items: object


@pytest.mark.parametrize(
    "make",
    [
        lambda: [Catalog(number) for number in range(1_000)],
        lambda: {number: Catalog(number) for number in range(1_000)},
        lambda: Catalog(list(range(2_000))),
        lambda: Catalog(bytes(2 << 20)),
        lambda: {number: [number] for number in range(1_000)},
    ],
    ids=["list", "dict", "slots", "bytes", "plain"],
)
def test_a_large_argument_is_not_read_for_each_step(monkeypatch, make):
    value = make()
    reader = field_digests.FieldReader(actor=None)
    digests = reader.read(value)
    read = []
    monkeypatch.setattr(reader, "_sequence", read.append)
    assert (reader.read(value), read) == (digests, [])


def test_a_cycle_terminates_and_few_large_values_are_kept():
    reader = field_digests.FieldReader(actor=None)
    for _ in range(20):
        catalog = Catalog(list(range(2_000)))
        catalog.items.append(catalog)
        assert reader.read(catalog)
    assert len(reader._large) < 20


@pytest.mark.parametrize(
    ("old", "new", "named"),
    [
        ("charge, 5, 'a'", "charge, 6, 'a'", "the argument `amount`"),
        ("charge, 5, cart=['a']", "charge, 5, cart=['b']", "the argument `cart`"),
        ("charge, 5, 'a'", "charge, 6, 'b'", "the argument `amount` and the argument `cart`"),
        ("note, 5", "note, 6", "the argument `value`"),
        ("max, 5, 1", "max, 5, 2", "argument 2"),
        ("max, 5, 1", "max, 5, 1, 2", "the number of its arguments"),
        ("lambda: note(1)", "lambda: note(2)", "the variables or constants of its function"),
    ],
)
def test_a_misfit_names_the_argument(code, begin, old, new, named):
    run = begin(f"await step({old})")
    code(f"await step({new})")
    assert error_of(run).endswith(f"with other arguments: it differs in {named}")
