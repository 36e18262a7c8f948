"""Which code the hosts of durable actors run."""

import decimal
import importlib
import random
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from textwrap import dedent
from typing import Any

import pytest

import paxos_ray
from paxos_ray.durable.code import deployment
from paxos_ray.machines.user_code.reductions.process_values import reduce_fresh
from paxos_ray.testing import LocalIsland

pytestmark = pytest.mark.slow

Program = Callable[..., Any]


@pytest.fixture
def program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Program]:
    """Writes modules of the package `mall`, and imports `mall.cart` as a new program would."""

    def forget() -> None:
        for name in [name for name in sys.modules if name.partition(".")[0] == "mall"]:
            del sys.modules[name]

    def start(**sources: str) -> Any:
        forget()
        for name, source in {"__init__": "", **sources}.items():
            (tmp_path / "mall" / f"{name}.py").write_text(dedent(source))
        importlib.invalidate_caches()
        return importlib.import_module("mall.cart")

    (tmp_path / "mall").mkdir()
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    yield start
    forget()


def models() -> Any:
    return importlib.import_module("mall.models")


def warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.name == "paxos_ray"]


def deploy(island: LocalIsland, module: Any, **options: Any) -> Any:
    return island.actors("carts", module.Cart, hosts=1, **options)


# -- versions -----------------------------------------------------------------------------------

PRICES = """
import functools, types
RATE = {}
class Item: pass
class Line(Item):
    def gross(self): return 100 + RATE
def gross(): return 100 + RATE
@functools.cache
def cached(): return 100 + RATE
TABLE, find = types.MappingProxyType(dict(rope=100 + RATE)), dict(rope=100 + RATE).get
"""

CART = """
{}
class Cart:
    def add(self, line{}):
        self.line = line
        return self.total()
    def total(self): {}
"""

CARTS = {
    "companion": ("from mall.models import Line", "", "return self.line.gross()"),
    "annotation": ("from mall.models import Line", ": Line", "return self.line.gross()"),
    "string": ("import mall.models as m", ": 'list[m.Line] | None'", "return self.line.gross()"),
    "subclass": ("from mall.models import Item", ": Item", "return self.line.gross()"),
    "for type checkers": ("", ": 'Line'", "return self.line.gross()"),
    "module": ("from mall import models", "", "return models.gross()"),
    "package": ("import mall.models", "", "return mall.models.gross()"),
    "constant": ("from mall import models", "", "return 100 + models.RATE"),
    "computed name": (
        "from mall import models",
        "",
        "return 100 + getattr(models, 'rate'.upper())",
    ),
    "cached": ("from mall.models import cached", "", "return cached()"),
    "view": ("from mall.models import TABLE", "", "return TABLE['rope']"),
    "bound": ("from mall.models import find", "", "return find('rope')"),
    "late import": ("", "", "from .models import gross; return gross()"),
}


@pytest.mark.parametrize("way", CARTS)
def test_all_code_that_hosts_run_is_in_the_version(
    island: LocalIsland, program: Program, way: str, caplog: pytest.LogCaptureFixture
) -> None:
    def start(rate: int, **options: Any) -> Any:
        cart = program(models=PRICES.format(rate), cart=CART.format(*CARTS[way]))
        models()
        return deploy(island, cart, **options)

    assert start(7)["a"].add(models().Line()) == 107
    carts = start(19)
    assert carts["a"].total() == carts["b"].add(models().Line()) == 119
    assert start(19).status().version == 2
    assert not warnings(caplog)
    assert start(7).status().version == 2
    assert "downgrade=True" in caplog.text
    assert start(7, downgrade=True)["a"].total() == 107
    assert start(19).status().version == 3


def test_code_that_is_called_by_a_computed_name_is_deployed(
    island: LocalIsland, program: Program
) -> None:
    cart = CART.format("from mall import models", "", "return getattr(models, self.line)()")
    for price in (1, 2):
        module = program(models=f"def price(): return {price}", cart=cart)
        assert deploy(island, module)["a"].add("price") == price


