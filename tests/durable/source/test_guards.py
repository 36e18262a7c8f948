"""What would go wrong in silence in a copy of an application's files is rejected."""

import sqlite3
import sys
from contextlib import closing
from types import ModuleType

import pytest

from paxos_ray.durable.data.deployment_fields import SourceRecord
from paxos_ray.durable.deploy.class_warnings import warn_of_dotenv
from paxos_ray.durable.source import guards
from paxos_ray.durable.source.folders import unpacked
from paxos_ray.durable.source.modules import PrefixedVersion
from paxos_ray.durable.source.pieces import SourceFiles


def import_beside(text, **others):
    files = SourceFiles({"stock.py": text.encode(), **others})
    record = SourceRecord(files.digest, ["stock"], "stock", "", [], [], [])
    return PrefixedVersion.of(record, lambda: unpacked(files.digest, lambda: files)).module("stock")


@pytest.mark.parametrize(
    ("imports", "decorator", "common", "own"),
    [
        (
            "from sqlalchemy import Engine, create_engine, event",
            "event.listens_for({}, 'engine_disposed')",
            "Engine",
            "create_engine('sqlite://')",
        ),
        ("import blinker, flask", "{}.connect", "flask.message_flashed", "blinker.Signal()"),
    ],
)
def test_an_earlier_version_adds_no_receiver_to_a_common_signal(imports, decorator, common, own):
    exec(imports, {})  # as the current version has done
    module = f"{imports}\n@{decorator}\ndef take_one(*args): pass".format
    assert import_beside(module(own)).take_one
    with pytest.raises(RuntimeError, match="take_one would be called once for each version"):
        import_beside(module(common))


@pytest.mark.parametrize(
    "opening",
    [
        "sqlite3.connect(path)",
        "sqlite3.connect(database=f'file:{path}?mode=rwc', uri=True)",
        "sqlalchemy.create_engine(f'sqlite:///{path}', poolclass=sqlalchemy.NullPool).connect()",
    ],
)
def test_no_database_is_created_among_the_temporary_files(opening, tmp_path):
    def module(path):
        return f"import pathlib, sqlalchemy, sqlite3\npath = {path}\n{opening}.close()"

    beside = module("pathlib.Path(__file__).with_name('data')")
    with pytest.raises(Exception, match="temporary copy"):
        import_beside(beside)
    import_beside(beside, data=b"")
    import_beside(module(repr(str(tmp_path / "data"))))
    assert (tmp_path / "data").exists()


def test_a_warning_names_the_settings_that_are_missing_on_hosts(tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    (tmp_path / ".env").write_text("\ufeffMODEL=big\r\n# OLD=1\nexport KEY = sk-1\nURL=x")
    warn_of_dotenv("orders", ["URL"])
    warn_of_dotenv("orders", ["URL", "KEY", "MODEL"])
    (warning,) = caplog.messages
    assert "not have KEY, MODEL," in warning and "sk-1" not in warning


@pytest.mark.parametrize("path", ["str(path).encode()", "f'file:{path}'.replace('-', '%2D')"])
def test_a_temporary_database_is_rejected_in_any_spelling(path):
    top = "import pathlib, sqlite3\npath = pathlib.Path(__file__).with_name('new.db')"
    with pytest.raises(sqlite3.OperationalError, match=r"^the database new\.db would"):
        import_beside(f"{top}\nsqlite3.dbapi2.connect({path}, uri=True)")


def test_a_deployed_database_opens_by_its_uri_and_with_its_options():
    top = "import pathlib, sqlite3\npath = pathlib.Path(__file__).with_name('data')"
    opening = "it = sqlite3.connect(f'file:{path}?mode=ro', isolation_level=None, uri=True)"
    with closing(import_beside(f"{top}\n{opening}", data=b"").it) as connection:
        assert connection.isolation_level is None
        assert connection.execute("PRAGMA database_list").fetchone()[2].endswith("/data")


@pytest.fixture
def signal(monkeypatch):
    """Has the interface of Django's signals, and is a library's global variable."""

    class Signal:
        def connect(self, receiver, dispatch_uid=None):
            return receiver

    monkeypatch.setitem(sys.modules, "signals", library := ModuleType("signals"))
    monkeypatch.setattr(
        guards, "_CONNECTORS", [("absent", "A", "a"), ("signals", "Signal", "connect")]
    )
    library.Signal = Signal
    library.saved = Signal()
    return library.saved


@pytest.mark.parametrize("arguments", ["own", "receiver=own", "own, dispatch_uid=None"])
def test_a_receiver_is_noticed_in_any_argument(signal, arguments):
    with pytest.raises(RuntimeError, match=r"^own would be called"):
        import_beside(f"from signals import saved\ndef own(): pass\nsaved.connect({arguments})")


def test_a_signal_is_not_taken_for_its_own_receiver(signal):
    text = """
import signals
class Callable(signals.Signal):
    def __call__(self): pass
signals.own = Callable()
FOUND = signals.own.connect(print)
"""
    assert import_beside(text).FOUND is print


def test_a_receiver_that_is_not_doubled_by_an_import_is_accepted(signal):
    text = """
from signals import saved
def own(): pass
class Value: pass
def later(): return saved.connect(own)
FOUND = saved.connect(own, dispatch_uid="own"), saved.connect(print), saved.connect(Value())
"""
    module = import_beside(text)
    assert (module.later(), *module.FOUND[:2]) == (module.own, module.own, print)
