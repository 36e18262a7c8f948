"""What would go wrong in silence in a copy of an application's files is refused."""

import pytest

from paxos_ray.durable.data.deployment_fields import SourceRecord
from paxos_ray.durable.deploy.class_warnings import warn_of_dotenv
from paxos_ray.durable.source.folders import unpacked
from paxos_ray.durable.source.modules import VersionBeside
from paxos_ray.durable.source.pieces import SourceFiles


def import_beside(text, **others):
    files = SourceFiles({"stock.py": text.encode(), **others})
    record = SourceRecord(files.digest, ["stock"], "stock", "", [], [], [])
    return VersionBeside.of(record, lambda: unpacked(files.digest, lambda: files)).module("stock")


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


def test_a_warning_names_the_settings_that_hosts_lack(tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    (tmp_path / ".env").write_text("\ufeffMODEL=big\r\n# OLD=1\nexport KEY = sk-1\nURL=x")
    warn_of_dotenv("orders", ["URL"])
    warn_of_dotenv("orders", ["URL", "KEY", "MODEL"])
    (warning,) = caplog.messages
    assert "lack KEY, MODEL," in warning and "sk-1" not in warning