def test_programs_with_other_unrelated_code_share_their_hosts(
    island: LocalIsland, program: Program, caplog: pytest.LogCaptureFixture
) -> None:
    cart = CART.format("import mall.models, uuid", "", "return self.admin, mall.models.gross()")
    unrelated = "class {}:\n    run_id = uuid.uuid4()\n    def report(self): return {}\n"

    def start(number: int) -> int:
        others = unrelated.format("Job", number) + unrelated.format(f"Job{number}", 0)
        module = program(models=PRICES.format(7), admin="", cart=cart + others)
        if number == 2:
            importlib.import_module("mall.admin")
        return int(deploy(island, module).status().version)

    assert [start(number) for number in (1, 2, 1, 2, 1)] == [1, 2, 2, 2, 2]
    assert not warnings(caplog)


def test_a_state_keeps_the_classes_that_only_another_program_has(
    island: LocalIsland, program: Program
) -> None:
    cart = CART.format("", "", "return type(self.line).__name__")
    first = program(cart=cart + "class Rope: pass")
    deploy(island, first)["a"].add(first.Rope())
    assert deploy(island, program(cart=cart + "class Sail: pass"))["a"].total() == "Rope"


def test_a_deployment_of_release_0_7_is_renewed_once(
    island: LocalIsland, program: Program, monkeypatch: pytest.MonkeyPatch
) -> None:
    def start(rate: int) -> Any:
        cart = CART.format(*CARTS["annotation"])
        return deploy(island, program(models=PRICES.format(rate), cart=cart))

    def as_in_0_7(current: Any, code: Any) -> Any:
        return {**current, **{k: code[k] for k in code.keys() - {"parts", "related", "imports"}}}

    def history() -> Any:
        return island._server.query("carts", "actors.deployment", ["fingerprint", "former"])

    with monkeypatch.context() as patch:
        patch.setattr(deployment, "with_code", as_in_0_7)
        start(7)["a"].add(models().Line())
    before = history()
    assert start(19)["a"].total() == 119
    assert start(19).status().version == 2
    assert history()["fingerprint"] == before["fingerprint"]
    assert history()["former"] == {}


# -- one class for each name --------------------------------------------------------------------

STATUS = """
import enum
class Status(enum.Enum):
    PAID = 1
def is_paid(status): return status == Status.PAID
"""

ORDER = """
{}
class Cart:
    def set(self, status): self.status = status
    def pay(self):
        {}
        self.status = {status}.PAID
    def check(self):
        def inner():
            {}
            return self.status == {status}.PAID
        return inner()
"""


@pytest.mark.parametrize("top", ["", "from mall.models import Status", "from mall import models"])
@pytest.mark.parametrize(
    ("late", "status"),
    [
        ("from mall.models import Status", "Status"),
        ("from . import models", "models.Status"),
        ("import mall.models", "mall.models.Status"),
    ],
)
def test_an_import_in_a_method_gives_the_class_of_the_state(
    island: LocalIsland,
    program: Program,
    top: str,
    late: str,
    status: str,
    caplog: pytest.LogCaptureFixture,
) -> None:
    module = program(models=STATUS, cart=ORDER.format(top, late, late, status=status))
    carts = deploy(island, module)
    own = models().Status
    carts["given"].set(own.PAID)
    carts["made"].pay()
    for _ in range(2):
        assert carts["given"].check()
        assert carts["made"].check()
        island.kill_hosts()
    assert models().Status is own
    assert not warnings(caplog)


def test_a_class_of_a_module_is_the_class_of_the_state(
    island: LocalIsland, program: Program
) -> None:
    source = ORDER.format("from mall import models", "", "", status="models.Status")
    cart = deploy(island, program(models=STATUS, cart=source))["a"]
    cart.pay()
    island.kill_hosts()
    assert cart.check()


def test_companions_refer_to_each_other(island: LocalIsland, program: Program) -> None:
    others = "class Line:\n    def fits(self): return type(self.tax) is Tax\nclass Tax: pass"
    module = program(cart=CART.format(others, "", "return self.line.fits()"))
    line = module.Line()
    line.tax = module.Tax()
    assert deploy(island, module)["a"].add(line)


