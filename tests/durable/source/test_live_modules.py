"""Which modules an earlier version takes from the program."""

import importlib
import sys

import pytest

from paxos_ray.durable.source.live_modules import choose_modules
from paxos_ray.durable.source.pieces import SourceFiles

BASE = """
import abc, functools, logging

URL = "localhost"
handlers = {"url": URL}
log = logging.getLogger(__name__)

def configure(url):
    global URL
    URL = url

def set_up(): configure("other")
def registry(): return handlers
def logger(name): return log.getChild(name)

def register(name):
    def add(function): handlers[name] = function
    return add

def retried(function):
    @functools.wraps(function)
    def call(*args): return function(*args)
    return call

@functools.singledispatch
def render(value): ...

class Client(abc.ABC):
    def __init__(self): self.url = URL.strip()

class Plugin:
    def __init_subclass__(cls): handlers[cls.__name__] = cls

class Job:
    def __init__(self): handlers.update(job=self)

class Hook:
    def __init__(self, function): self._add(function)
    def _add(self, function): handlers["hook"] = function

def add(function): handlers["added"] = function
"""


@pytest.fixture
def choose(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)

    def choose(changed=("kiosk/orders.py",), unimported=(), **texts):
        texts = {"__init__": "", "base": BASE, **texts}
        files = SourceFiles({f"kiosk/{name}.py": text.encode() for name, text in texts.items()})
        (tmp_path / "kiosk").mkdir()
        for name, content in files.contents.items():
            (tmp_path / name).write_bytes(content)
        for name in sorted(texts.keys() - {"__init__", *unimported}):
            importlib.import_module(f"kiosk.{name}")
        return choose_modules(files, "kiosk.orders", changed, lambda _: False, ())

    yield choose
    for name in [name for name in sys.modules if name.partition(".")[0] == "kiosk"]:
        del sys.modules[name]


@pytest.mark.parametrize(
    "statement",
    [
        "base.URL = 'other'",
        "base.set_up()",
        "setattr(base, 'URL', '')",
        "base.handlers['a'] = 1",
        "base.handlers.update(a=1)",
        "base.registry().update(a=1)",
        "base.registry()['a'] = 1",
        "own = base.handlers\nown['a'] = 1",
        "own = base.registry()\nown.update(a=1)",
        "dict.update(base.handlers, a=1)",
        "@base.register('a')\ndef handle(): ...",
        "@base.render.register(int)\ndef handle(value): ...",
        "class Own(base.Plugin): ...",
        "job = base.Job()",
        "class Own(base.Job): ...\njob = Own()",
        "def set_up(): base.configure('other')\nset_up()",
    ],
)
def test_an_import_must_not_modify_a_live_module(choose, statement):
    choice = choose(orders=f"from kiosk import base\n{statement}")
    assert choice.reimported["kiosk.base"] == "importing kiosk.orders may modify it"
    assert choice.live == {"kiosk"}


@pytest.mark.parametrize(
    "statement",
    [
        "url = str(base.URL) + base.URL.strip()",
        "url = str(base.handlers['url']) + base.handlers.get('url')",
        "log = base.logger(__name__)",
        "client = base.Client()",
        "class Own(base.Client): ...",
        "@base.retried\ndef charge(): ...",
        "def main(): base.configure('live')\nif __name__ == '__main__': main()",
    ],
)
def test_an_import_may_read_a_live_module(choose, statement):
    assert choose(orders=f"from kiosk import base\n{statement}").live == {"kiosk", "kiosk.base"}


OWN_CODE = """
from kiosk import base
import enum
class Mode(enum.Enum): LIVE = 1
def price(): ...
class Handler:
    def total(self): ...
class Invoice:
    def __init__(self): self.cents = 1
"""


@pytest.mark.parametrize(
    "body",
    [
        "base.add(price)",
        "base.add(function=lambda: 1)",
        "base.add(Handler)",
        "base.add(self.total)",
        "base.add(partial(price, 1))",
        "handler = Handler(); base.add(handler)",
        "for function in [price]: base.add(function)",
        "base.Hook(price)",
        "base.register('a')(price)",
        "base.handlers['a'] = price",
        "base.handlers |= {'a': price}",
        "from kiosk.base import handlers; handlers.update({'a': price})",
        "paxos_ray.step(base.add, price)",
        "@base.register('a')\n def handle(): ...",
        "class Own(base.Plugin): ...",
    ],
)
def test_a_function_must_not_store_its_code_in_a_live_module(choose, body):
    assert choose(orders=f"{OWN_CODE}def step(self):\n {body}").live == {"kiosk"}


