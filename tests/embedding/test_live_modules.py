"""A pinned run uses the program's own modules, with their configuration, if they are unchanged."""

import importlib
import re
import shutil
import sys

import pytest

import paxos_ray
from tests.embedding.owners import Programs
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

PAYMENTS = """
import enum

MODE = "sandbox"

class Currency(enum.Enum):
    EUR = 1

def configure(mode):
    global MODE
    MODE = mode

def currency():
    return Currency.EUR

def charge(currency):
    assert currency is Currency.EUR
    return MODE
"""
ORDERS = """
import paxos_ray
from till import payments

def extra():
    return "first"

class Order:
    @paxos_ray.workflow(pinned=True)
    async def place(self, detached=False):
        currency = await paxos_ray.step(payments.currency)
        await paxos_ray.context().receive("go")
        step = paxos_ray.step.options(attempts=1, detached=detached)
        return await step(payments.charge, currency), await step(extra)
"""
FILES = {"__init__.py": "", "payments.py": PAYMENTS, "orders.py": ORDERS, "views.py": ""}


def orders_with(top, extra='"first"'):
    return ORDERS.replace('"first"', extra) + top


class Till:
    """A program that imports the package `till` again on each start."""

    def __init__(self, folder, embed, caplog):
        self.folder = folder
        self._embed = embed
        self._caplog = caplog
        self._island = None

    def stop(self):
        if self._island is not None:
            self._island.shutdown()
        for name in [name for name in sys.modules if name.partition(".")[0] == "till"]:
            del sys.modules[name]

    def start(self, files, source=True, mode="live", passes_class=True):
        self.stop()
        shutil.rmtree(self.folder, ignore_errors=True)
        self.folder.mkdir()
        for name, text in (FILES | files).items():
            (self.folder / name).write_text(text)
        importlib.invalidate_caches()
        importlib.import_module("till.payments").configure(mode)
        cls = importlib.import_module("till.orders").Order
        self._island = self._embed()
        if passes_class:
            self._island.actors("orders", cls, source=source)
        self.orders = self._island.actors("orders")

    def open_run(self, detached=False):
        run = self.orders["ann"].place.options(run_id="1").start(detached)
        until(lambda: run.status().state == "waiting" and run.status().steps)

    def finish_run(self):
        run = self.orders.run("ann", "1")
        run.signal("go")
        until(lambda: run.status().has_ended or "has failed" in (run.status().error or ""))
        assert not run.status().error
        return run.result(SOON_S)

    def result_after_edit(self, files, **options):
        """Open a run, replace "first" in all given files, and finish the run."""
        self.start(files, **options)
        self.open_run()
        edited = {name: text.replace("first", "second") for name, text in files.items()}
        self.start(edited, **options)
        return self.finish_run()

    @property
    def reimported(self):
        return re.findall(r"till\.(\w+) \(", self._caplog.text)


@pytest.fixture
def till(tmp_path, embed, monkeypatch, caplog):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    till = Till(tmp_path / "till", embed, caplog)
    yield till
    till.stop()


def test_an_edit_elsewhere_changes_nothing(till, caplog):
    assert till.result_after_edit({"views.py": "# first"}) == ("live", "first")
    assert not caplog.records


@pytest.mark.parametrize("detached", [False, True])
def test_an_edited_workflow_uses_the_live_module_and_its_classes(till, detached):
    till.start({})
    till.open_run(detached)
    till.start({"orders.py": ORDERS.replace("first", "second")})
    assert paxos_ray.check_runs(till.orders, sys.modules["till.orders"].Order).has_passed
    assert till.finish_run() == ("live", "first")
    assert till.reimported == ["orders"]


def test_a_group_without_its_class_uses_the_live_module(till):
    till.start({})
    till.open_run()
    till.start({"orders.py": ORDERS.replace("first", "second")}, passes_class=False)
    assert till.finish_run() == ("live", "first")


def test_an_edited_package_does_not_affect_its_modules(till):
    files = {"__init__.py": "from .orders import Order\nVERSION = 'first'", "orders.py": ORDERS}
    assert till.result_after_edit(files) == ("live", "first")


@pytest.mark.parametrize(
    "body",
    [
        "from .fees import FEE; return FEE",
        "import importlib; return importlib.import_module('till.' + 'fees').FEE",
        "import pathlib; return pathlib.Path(__file__).with_name('fee.txt').read_text()",
    ],
)
def test_a_module_with_an_edited_dependency_is_imported_again(till, body):
    files = {
        "payments.py": f"{PAYMENTS}\ndef fee(): {body}",
        "orders.py": orders_with("", "payments.fee()"),
        "fees.py": "FEE = 'first'",
        "fee.txt": "first",
    }
    assert till.result_after_edit(files) == ("sandbox", "first")
    assert "payments" in till.reimported


def test_sharing_an_edited_module_keeps_its_configuration(till):
    source = paxos_ray.Source(shared=["till.payments"])
    files = {"payments.py": PAYMENTS + "# first"}
    assert till.result_after_edit(files, source=source) == ("live", "first")
    assert not till.reimported


def test_an_earlier_version_does_not_replace_the_handlers_of_a_live_registry(till):
    files = {
        "registry.py": "handlers = {}\ndef register(f): handlers[f.__name__] = f",
        "orders.py": orders_with(
            "from .registry import *\n@register\ndef label(): return 'first'", "handlers['label']()"
        ),
    }
    assert till.result_after_edit(files) == ("live", "first")
    assert sys.modules["till.registry"].handlers["label"]() == "second"
    assert till.reimported == ["orders", "registry"]


