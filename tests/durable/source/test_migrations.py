"""A migration of a group from source outlives its release, and stores no variable's value."""

import runpy
import sys

import pytest

from paxos_ray import InvalidClass, MigrationChanged, MigrationFailed, check_runs
from paxos_ray.machines.user_code import user_modules
from tests.durable.runs import reaches
from tests.durable.source.projects import stored_bytes

pytestmark = pytest.mark.slow

ORDERS = """
import enum, paxos_ray
from collections import defaultdict
START = {release}

class Size(enum.Enum):
    SMALL = {release}

class Order:
    def __init__(self):
        self.notes = []
    def read(self):
        return ["small" if each is Size.SMALL else each for each in self.notes]
    @paxos_ray.workflow
    async def wait(self):
        await paxos_ray.context().receive("go")
    def begin(self):
        self.counts, self.other = defaultdict(lambda: START), defaultdict(lambda: -1)
    def count(self, key):
        return self.counts[key]
"""

CONFIG = """
import functools, os, threading

class Settings:
    def __init__(self):
        self.key, self.lock = os.environ["SHOP_KEY"], threading.Lock()

settings = Settings()
KEY = os.environ["SHOP_KEY"]
LENGTH = len(KEY)
HEADERS = {"a": "b"}
HEADERS["key"] = KEY
if KEY.startswith("first"):
    MODE = 1
else:
    MODE = 2

@functools.cache
def get_settings():
    return settings

def with_key(key):
    return lambda function: functools.wraps(function)(lambda order: function(order, key))
"""

RATES = """
from decimal import Decimal
from shop.orders import Size
RATE = 2 * 5
TABLE = {"s": Size.SMALL, "d": Decimal(RATE)}
def times(n, rate=RATE):
    return rate + times(n - 1) if n else 0
"""

CHANGES = """
import functools, logging, shop.rates
from shop import rates
from shop.config import *
from shop.orders import Size
from shop.rates import RATE, TABLE, times
log = logging.getLogger(__name__)
"""


@pytest.fixture
def release(island, project, monkeypatch):
    """Deploys a release. The first one is deployed already, and has the actors "a" and "b"."""
    monkeypatch.setenv("SHOP_KEY", "first-secret")

    def release(number, text=None, files=None, source=True, **options):
        files = {"shop/orders.py": ORDERS.format(release=number), **(files or {})}
        if text is None:
            cls = project.release(files).Order
        else:
            changes = project.release({**files, "shop/changes.py": CHANGES + text}, "shop.changes")
            cls = changes.shop.orders.Order
            options["migrate"] = changes.change
        return island.actors("orders", cls, source=source, **options)

    orders = release(1, files={"shop/config.py": CONFIG, "shop/rates.py": RATES})
    assert orders["a"].read() == orders["b"].read() == []
    return release


def noting(expression):
    return f"def change(order):\n    log.debug('runs')\n    order.notes += [{expression}]"


@pytest.mark.parametrize("is_installed", [False, True])
def test_it_outlives_its_module_helpers_and_constants(release, project, monkeypatch, is_installed):
    if is_installed:
        folders = *user_modules._installed(), project.folder
        monkeypatch.setattr(user_modules, "_installed", lambda: folders)
    release(2, noting("RATE, times(2), rates.times(3), shop.rates.RATE, *TABLE.values()"))
    orders = release(3, files={"shop/changes.py": None, "shop/rates.py": None})
    assert orders["a"].read() == [10, 20, 30, 10, "small", 10]


@pytest.mark.parametrize(
    "text",
    [
        noting("len(settings.key)"),
        noting("len(get_settings().key)"),
        noting("len(shop.config.KEY)"),
        noting("len(HEADERS['key'])"),
        noting("LENGTH"),
        noting("3 * MODE"),
        "async def change(order, *, key=KEY): order.notes += [len(key)]",
        "@with_key(KEY)\ndef change(order, key): order.notes += [len(key)]",
        "change = functools.partial(lambda s, order: order.notes.append(len(s.key)), settings)",
        "change = functools.partial(lambda key, order: order.notes.append(len(key)), KEY)",
        "def make(key): return lambda order: order.notes.append(len(key))\nchange = make(KEY)",
        "def change(order):\n from .config import KEY\n order.notes += [len(KEY)]",
        "class C:\n __n = 0\n def __call__(self, o): o.notes += [LENGTH + self.__n]\nchange = C()",
    ],
)
def test_it_has_the_environment_of_the_host(island, release, monkeypatch, caplog, text):
    release(2, text)
    assert b"first-secret" not in stored_bytes(island)
    monkeypatch.setenv("SHOP_KEY", "second")
    assert release(3, text)["a"].read() == [6]
    assert "migration" not in caplog.text