@pytest.mark.parametrize("top", ["", "from mall.models import Status"])
def test_an_imported_function_has_the_same_class_or_warns(
    island: LocalIsland, program: Program, top: str, caplog: pytest.LogCaptureFixture
) -> None:
    cart = CART.format(top, "", "from mall.rules import is_paid; return is_paid(self.line)")
    module = program(models=STATUS, rules="from mall.models import is_paid", cart=cart)
    assert deploy(island, module)["a"].add(models().Status.PAID) == (not top)
    assert ("`mall.rules.is_paid` is imported inside a function" in caplog.text) == bool(top)


def test_deploying_does_not_run_a_late_import(island: LocalIsland, program: Program) -> None:
    cart = CART.format("", "", "from mall.models import lock; return lock.locked()")
    carts = deploy(island, program(models="import threading; lock = threading.Lock()", cart=cart))
    assert "mall.models" not in sys.modules
    assert carts["a"].add(1) is False


# -- random generators --------------------------------------------------------------------------


def draw_in_two_hosts(island: LocalIsland, program: Program, head: str, draw: str) -> set[Any]:
    source = CART.format(f"import random, numpy\n{head}", "", f"return {draw}")
    cart = deploy(island, program(cart=source))["a"]
    first = cart.total()
    island.kill_hosts()
    assert deploy(island, program(cart=source)).status().version == 1
    return {first, cart.total()}


@pytest.mark.parametrize(
    ("head", "draw"),
    [
        ("from random import randint", "randint(0, 2**60)"),
        ("from random import random", "random()"),
        ("from secrets import randbits", "randbits(60)"),
        ("dice = [random.Random()]", "dice[0].random()"),
        ("from numpy.random import rand", "rand()"),
        ("dice = numpy.random.default_rng()", "dice.random()"),
        ("dice = numpy.random.RandomState()", "dice.rand()"),
    ],
)
def test_a_generator_without_a_seed_is_fresh_in_each_host(
    island: LocalIsland, program: Program, head: str, draw: str, caplog: pytest.LogCaptureFixture
) -> None:
    assert len(draw_in_two_hosts(island, program, head, draw)) == 2
    assert not warnings(caplog)


@pytest.mark.parametrize(
    "dice",
    ["random.Random(7)", "numpy.random.default_rng(7)", "numpy.random.RandomState(7)"],
)
def test_a_generator_with_a_seed_stays_and_warns(
    island: LocalIsland, program: Program, dice: str, caplog: pytest.LogCaptureFixture
) -> None:
    assert len(draw_in_two_hosts(island, program, f"draw = {dice}.random", "draw()")) == 1
    assert "Cart.total has a random generator that was seeded" in caplog.text


def test_seeds_of_users_are_told_from_those_of_the_system() -> None:
    assert all(reduce_fresh(random.Random()) for _ in range(20))
    seeds: list[Any] = [0, 1, 2**200, 0.5, "text" * 100, b"bytes"]
    assert not any(reduce_fresh(random.Random(seed)) for seed in seeds)


@pytest.mark.parametrize("draw", ["random.random", "numpy.random.rand"])
def test_a_state_has_no_copy_of_the_generator_of_its_process(
    island: LocalIsland, program: Program, draw: str
) -> None:
    source = CART.format("import random, numpy", "", "return self.draw()")
    carts = deploy(island, program(cart=f"{source}    def keep(self): self.draw = {draw}"))
    for key in "ab":
        carts[key].keep()
    island.kill_hosts()
    assert carts["a"].total() != carts["b"].total()


# -- global variables ---------------------------------------------------------------------------


@pytest.mark.parametrize("head", ["from os import environ", "import os; environ = os.environ"])
def test_the_variables_of_the_process_are_not_deployed(
    island: LocalIsland, program: Program, monkeypatch: pytest.MonkeyPatch, head: str
) -> None:
    source = CART.format(head, "", "self.variables = environ; return environ['DATABASE']")
    monkeypatch.setenv("DATABASE", "staging")
    cart = deploy(island, program(cart=source))["a"]
    monkeypatch.setenv("DATABASE", "production")
    assert cart.total() == "production"
    assert deploy(island, program(cart=source)).status().version == 1
    assert b"staging" not in island._server.query("carts", "actors.deployment", [])["code"]