REGISTRY = """
handlers = {}

def register(function):
    return handlers.setdefault("label", function)

class Plugin:
    def __init__(self, function):
        self.function = function
        self._register()

    def _register(self):
        handlers["label"] = self.function
"""


def with_registry(on_import="", in_step="registry.handlers['label']"):
    top = f"from till import registry\ndef label(): return 'first'\n{on_import}"
    return {"registry.py": REGISTRY, "orders.py": orders_with(top, f"{in_step}()")}


@pytest.mark.parametrize(
    "files",
    [
        with_registry(on_import="registry.Plugin(label)"),
        with_registry(on_import="eval('registry.Plugin(label)')"),
        with_registry(in_step="registry.register(label)"),
    ],
    ids=["constructor", "dynamic", "step"],
)
def test_each_version_runs_the_handler_that_it_registered(till, files):
    assert till.result_after_edit(files) == ("live", "first")
    assert sys.modules["till.orders"].extra() == "second"
    assert till.reimported == ["orders", "registry"]


def test_old_code_that_reaches_a_live_module_is_reported_once(till, caplog):
    till.result_after_edit(with_registry(in_step="eval('registry.register(label)')"))
    warning = "till.registry.handlers holds the stored till.orders.label"
    until(lambda: warning in caplog.text)
    till.stop()
    assert caplog.text.count(warning) == 1


def test_new_code_that_reaches_a_live_module_is_reported_by_shutdown(till, caplog):
    till.result_after_edit(with_registry(in_step="label"))
    sys.modules["till.registry"].register(sys.modules["till.orders"].label)
    till.stop()
    assert "till.registry.handlers holds the current till.orders.label" in caplog.text


@pytest.mark.parametrize("fee", [1, 2])
def test_an_edit_before_a_lazy_import_is_reported(till, caplog, fee):
    payments = PAYMENTS + "def fee(): from .fees import FEE; return FEE"
    till.result_after_edit({"payments.py": payments, "fees.py": "FEE = 1", "orders.py": ORDERS})
    (till.folder / "fees.py").write_text(f"FEE = {fee}")
    sys.modules["till.payments"].fee()
    till.stop()
    assert ("till.fees was edited" in caplog.text) == (fee == 2)


def test_edited_models_get_their_own_declarative_base(till):
    pytest.importorskip("sqlalchemy")
    files = {
        "db.py": "from sqlalchemy import orm\nclass Base(orm.DeclarativeBase): ...",
        "models.py": "from till.db import Base, orm\nclass Row(Base):\n __tablename__ = 'rows'\n"
        " first: orm.Mapped[int] = orm.mapped_column(primary_key=True)",
        "orders.py": orders_with("from .models import Row", "Row.__table__.c.keys()"),
    }
    assert till.result_after_edit(files) == ("live", ["first"])


def test_the_imported_code_counts_and_not_a_file_that_was_saved_since(till):
    orders = {"orders.py": orders_with("from . import fees", "fees.FEE")}
    till.start(orders | {"fees.py": "FEE = 1"})
    till.open_run()
    till.start(orders | {"fees.py": "FEE = 2"})
    (till.folder / "fees.py").write_text("FEE = 1")
    (till.folder / "payments.py").write_text("half an edit")
    assert till.finish_run() == ("live", 1)


UNCHANGED_VALUES = """
import dataclasses, logging, random, re, threading, pydantic

class Settings(pydantic.BaseModel):
    url: str = "localhost"

@dataclasses.dataclass
class Price:
    cents: int = 0

log, lock = logging.getLogger("till"), threading.Lock()
pattern, rng = re.compile("a"), random.Random()
settings, prices, MISSING = Settings(), {payments.Currency.EUR: Price()}, object()

def values():
    return log, lock, pattern, rng, settings, prices, MISSING
"""


def test_pickled_code_keeps_the_configuration_it_was_deployed_with(till, caplog):
    files = {"orders.py": orders_with(UNCHANGED_VALUES, "values() and 'first'")}
    assert till.result_after_edit(files, source=False) == ("live", "first")
    assert not caplog.records


def test_pickled_code_warns_of_variables_that_differ_from_the_live_ones(till, caplog):
    till.start({}, source=False, mode="old secret")
    till.open_run()
    till.start({}, source=False, mode="new secret")
    assert till.finish_run() == ("old secret", "first")
    assert caplog.text.count("till.payments.MODE") == 1
    assert "secret" not in caplog.text


APP = """
payments.configure(sys.argv[1])
orders = paxos_ray.embed("shop", storage="state").actors("orders", Order, source=True)
run = orders["ann"].place.options(run_id="1").start()
while run.status().state != "waiting":
    time.sleep(0.01)
if sys.argv[1] == "live":
    run.signal("go")
    note(run.result(60))
"""


def test_a_program_waits_for_the_run_while_it_imports_the_live_module(tmp_path):
    (tmp_path / "till").mkdir()
    with Programs(tmp_path) as programs:
        for name, text in (FILES | {"orders.py": ORDERS + APP}).items():
            programs.write(f"till/{name}", text)
        assert programs.start("-c", "import till.orders", "test").wait() == 0, programs.output
        programs.write("till/views.py", "# a comment")
        programs.start("-c", "import till.orders", "live").wait()
        assert (programs.notes, programs.output) == (["('live', 'first')"], "")
