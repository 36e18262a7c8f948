"""The choice of an application's files."""

import importlib
import math
import os
import shutil
import sys
import warnings
from contextlib import nullcontext
from pathlib import Path
from unittest import mock

import pytest

from paxos_ray import InvalidArgument, InvalidClass, Source, TooLarge, system
from paxos_ray.durable.source import file_search
from paxos_ray.durable.source.selection import has_source, select_files
from paxos_ray.machines.user_code import user_modules

ORDERS = """
import dataclasses, functools
PRICE = 100

@functools.cache
def charge():
    return "charged"

@dataclasses.dataclass
class Order:
    def total(self):
        return "total"
"""
BASE = {"kiosk/__init__.py": "", "kiosk/orders.py": ORDERS}


def write(root, files):
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(content if isinstance(content, bytes) else content.encode())
    importlib.invalidate_caches()


def forget():
    for name in [name for name in sys.modules if name.startswith("kiosk")]:
        del sys.modules[name]


@pytest.fixture
def root(tmp_path, monkeypatch):
    write(tmp_path / "src", BASE)
    monkeypatch.syspath_prepend(tmp_path / "src")
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    yield tmp_path / "src"
    forget()


def select(module="kiosk.orders", **options):
    return select_files(importlib.import_module(module).Order, Source(**options))


def added(**options):
    return select(**options).contents.keys() - BASE.keys()


def test_imports_are_followed_without_running_them(root):
    used = {
        "kiosk/late.py": "def f():\n  import json, pytest, absent, kiosk_logs, kiosk_a\n",
        "kiosk/text.py": "'import kiosk_unused'\nfrom .kiosk_unused import kiosk_unused",
        "kiosk/data/prices.csv": "import kiosk_unused",
        "kiosk/binary.py": b"\xff\0",
        "kiosk_a.py": "from kiosk_b.inner import x\nraise SystemExit",
        "kiosk_b/inner.py": "import kiosk_a",
    }
    write(root, used | {"kiosk_unused.py": "", "kiosk_logs/run.txt": ""})
    with mock.patch.dict(sys.modules, kiosk_a=mock.Mock()):
        assert added() == used.keys()
    assert select().packages == ["kiosk", "kiosk_a", "kiosk_b"]


@pytest.mark.parametrize(
    "text",
    [
        b"\xef\xbb\xbfimport kiosk_a\r\n",
        b"# coding: latin-1\n# \xe4\rimport kiosk_a\r",
        b"import os as o, \\\r\n\tkiosk_a.b as c",
        b"import os; from kiosk_a import(x)",
        b"if x: from\tkiosk_a \\\n import*",
        b"import kiosk_a\nprint 'a syntax error'",
        b"import kiosk_a\n'an invalid escape: \\d'",
    ],
)
def test_any_spelling_of_an_import_is_found(root, text):
    write(root, {"kiosk/unused.py": text, "kiosk_a.py": ""})
    assert "kiosk_a.py" in added()


def test_the_digest_covers_only_names_and_contents(root, tmp_path, monkeypatch):
    digest = select().digest
    forget()
    write(tmp_path / "copy", BASE)
    (tmp_path / "copy/kiosk/orders.py").chmod(0o755)
    (tmp_path / "current").symlink_to("copy")
    monkeypatch.syspath_prepend(tmp_path / "current")
    assert select().digest == digest
    write(tmp_path / "copy", {"kiosk/empty": ""})
    assert select().digest != digest


def test_clutter_and_secrets_stay_behind_unless_they_are_named(root, caplog):
    names = ".env .git/a __pycache__/a.pyc a.py~ env/pyvenv.cfg env/a.py a.log a.log.1 a.db-wal"
    write(root / "kiosk", dict.fromkeys([*names.split(), "a.db", "prod.env"], ""))
    os.mkfifo(root / "kiosk/pipe")
    assert not added(exclude=["*.db", "*.env"]) and not caplog.text
    assert not added(include=["kiosk", "kiosk/*", "**", "**/*.py"])
    assert "kiosk/a.db, kiosk/prod.env." in caplog.text
    assert added(include=["kiosk/*.db", "kiosk/.env"]) == {"kiosk/a.db", "kiosk/.env"}


