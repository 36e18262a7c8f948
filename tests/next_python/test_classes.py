"""Replicated objects continue on the next Python, whether this release or 0.18 stored them."""

import ast
import os
import re
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from textwrap import dedent

import pytest

from paxos_ray import __version__
from tests.released.installed import ROOT, unpacked

pytestmark = pytest.mark.slow

SHOP = """
import contextlib, dataclasses, enum, functools, re, typing
from abc import ABC, abstractmethod
from collections import defaultdict
from decimal import Decimal
import attrs, pydantic, paxos_ray

RATE = 2

class Size(enum.Enum):
    SMALL = 1
    LARGE = 2

class Rights(enum.Flag):
    READ = 1
    WRITE = 2

@dataclasses.dataclass(frozen=True, slots=True)
class Article:
    name: str
    size: Size = Size.SMALL
    tags: tuple = dataclasses.field(default_factory=tuple)

class Point(typing.NamedTuple):
    x: int
    y: int = 0

class Payment(typing.TypedDict):
    cents: int

class Customer(pydantic.BaseModel):
    name: str = "anon"

@attrs.frozen
class Label:
    text: str = ""

class Sized(typing.Protocol):
    def size(self): ...

class Base[T](ABC):
    @abstractmethod
    def add(self, name): ...

@contextlib.contextmanager
def nothing():
    yield

@functools.cache
def double(number):
    return 2 * number

@dataclasses.dataclass
class Order:  # only arguments use this class
    number: int
    def total(self):
        return self.number + 1

@paxos_ray.replicated
class Shop(Base[int]):
    __version__ = 1
    LIMITS = {Size.SMALL: Decimal("1.5"), "name": re.compile("a+"), "rights": Rights.READ}

    def __init__(self):
        self.counts = defaultdict(lambda: 0)
        self.migrations, self.notes, self.orders, self.ballast = 0, [], [], b""
        self.others = [Point(1), Payment(cents=1), Customer(), Label(), Sized]

    def add(self, name):
        def key(text: str) -> Article:
            return Article(text)
        with nothing():
            self.counts[key(name)] += double(1) * RATE // 2
        return self.counts[key(name)]

    def place(self, order):
        self.orders.append(order)

    def fill(self, size):
        self.ballast = bytes(size)

    def remind(self, delay_ms):
        paxos_ray.context().after(delay_ms, "note", lambda: "tea", name="tea")

    def note(self, text):
        self.notes.append(text())

    @paxos_ray.query
    def read(self):
        return self.migrations, [order.total() for order in self.orders], self.notes

def migrate(shop):
    shop.migrations += 1
"""

SECOND = SHOP.replace("RATE = 2", "RATE = 3")

PROLOG = """
import os, time, paxos_ray, shop
from shop import *

def failure(call, *args, **kwargs):
    try:
        call(*args, **kwargs)
    except Exception as error:
        return f"{type(error).__name__}: {error}"

def embed(**options):
    global island
    island = paxos_ray.embed("shop", **{"storage": "data", **options})

def crash():
    print(repr(None), flush=True)
    os._exit(0)
"""

FILL = """
stock = island.deploy("stock", Shop)
stock.add("a"), stock.place(Order(1)), stock.remind(3_600_000)
"""


TRANSIENT = shutil.ignore_patterns(".owner", "*-shm", "*-spare", "*.sock")


