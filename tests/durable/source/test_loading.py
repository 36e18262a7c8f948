"""How a process gets the class of a deployment, and what it says if it cannot."""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from paxos_ray import StorageError, UnknownObject
from paxos_ray.durable.source import loading
from paxos_ray.durable.source.loading import ImportFailed, import_class, note_imported_source
from paxos_ray.durable.source.modules import PrefixedVersion
from paxos_ray.machines.user_code.applications import Application
from tests.durable.source.versions import stored

pytestmark = pytest.mark.usefixtures("install")

CLIENT = SimpleNamespace(link=SimpleNamespace(hosts=None))


def depot(top=""):
    return {"depot/__init__.py": "", "depot/orders.py": f"{top}\nclass Order: pass"}


def load(top=""):
    record, _folder = stored(depot(top))
    return import_class(CLIENT, "orders", record)


def test_only_files_that_differ_from_the_main_version_are_imported_alongside_it():
    record, _folder = stored(depot())
    loading.install(None, "orders", record)
    application, cls = load()
    assert (application, cls.__module__) == (Application.of_process, "depot.orders")
    application, cls = load("PRICE = 2")
    assert cls.__module__ == f"{application.prefix}depot.orders" != "depot.orders"


def test_a_program_uses_the_modules_that_it_has_deployed_until_it_imports_them_again(monkeypatch):
    monkeypatch.setattr(loading, "_deployed", {})
    record, folder = stored(depot())
    sys.path.insert(0, str(folder.path))
    own = Application(["depot"]).module("depot.orders").Order
    note_imported_source("orders", record)
    assert load()[1] is own
    assert isinstance(load("PRICE = 2")[0], PrefixedVersion)
    assert isinstance(import_class(CLIENT, "others", record)[0], PrefixedVersion)
    del sys.modules["depot.orders"]
    assert isinstance(load()[0], PrefixedVersion)


@pytest.mark.parametrize(
    ("top", "error", "advice"),
    [
        ("1 / 0", "ZeroDivisionError", "division by zero"),
        ("raise SystemExit(3)", "SystemExit", "3"),
        ("import depot.absent", "ModuleNotFoundError", "must be installed on the nodes"),
        ("open('/absent')", "FileNotFoundError", "must be installed on the nodes"),
        ("import signal; signal.signal(2, print)", "ValueError", "that your program calls"),
    ],
)
def test_a_failure_has_only_the_users_part_of_the_traceback(top, error, advice):
    with ThreadPoolExecutor() as pool, pytest.raises(ImportFailed) as raised:
        pool.submit(load, top).result()
    text = str(raised.value)
    assert text.startswith(f"Order cannot be imported: {error}") and text.endswith(advice)
    assert 'last):\n  File "depot/orders.py", line 1' in text
    assert "importlib" not in text and "_paxos_ray_" not in text


def test_a_long_traceback_keeps_its_end():
    calls = "".join(f"def f{n}(): f{n + 1}()\n" for n in range(300))
    with pytest.raises(ImportFailed, match="in f299") as raised:
        load(f"{calls}f0()")
    assert "in f280" in str(raised.value) and len(str(raised.value)) < 6_200


@pytest.mark.parametrize("error", [UnknownObject("gone"), StorageError("orders", "gone")])
def test_files_that_cannot_be_read_are_a_failed_import(monkeypatch, error):
    def download(*_):
        raise error

    monkeypatch.setattr(loading, "download", download)
    record = stored(depot())[0]._replace(digest="0" * 64)
    with pytest.raises(ImportFailed, match=r"files of Order cannot be used: .*gone"):
        import_class(CLIENT, "orders", record)


def test_a_module_finds_an_event_loop_in_any_thread():
    def loop_of_import(number, own=None):
        asyncio.set_event_loop(own)
        _, cls = load(f"import asyncio\nloop = asyncio.get_event_loop()  # {number}")
        return sys.modules[cls.__module__].loop

    own = asyncio.new_event_loop()
    with ThreadPoolExecutor(1) as pool:
        first, second, third = pool.map(loop_of_import, range(3), [None, None, own])
    own.close()
    assert first is second is not own is third