def test_only_links_that_stay_inside_are_followed(root, tmp_path):
    write(tmp_path, {"outside/a": "", "src/common/a": "", "src/.env": "", "src/.aws/keys": ""})
    targets = "../common", "../../outside", "../../outside/a", ".", "..", "gone", "6", "../.env"
    for number, target in enumerate((*targets, "../.aws/keys")):
        (root / f"kiosk/{number}").symlink_to(target)
    assert added() == {"kiosk/0/a"}
    with pytest.raises(InvalidArgument, match="links must not lead out"):
        select(include="kiosk/1/a")


def test_files_are_included_and_excluded(root):
    used = {
        "configs/a.yaml": "",
        "[id].txt": "",
        "kiosk_a/b.py": "import kiosk_b",
        "kiosk_b.py": "",
    }
    unused = "configs/b.yaml", "configs/c.txt", "kiosk/x/y.csv", "kiosk/x/tests/a.py", "kiosk_c.py"
    write(root, used | dict.fromkeys(unused, "import kiosk_c"))
    include = Path("configs/*.yaml"), "./[id].txt", "kiosk_a.b"
    exclude = "tests/", "kiosk/**/*.csv", "configs/b.*"
    assert added(include=include, exclude=exclude, shared="kiosk_a") == used.keys()
    assert "configs" not in select(include=include).packages


def test_other_installed_packages_need_to_be_included(root, monkeypatch):
    monkeypatch.setattr(user_modules, "_installed", lambda: (root,))
    write(root, {"kiosk/__init__.py": "import kiosk_a", "kiosk_a.py": ""})
    assert not added()
    assert added(include="kiosk_a") == {"kiosk_a.py"}


def test_a_namespace_package_has_all_its_folders(root, tmp_path, monkeypatch):
    (root / "kiosk/__init__.py").unlink()
    write(tmp_path, {"other/kiosk/more.py": ""})
    monkeypatch.syspath_prepend(tmp_path / "other")
    assert added() == {"kiosk/more.py"}


@pytest.mark.parametrize("name", ["kiosk_a.py", "kiosk_a/__init__.py"])
def test_a_class_can_be_in_a_top_level_module(root, name):
    write(root, {name: ORDERS})
    assert list(select("kiosk_a").contents) == [name]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"include": "configs/*.yaml"}, "matches no file"),
        ({"include": "kiosk.yaml"}, "matches no file"),
        ({"include": "json"}, "not a module in the application"),
        ({"include": "../a"}, "not a relative path"),
        ({"exclude": Path("/a")}, "not a relative path"),
        ({"include": None}, "takes a name"),
        ({"exclude": [b"a"]}, "takes a name"),
        ({"exclude": "*.py"}, "which defines Order"),
        ({"shared": "kiosk/orders.py"}, "names of modules"),
        ({"shared": "kiosk.order"}, "not a module in the deployed"),
    ],
)
def test_bad_options_are_rejected(root, options, message):
    with pytest.raises(InvalidArgument, match=message):
        select(**options)


@pytest.mark.parametrize(
    ("members", "message"),
    [
        ({"__module__": "__main__"}, "script or a notebook"),
        ({"__qualname__": "f.<locals>.Order"}, "in a function"),
        ({"__module__": "absent"}, "not imported from a file"),
        ({}, "does not have it"),
    ],
)
def test_some_classes_have_no_source(members, message):
    cls = type("Order", (), members)
    assert not has_source(cls)
    with pytest.raises(InvalidClass, match=message):
        select_files(cls, Source())


def test_an_archive_is_rejected(root, tmp_path, monkeypatch):
    write(tmp_path, {"zipped/kiosk_a.py": ORDERS, "src/kiosk/a.py": "import kiosk_a"})
    monkeypatch.syspath_prepend(shutil.make_archive(tmp_path / "a", "zip", tmp_path / "zipped"))
    for module in ("kiosk_a", "kiosk.orders"):
        with pytest.raises(InvalidClass, match="in an archive"):
            select(module)
    assert added(exclude="kiosk_a") == {"kiosk/a.py"}


def test_too_much_source_is_rejected_before_it_is_read(root, monkeypatch):
    write(root, {"kiosk/weights": ""})
    os.truncate(root / "kiosk/weights", 65 << 20)
    unread = mock.patch.object(Path, "read_bytes", pytest.fail)
    with unread, pytest.raises(TooLarge, match=r"largest are kiosk/weights .*exclude"):
        select()
    monkeypatch.setattr(file_search, "MAX_FILES", 2)
    with pytest.raises(TooLarge, match="Most are in kiosk"):
        select()
    assert not added(exclude="weights")