class Programs:
    """Runs programs in one directory, each with a chosen Python, release and source."""

    def __init__(self, folder, next_python):
        self.folder, self.next = folder, next_python

    def environment(self, release=None):
        package = unpacked(release) if release else ROOT
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        return {**os.environ, "PYTHONPATH": str(package), "PATH": path}

    def run(self, code, source=SHOP, python=sys.executable, release=None, start="embed()"):
        """Run `code` on the island, and return the value of its last line."""
        (self.folder / "shop.py").write_text(source)
        *lines, last = dedent(code).strip().splitlines()
        lines = [PROLOG, start, *lines, f"print(repr(({last})))"]
        done = subprocess.run(
            [python, "-B", "-c", "\n".join([*lines, "'island' in dir() and island.shutdown()"])],
            cwd=self.folder,
            env=self.environment(release),
            capture_output=True,
            text=True,
            timeout=120,
        )
        assert done.returncode == 0, done.stderr
        return ast.literal_eval(done.stdout.splitlines()[-1])

    def later(self, code, source=SHOP, **options):
        return self.run(code, source, self.next, **options)

    def follow(self, error):
        """Run the commands in an error message, with the release that it names."""
        assert f"paxos_ray {__version__}," in error
        (commands,) = re.findall("`(.*)`", error)
        subprocess.run(
            commands, shell=True, check=True, cwd=self.folder, env=self.environment(None)
        )

    def files(self, name):
        """Return what a directory stores. Opening a database merges its write-ahead log."""
        with TemporaryDirectory() as copy:
            shutil.copytree(self.folder / name, copy, dirs_exist_ok=True, ignore=TRANSIENT)
            stored = {}
            for path in Path(copy).rglob("*.citizen"):
                with closing(sqlite3.connect(path)) as database:
                    stored[path.name] = list(database.iterdump())
            return stored | {
                path.relative_to(copy): path.read_bytes()
                for path in Path(copy).rglob("*")
                if path.is_file() and path.name not in stored
            }


@pytest.fixture
def programs(tmp_path, next_python):
    return Programs(tmp_path, next_python)


def test_a_class_with_text_needs_no_redeployment(programs):
    programs.run(FILL + "stock.remind(1_500)")
    assert programs.later("""
        stock = island.get("stock")
        while not stock.read()[2]: time.sleep(0.05)
        stock.add("a"), stock.add("b"), stock.read()
    """) == (4, 2, (0, [2], ["tea"]))
    unchanged = """
        island.deploy("stock", Shop), island.get("stock", Shop)
        island.upgrade("stock", Shop, lambda shop: 1 / 0).read()[0]
    """
    assert programs.later(unchanged) == 0
    changed = 'island.upgrade("stock", Shop, migrate).read()[0], island.get("stock").add("c")'
    assert programs.later(changed, SECOND) == (1, 3)
    # An earlier Python may be unable to load the class, which `deploy` resolves.
    assert programs.run(f'island.deploy("stock", Shop)\n{changed}', SECOND) == (1, 6)


CHANGES = {
    "a comment": ("RATE = 2", "RATE = 2  # for now"),
    "a method": ("self.orders.append(order)", "self.orders.insert(0, order)"),
    "a lambda": ("lambda: 0", "lambda: 1"),
    "a wrapped function": ("    yield", "    yield 1"),
    "a field's default": ("size: Size = Size.SMALL", "size: Size = Size.LARGE"),
    "a dataclass option": ("frozen=True,", "frozen=True, order=True,"),
    "a member": ("LARGE = 2", "LARGE = 3"),
    "a named tuple": ("y: int = 0", "y: int = 1"),
    "a model": ('"anon"', '"nobody"'),
    "a constant": ('"1.5"', '"2.5"'),
}


def test_changes_are_noticed_across_versions(programs):
    programs.run(FILL + "None")
    errors = programs.later(f"""
        import importlib, linecache, pathlib
        source, errors = pathlib.Path("shop.py").read_text(), {{}}
        for change, (old, new) in {CHANGES}.items():
            pathlib.Path("shop.py").write_text(source.replace(old, new)), linecache.clearcache()
            errors[change] = str(failure(island.deploy, "stock", importlib.reload(shop).Shop))[:15]
        errors
    """)
    assert errors == dict.fromkeys(CHANGES, "AlreadyDeployed") | {"a comment": "None"}
    error, migrations = programs.later(
        """
        error = failure(island.upgrade, "stock", Shop, migrate)
        island.deploy("stock", Shop)
        error, island.upgrade("stock", Shop, migrate).read()[0]
        """,
        SHOP.replace("__version__ = 1", "__version__ = 2"),
    )
    assert re.match(r"ClassNeeded.*island\.deploy", error), "a Python could add such an attribute"
    assert migrations == 0