SHARED = """
MISSING, model = object(), None
def load():
    global model
    model = "loaded"
def loaded(): return model
class Rule: pass
class Discount(Rule): pass
class Line:
    def find(self): return MISSING
    def loaded(self): return model
"""


@pytest.mark.parametrize(
    ("head", "body"),
    [
        ("from mall import models", "models.load(); return models.model == 'loaded'"),
        ("from mall import models", "models.model = 1; return models.loaded() == 1"),
        ("from mall.models import Line, load", "load(); return self.line.loaded() == 'loaded'"),
        ("from mall.models import Line, MISSING", "return self.line.find() is MISSING"),
        ("from mall.models import Rule", "return len(Rule.__subclasses__()) == 1"),
    ],
)
def test_all_code_of_a_host_has_the_same_global_variables(
    island: LocalIsland, program: Program, head: str, body: str, caplog: pytest.LogCaptureFixture
) -> None:
    carts = deploy(island, program(models=SHARED, cart=CART.format(head, "", body)))
    assert carts["a"].add(models().Line()) is True
    assert not warnings(caplog)


def test_a_class_that_hosts_cannot_load_harms_no_other(
    island: LocalIsland, program: Program
) -> None:
    head = (
        "class Local:\n    def __reduce__(self): return int, ('only here',)\n"
        "class Report: local = Local()\n"
        "from mall.models import Line"
    )
    for rate in (7, 19):
        cart = CART.format(head, "", "return self.line.gross()")
        actor = deploy(island, program(models=PRICES.format(rate), cart=cart))["a"]
        assert (actor.add(models().Line()) if rate == 7 else actor.total()) == 100 + rate


@pytest.mark.parametrize(
    ("head", "body", "warning"),
    [
        (
            "from mall.models import MISSING as FIRST",
            "from mall.models import MISSING; return MISSING is FIRST",
            "`Cart.total` imports `mall.models.MISSING`",
        ),
        (
            "import importlib; from mall.models import Line",
            "return importlib.import_module('mall.models').Line is Line",
            "`Cart.total` looks up the module `mall.models` by name",
        ),
        (
            "import sys; from mall.models import Line",
            "return sys.modules['mall.models'].Line is Line",
            "`Cart.total` looks up the module `mall.models` by name",
        ),
        ("from mall import models", "self.models = models", "the module `mall.models`"),
        ("", "return globals().get('on_pay')", "`Cart.total` uses globals()"),
        ("class State: pass\nOPEN = State()", "return self == OPEN", "`OPEN`"),
        ("import weakref", "self.end = weakref.finalize(self, int)", "`weakref.finalize`"),
        ("class Full: pass", "self.__class__ = Full", "`self.__class__`"),
        (
            "def counter(n=0):\n    def add(): nonlocal n; n += 1\n    return add, lambda: n",
            "self.add_one, self.read = counter()",
            "its own copy of `n`",
        ),
        ("made = 0", "global made; made += 1", "a call has changed global `made`"),
        ("import itertools; ids = itertools.count()", "next(ids)", "changed global `ids`"),
        ("STOCK = {'rope': 5}", "STOCK['rope'] -= 1", "changed global `STOCK`"),
        ("import random; DICE = random.Random()", "self.dice = DICE", "global `DICE`"),
    ],
)
def test_a_second_copy_of_a_global_value_is_pointed_out(
    island: LocalIsland,
    program: Program,
    head: str,
    body: str,
    warning: str,
    caplog: pytest.LogCaptureFixture,
) -> None:
    carts = deploy(island, program(models=SHARED, cart=CART.format(head, "", body)))
    carts["a"].total()
    (logged,) = warnings(caplog)
    assert warning in logged
    assert not carts.status().alarms