@pytest.mark.parametrize("module", ["orders", "other"])
@pytest.mark.parametrize("old", ['"charged"', '"total"', "100"])
def test_a_file_that_is_newer_than_its_module_is_rejected(root, monkeypatch, module, old):
    monkeypatch.setattr(sys, "dont_write_bytecode", old != "100")  # only a cache has the variables
    write(root, {"kiosk/other.py": ORDERS})
    imported = importlib.import_module(f"kiosk.{module}")
    write(root, {f"kiosk/{module}.py": ORDERS.replace(old, "25")})
    with pytest.raises(InvalidClass, match=f"{module}.py has changed"):
        select()
    importlib.reload(imported)
    assert not added(exclude="other.py")


def test_a_class_from_before_a_new_import_is_rejected(root):
    old = importlib.import_module("kiosk.orders").Order
    write(root, {"kiosk/orders.py": ORDERS.replace('"total"', "25")})
    forget()
    assert not added()
    with pytest.raises(InvalidClass, match="has changed"):
        select_files(old, Source())


@pytest.mark.parametrize("has_cache", [False, True])
def test_mocks_and_a_touch_are_no_changes(root, monkeypatch, has_cache):
    monkeypatch.setattr(sys, "dont_write_bytecode", not has_cache)
    before = select()
    os.utime(root / "kiosk/orders.py", (1, 1))
    with (
        mock.patch.multiple("kiosk.orders", PRICE=1, charge=lambda: 1, functools=mock.MagicMock()),
        mock.patch("kiosk.orders.Order.total", autospec=True),
    ):
        assert select() == before


def test_rewritten_assertions_are_no_changes(root):
    write(root, {"kiosk_test.py": ORDERS.replace('return "total"', "assert self")})
    pytest.register_assert_rewrite("kiosk_test")
    assert select("kiosk_test").packages == ["kiosk_test"]
    assert "@pytest_ar" in vars(sys.modules["kiosk_test"])


def test_a_file_from_before_the_program_is_not_compared(root, monkeypatch):
    """Tracers replace code, and a cache can be from another build of Python."""
    total = importlib.import_module("kiosk.orders").Order.total
    total.__code__ = total.__code__.replace(co_consts=(None, "traced"))
    monkeypatch.setattr(system, "program_start_time", lambda: math.inf)
    assert not added()


def test_a_warning_of_the_compiler_is_no_change(root):
    write(root, {"kiosk/orders.py": ORDERS + "PATTERN = '\\d'"})
    for action in ("ignore", "error"):
        with warnings.catch_warnings(action=action):
            assert not added()


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"__file__": "/absent/kiosk/orders.py"}, "is gone"),
        ({"__file__": sys.executable}, "only bytecode"),
        ({"__file__": __file__}, "does not match the path"),
    ],
)
def test_a_module_needs_its_own_file(root, change, message):
    module = importlib.import_module("kiosk.orders")
    with mock.patch.multiple(module, **change), pytest.raises(InvalidClass, match=message):
        select()
    assert has_source(module.Order)


def test_a_class_of_python_has_no_source():
    with pytest.raises(InvalidClass, match="not part of your application"):
        select_files(mock.Mock, Source())


def test_a_class_in_a_folder_that_is_left_out_is_rejected(root):
    write(root, {"kiosk/env/pyvenv.cfg": "", "kiosk/env/orders.py": ORDERS})
    with pytest.raises(InvalidClass, match=r"kiosk/env/orders\.py is in a virtual environment"):
        select("kiosk.env.orders")


def test_a_file_that_cannot_be_read_is_named(root):
    denied = mock.patch.object(Path, "read_bytes", side_effect=PermissionError("kiosk/a"))
    with denied, pytest.raises(InvalidClass, match="cannot be read: kiosk/a"):
        select()


def test_the_limits_themselves_are_allowed(root, monkeypatch):
    monkeypatch.setattr(file_search, "MAX_FILES", 2)
    monkeypatch.setattr(file_search, "MAX_BYTES", len(ORDERS))
    assert not added()
    write(root, {"kiosk/__init__.py": " "})
    with pytest.raises(TooLarge, match=f"total {len(ORDERS) + 1} bytes.* are kiosk/orders.py"):
        select()