def test_the_rules_of_once_apply_across_versions(programs):
    programs.run(FILL + "None")
    once = 'island.upgrade("stock", Shop, migrate, once=True)'
    assert programs.run(f"{once}.read()[0]", SECOND) == 1
    assert programs.later(f'{once}.add("b")') == 3, "an older copy of the program"
    assert programs.later(f"{once}.read()[0]", SECOND) == 1
    edited = SECOND.replace("migrations += 1", "migrations += 2")
    assert programs.later(f"failure(lambda: {once})", edited).startswith("MigrationChanged")


def test_a_class_without_text_waits_for_deploy(programs):
    programs.run(FILL + "None", release="0.18.0")
    waiting, uncertain, stub, read = programs.later("""
        waiting = failure(island.get("stock").read)
        uncertain = failure(island.upgrade, "stock", Shop, migrate)
        stock = island.deploy("stock", Shop)
        waiting, uncertain, failure(stock.add, "b"), island.upgrade("stock", Shop, migrate).read()
    """)
    assert re.match(r"ClassNeeded.*island\.deploy\('stock', Shop\)", waiting)
    assert re.match(r"ClassNeeded.*migration migrate.*island\.deploy\('stock', Shop\)", uncertain)
    assert re.match(r"ClassNeeded.*Shop\.__init__\.<locals>\.<lambda>", stub)
    assert read == (0, [2], [])
    repair = SECOND + "    shop.counts.default_factory = int"
    assert programs.later('island.upgrade("stock", Shop, migrate).add("b")', repair) == 3


@pytest.mark.parametrize("call", ['deploy("stock", Shop)', 'upgrade("stock", Shop, migrate)'])
def test_a_class_from_0_18_gains_its_text(programs, call):
    programs.run(FILL + "None", release="0.18.0")
    assert programs.run(f"island.{call}.read()") == (0, [2], [])
    assert programs.later("""
        stock = island.get("stock")
        stock.add("a"), stock.add("b"), island.upgrade("stock", Shop, migrate).read()
    """) == (4, 2, (0, [2], []))


def test_a_backup_needs_no_redeployment(programs):
    programs.run(FILL + 'stock.fill(100_000), stock.add("a"), island.backup("backup")\nNone')
    start = 'embed(storage="new", from_backup="backup")'
    assert programs.later('island.get("stock").add("a")', start=start) == 6


@pytest.mark.parametrize("release", [None, "0.18.0"])
def test_a_killed_island_needs_a_clean_stop(programs, release):
    programs.run(FILL + "crash()", release=release)
    before = programs.files("data")
    error = programs.later("failure(embed)", start="")
    assert re.match(r"StorageError.*only Python 3\.\d+ can repeat", error)
    assert programs.files("data") == before
    programs.follow(error)
    assert programs.later('island.deploy("stock", Shop).add("a")') == 4


@pytest.mark.parametrize("source", ["archive", "backup"])
def test_calls_in_an_archive_or_backup_need_a_new_backup(programs, source):
    calls = 'stock.fill(2_000_000), stock.add("a"), island.backup("backup")\nNone'
    programs.run(FILL + calls, start='embed(archive="archive")')
    before = programs.files("archive")
    error = programs.later(f'failure(embed, storage="new", from_backup="{source}")', start="")
    assert re.match(r"StorageError.*only Python 3\.\d+ can repeat", error)
    assert programs.files("archive") == before
    programs.follow(error)
    start = 'embed(storage="new", from_backup="shop-restored.backup")'
    code = 'island.get("stock").add("a"), island.release()'
    assert programs.later(code, start=start) == (6, True)


def test_an_archive_that_spans_the_change_can_be_restored(programs):
    programs.run(FILL + "None", start='embed(archive="archive")')
    programs.later('island.get("stock").add("a")', start='embed(archive="archive")')
    start = 'embed(storage="new", from_backup="archive")'
    assert programs.later('island.get("stock").add("a")', start=start) == 6