def test_a_host_says_that_it_has_another_file_than_was_deployed(
    island: LocalIsland, program: Program
) -> None:
    cart = CART.format(*CARTS["late import"])
    carts = deploy(island, program(models=PRICES.format(7), cart=cart))
    assert carts["a"].total() == 107
    assert not carts.status().alarms
    program(models=PRICES.format(19))
    island.kill_hosts()
    carts["a"].total()
    (alarm,) = carts.status().alarms
    assert "`mall.models` differs from the one that was deployed" in alarm


@pytest.mark.parametrize(
    ("setting", "use", "is_early"),
    [
        ("URL = os.environ.get('DATABASE')", "URL", True),
        ("class Settings:\n    url: str = os.getenv('DATABASE', '')", "Settings.url", True),
        ("URL = os.environ.get('OTHER')", "URL", False),
        ("URL, UNUSED = 1, 2\nUNUSED = os.environ.get('DATABASE')", "URL", False),
        ("def url():\n    url = os.getenv('DATABASE')\n    return url", "url()", False),
    ],
)
def test_a_variable_of_the_hosts_that_is_read_at_import_is_pointed_out(
    island: LocalIsland,
    program: Program,
    setting: str,
    use: str,
    is_early: bool,
    caplog: pytest.LogCaptureFixture,
) -> None:
    cart = CART.format("from mall.models import *", "", f"return {use}")
    options = {"runtime_env": {"env_vars": {"DATABASE": "production"}}}
    deploy(island, program(models=f"import os\n{setting}", cart=cart), ray_options=options)
    assert ["the variable DATABASE" in text for text in warnings(caplog)] == [True] * is_early


def test_a_decimal_context_that_is_missing_on_hosts_is_reported(
    island: LocalIsland, program: Program, caplog: pytest.LogCaptureFixture
) -> None:
    module = program(cart=CART.format("from decimal import Decimal", "", "return Decimal(1) / 3"))
    deploy(island, module)
    assert not warnings(caplog)
    with decimal.localcontext(prec=3):
        deploy(island, module)
    assert "decimal.localcontext" in caplog.text


# -- changed classes ----------------------------------------------------------------------------


@pytest.mark.usefixtures("patient_senders")
def test_messages_are_checked_after_only_an_argument_has_changed(
    island: LocalIsland, program: Program
) -> None:
    for rate in (7, 19):
        module = program(models=PRICES.format(rate), cart=CART.format(*CARTS["annotation"]))
        with pytest.raises(paxos_ray.InvalidArguments):
            deploy(island, module)["a"].total.send(1)


def test_a_host_warns_of_two_versions_of_a_class_that_is_not_deployed(
    island: LocalIsland, program: Program, caplog: pytest.LogCaptureFixture
) -> None:
    for price in (1, 1, 2):
        assert not warnings(caplog)
        line = f"class Line:\n    def gross(self): return {price}"
        module = program(models=line, cart=CART.format("", "", "return self.line.gross()"))
        deploy(island, module)["a"].add(models().Line())
        island.kill_hosts()
    assert "two versions of `Line`" in caplog.text


MONEY = "import dataclasses\n@dataclasses.dataclass({})\nclass Money: {}"


def test_a_migration_can_replace_a_value_that_is_missing_a_field(
    island: LocalIsland, program: Program
) -> None:
    old = program(cart=CART.format(MONEY.format("", "dollars: int"), "", "pass"))
    deploy(island, old)["a"].add(old.Money(5))
    source = CART.format(MONEY.format("", "cents: int"), "", "return self.line.cents")
    new = program(cart=source + "def to_cents(cart): cart.line = Money(cart.line.dollars * 100)")
    assert deploy(island, new, migrate=new.to_cents)["a"].total() == 500


def test_going_back_warns_of_fields_that_are_lost(
    island: LocalIsland, program: Program, caplog: pytest.LogCaptureFixture
) -> None:
    for fields in ("cents: int", "cents: int; currency: str = ''", "cents: int"):
        assert not warnings(caplog)
        cart = CART.format(MONEY.format("slots=True", fields), "", "return Money")
        deploy(island, program(cart=cart), downgrade=True)
    assert "lose `Money.currency`" in caplog.text