def test_the_folders_with_most_files_are_named(root, monkeypatch):
    monkeypatch.setattr(file_search, "MAX_FILES", 5)
    write(root, dict.fromkeys(["kiosk/a/b/1", "kiosk/a/c/2", "kiosk/a/3", "top"], ""))
    with pytest.raises(TooLarge, match=r"in kiosk/a \(3\), kiosk \(2\), \. \(1\)\. "):
        select(include="top")


def test_each_kind_of_clutter_and_secret_is_known(root, caplog):
    clutter = "#a# node_modules/a nohup.out a.pyo a.pid a.egg-info/a a.log.gz a.sqlite3-journal"
    environments = "b/conda-meta/a b/a c/CACHEDIR.TAG c/a"
    secrets = "a.KEY a.duckdb a.p12 a.pem a.pfx a.sqlite a.sqlite3"
    kept = {"catalog", "a.logic", "a.keys", "a.db.txt"}
    names = *clutter.split(), *environments.split(), *secrets.split(), *kept
    write(root / "kiosk", dict.fromkeys(names, ""))
    assert added() == {f"kiosk/{name}" for name in kept}
    assert caplog.records[0].args[1].replace("kiosk/", "").split(", ") == secrets.split()
    caplog.clear()
    select_files(sys.modules["kiosk.orders"].Order, Source(), warns=False)
    assert not caplog.text


def test_a_hidden_folder_is_only_searched_if_it_is_named(root):
    write(root, {".a/b/1.txt": "", "c/node_modules/2.txt": "", "c/__pycache__/3.txt": ""})
    assert added(include=".a/*/*.txt") == {".a/b/1.txt"}
    assert added(include="c/node_modules/*") == {"c/node_modules/2.txt"}
    assert not added(include="c/**/*.txt")


def test_links_that_are_left_out_are_named(root, tmp_path, caplog):
    write(tmp_path, {"outside.txt": "", "src/a.pem": "", "src/a.log": "", "src/a.txt": ""})
    for name, target in {
        "kiosk/1": "../a.pem",
        "kiosk/2": "../a.log",
        "b.txt": "../outside.txt",
    }.items():
        (root / name).symlink_to(target)
    assert added(include="*.txt") == {"a.txt"}
    assert "outside: b.txt, kiosk/1, kiosk/2. " in caplog.text


def test_an_application_below_a_hidden_folder_keeps_its_links(tmp_path, monkeypatch, root):
    write(tmp_path / ".hidden", BASE | {"a.txt": ""})
    (tmp_path / ".hidden/kiosk/link").symlink_to("../a.txt")
    monkeypatch.syspath_prepend(tmp_path / ".hidden")
    assert added() == {"kiosk/link"}


@pytest.mark.parametrize(
    ("pattern", "left"),
    [
        ("a", "b/1 [c]"),
        ("kiosk/a", "b/1 b/a/1 [c]"),
        ("kiosk/*/1", "b/a/1 [c]"),
        ("kiosk/**/1", "[c]"),
        ("b/a", "a/1 b/1 b/a/1 [c]"),
        ("[c]", "a/1 b/1 b/a/1"),
        ("kiosk/a/1/more", "a/1 b/1 b/a/1 [c]"),
    ],
)
def test_only_a_pattern_without_a_slash_excludes_at_any_depth(root, pattern, left):
    write(root / "kiosk", dict.fromkeys(["a/1", "b/1", "b/a/1", "[c]"], ""))
    assert added(exclude=pattern) == {f"kiosk/{name}" for name in left.split()}


def test_a_package_next_to_the_package_of_the_class_is_found_without_the_path(root):
    write(root, {"kiosk/late.py": "import kiosk_a, __main__", "kiosk_a.py": "", "__main__.py": ""})
    importlib.import_module("kiosk.orders")
    sys.path.remove(str(root))
    assert added() == {"kiosk/late.py", "kiosk_a.py"}


def test_a_finder_that_rejects_a_name_is_skipped(root, tmp_path, monkeypatch):
    write(tmp_path, {"src/kiosk/late.py": "import kiosk_a", "other/kiosk_a.py": ""})
    monkeypatch.syspath_prepend(tmp_path / "other")
    cls = importlib.import_module("kiosk.orders").Order
    refusing = mock.Mock(**{"find_spec.side_effect": ImportError})
    with mock.patch.object(sys, "meta_path", [object(), refusing, *sys.meta_path]):
        assert "kiosk_a.py" in select_files(cls, Source()).contents