def test_a_variable_that_is_gone_is_named(release):
    release(2, noting("len(settings.key)"))
    with pytest.raises(MigrationFailed, match=r"uses shop\.config\.settings, which is missing"):
        release(3, files={"shop/config.py": ""})["a"].read()
    assert release(4, files={"shop/config.py": CONFIG})["a"].read() == [12]


def test_only_a_correction_changes_it(release, caplog):
    release(2, noting("RATE"))
    orders = release(3, noting("RATE"), {"shop/rates.py": RATES.replace("2 * 5", "7")})
    assert "as it was first deployed" in caplog.text
    assert orders["a"].read() == [10]
    with pytest.raises(MigrationChanged):
        release(4, noting("-RATE"))
    orders = release(4, noting("-RATE"), correction=True)
    assert (orders["a"].read(), orders["b"].read()) == ([10], [-7])


@pytest.mark.parametrize("source", [True, False])
@pytest.mark.parametrize("rate", ["2 * 5", "7"])
def test_a_group_changes_to_source_or_back_with_it(release, source, rate):
    text = noting("RATE, Size.SMALL")
    assert release(2, text, source=source)["a"].read() == [10, "small"]
    with pytest.raises(MigrationChanged):
        release(3, noting("0"), source=not source)
    orders = release(3, text, {"shop/rates.py": RATES.replace("2 * 5", rate)}, source=not source)
    assert orders["a"].read() == orders["b"].read() == [10, "small"]
    assert release(4, text, source=source)["b"].read() == [10, "small"]


def test_a_callable_object_keeps_its_arguments(release):
    text = "class Add(set):\n def __call__(self, order): order.notes += self\nchange = Add([%d])"
    release(2, text % 1)
    with pytest.raises(MigrationChanged):
        release(3, text % 2)
    assert release(3)["a"].read() == [1]


def test_going_back_withdraws_it(release):
    assert release(2, noting("RATE"))["a"].read() == [10]
    assert release(1, files={"shop/changes.py": None}, downgrade=True)["b"].read() == []
    orders = release(3, noting("RATE"))
    assert orders["a"].read() == orders["b"].read() == [10]


def test_a_check_of_runs_tries_it(island, release, project):
    reaches(release(1)["a"].wait.start(), "waiting")
    files = {"shop/changes.py": CHANGES + noting("int(settings.key[:5])")}
    change = project.release(files, "shop.changes").change
    check = check_runs(island.actors("orders"), sys.modules["shop.orders"].Order, migrate=change)
    assert "with base 10: 'first'" in str(check)


def test_it_may_be_in_the_deploying_script(island, release, tmp_path):
    def deploy(expression):
        script = tmp_path / "deploy.py"
        script.write_text(
            f"{CHANGES}\nN = 3\nown = Settings()\n{noting(expression)}\n"
            "orders = island.actors('orders', shop.orders.Order, source=True, migrate=change)"
        )
        return runpy.run_path(str(script), {"island": island}, "__main__")["orders"]

    with pytest.raises(InvalidClass, match="`own` of the module __main__"):
        deploy("own.key")
    assert deploy("N, len(settings.key), Size.SMALL")["a"].read() == [3, 12, "small"]
    assert b"first-secret" not in stored_bytes(island)


def test_it_may_leave_a_lambda_in_the_state(island, release):
    text = "def change(order): order.counts = shop.orders.defaultdict(lambda: RATE)"
    assert release(2, text)["a"].count("x") == 10
    assert release(3, files={"shop/changes.py": None})["a"].count("y") == 10


def test_a_stored_lambda_names_the_variable_that_is_gone(release):
    release(2)["a"].begin()
    renamed = {"shop/orders.py": ORDERS.format(release=3).replace("START", "FIRST")}
    with pytest.raises(MigrationFailed, match=r"uses `START`, which the module shop\.orders no"):
        release(3, files=renamed)["a"].count("x")
    assert release(4)["a"].count("x") == 4