@pytest.mark.parametrize(
    "body",
    [
        "base.configure('live')",
        "base.add(price())",
        "base.add(Invoice())",
        "base.add(Handler().total())",
        "handler = Handler(); base.add(handler.cents)",
        "total = 1; base.add(total)",
        "base.add(base.set_up)",
        "cents = await paxos_ray.step(price); base.add(cents)",
        "base.add(max([1], key=lambda n: n))",
        "base.retried(price)()",
        "paxos_ray.step(price, base.handlers)",
    ],
)
def test_a_function_may_store_data_in_a_live_module(choose, body):
    assert "kiosk.base" in choose(orders=f"{OWN_CODE}async def step():\n {body}").live


@pytest.mark.parametrize(
    ("statement", "is_live"),
    [
        ("base.add(base.retried(orders.price))", False),
        ("base.add([orders.Handler().total])", False),
        ("base.Client.handler = orders.Handler()", False),
        ("base.render.register(int, orders.price)", False),
        ("base.add(orders.Invoice())", True),
        ("base.configure(orders.Mode.LIVE)", True),
        ("base.add(lambda: 'configuration')", True),
    ],
)
def test_a_live_module_must_not_hold_edited_code(choose, statement, is_live):
    choice = choose(orders=OWN_CODE, main=f"from kiosk import base, orders\n{statement}")
    assert ("kiosk.base" in choice.live) == is_live


def test_the_query_cache_of_an_engine_is_not_a_registry(choose):
    pytest.importorskip("sqlalchemy")
    choice = choose(
        db="import sqlalchemy\nengine = sqlalchemy.create_engine('sqlite://')",
        orders="from kiosk.db import engine\nfrom sqlalchemy import orm\n"
        "class Base(orm.DeclarativeBase): ...\nclass Row(Base):\n __tablename__ = 'rows'\n"
        " id: orm.Mapped[int] = orm.mapped_column(primary_key=True)",
        main="from kiosk.orders import *\nBase.metadata.create_all(engine)\n"
        "with orm.Session(engine) as session: session.get(Row, 1)\nengine.dispose()",
    )
    assert "kiosk.db" in choice.live


def test_the_module_that_configures_the_program_is_irrelevant(choose):
    main = "from kiosk import base, orders\nbase.configure('live')"
    assert not choose(["kiosk/main.py"], orders="import kiosk.base", main=main).reimported


@pytest.mark.parametrize(
    ("body", "changed"),
    [
        ("from kiosk import URL", "kiosk/__init__.py"),
        ("from kiosk import URL", "kiosk/base.py"),
        ("import kiosk; kiosk.other.price()", "kiosk/other.py"),
        ("from . import added", "kiosk/added.py"),
        ("import kiosk.added", "kiosk/added.py"),
        ("importlib.import_module('kiosk.other')", "kiosk/other.py"),
        ("importlib.import_module('.other', package='kiosk')", "kiosk/other.py"),
        ("importlib.import_module(f'kiosk.{name}')", "kiosk/other.py"),
        ("importlib.metadata.version('kiosk')", "kiosk.dist-info/METADATA"),
        ("importlib.resources.files('kiosk')", "kiosk/mail.txt"),
    ],
)
def test_indirect_dependencies_count(choose, body, changed):
    texts = {"__init__": "from .base import URL", "orders": f"def step(): {body}", "other": ""}
    assert "kiosk.orders" in choose([changed], **texts).reimported


def test_a_module_is_imported_for_the_program_only_if_its_live_code_would_do_so(choose):
    texts = {"orders": "def step(): from . import lazy", "lazy": "", "worker": ""}
    live = choose([], unimported=["lazy", "worker"], **texts).live
    assert live & {"kiosk.lazy", "kiosk.worker"} == {"kiosk.lazy"}