MEMBERS = """
import functools

def decorate(function):
    return functools.wraps(function)(lambda: function())

@decorate
def decorated(): return "decorated"

def numbers(x): return x in {1.5, float("nan")}, 1e999 - 1e999, 0.0

def outer(first): return lambda: first.attribute + 1

class Order:
    @staticmethod
    def static(): return "static"
    @classmethod
    def of_class(cls): return "of class"
    @property
    def computed(self): return "computed"
    class Inner:
        def inner(self): return "inner"
"""


@pytest.mark.parametrize(
    ("old", "new"),
    [
        *((f'"{text}"', "1") for text in ("decorated", "static", "of class", "computed", "inner")),
        ("0.0", "-0.0"),
        ("+ 1", "- 1"),
        (".attribute", ".other"),
        ("(x): return x", "(y): return y"),
    ],
)
def test_a_change_of_any_member_is_noticed(root, old, new):
    write(root, {"kiosk/orders.py": MEMBERS})
    assert not added()
    write(root, {"kiosk/orders.py": MEMBERS.replace(old, new)})
    with pytest.raises(InvalidClass, match="has changed"):
        select()


@pytest.mark.parametrize("text", [f"# moved\n{MEMBERS}", MEMBERS.replace("outer", "renamed"), "("])
def test_moved_lines_and_functions_that_are_gone_prove_no_change(root, text):
    write(root, {"kiosk/orders.py": MEMBERS})
    assert not added()
    write(root, {"kiosk/orders.py": text})
    assert not added()


def test_a_change_is_noticed_behind_files_that_are_not_compared(root):
    write(root, {"kiosk/a.csv": "", "kiosk/a.py": "", "kiosk/orders.py": MEMBERS})
    assert added() == {"kiosk/a.csv", "kiosk/a.py"}
    write(root, {"kiosk/orders.py": MEMBERS.replace("+ 1", "- 1")})
    with pytest.raises(InvalidClass, match="has changed"):
        select()


def test_members_of_other_modules_and_copies_are_not_compared(root, tmp_path):
    write(root, {"kiosk/other.py": ORDERS.replace('"total"', "1").replace('"charged"', "2")})
    other = importlib.import_module("kiosk.other")
    with mock.patch.multiple("kiosk.orders", charge=other.charge):
        assert added() == {"kiosk/other.py"}
    write(root, {"kiosk/other.py": ORDERS})
    with mock.patch.object(other, "__file__", str(tmp_path / "other.py")):
        assert added() == {"kiosk/other.py"}


@pytest.mark.parametrize(
    "damage",
    [
        lambda cache: b"",
        lambda cache: cache[:20],
        lambda cache: b"\0" + cache[1:],
        lambda cache: cache[:4] + b"\1" + cache[5:],
    ],
    ids=["empty", "cut", "of another Python", "by hash"],
)
def test_an_unusable_cache_proves_no_change(root, monkeypatch, damage):
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    cache = Path(importlib.import_module("kiosk.orders").__spec__.cached)
    write(root, {"kiosk/orders.py": ORDERS.replace("100", "25")})
    with mock.patch.object(sys, "dont_write_bytecode", True):  # no import would have renewed it
        assert not added()
    with mock.patch.object(os, "access", return_value=False):
        assert not added()
    cache.write_bytes(damage(cache.read_bytes()))
    assert not added()


@pytest.mark.parametrize(("age_s", "is_compared"), [(1, True), (3, False)])
def test_the_times_of_files_may_be_rounded(root, monkeypatch, age_s, is_compared):
    cls = importlib.import_module("kiosk.orders").Order
    write(root, {"kiosk/orders.py": ORDERS.replace('"total"', "25")})
    start = (root / "kiosk/orders.py").stat().st_ctime + age_s
    monkeypatch.setattr(system, "program_start_time", lambda: start)
    with pytest.raises(InvalidClass) if is_compared else nullcontext():
        select()
    forget()
    assert not added()
    with pytest.raises(InvalidClass):  # a class that its module has replaced is always compared
        select_files(cls, Source())
