"""Env files as people save them, and the option `env_file` on a test island."""

import os

import pytest

from paxos_ray import InvalidArgument, Source, testing
from paxos_ray.durable.deploy.class_warnings import warn_of_dotenv
from paxos_ray.durable.deploy.env_files import read_variables
from tests.durable.source.projects import project, stored_bytes  # noqa: F401

TEXT = """\
# Café
export TILL_NAME = "Café Nord"  # in mails

TILL_USER='ann'
TILL_EMPTY=
TILL_URL=postgres://${TILL_USER}@${TILL_HOST:-localhost}/till#1
TILL_KEY="first
second\\nthird"
TILL_PASSWORD=pa$HOME=
"""
VALUES = {
    "TILL_NAME": "Café Nord",
    "TILL_USER": "ann",
    "TILL_EMPTY": "",
    "TILL_URL": "postgres://ann@localhost/till#1",
    "TILL_KEY": "first\nsecond\nthird",
    "TILL_PASSWORD": "pa$HOME=",
}


@pytest.fixture
def read(tmp_path):
    def read(*contents, **overrides):
        paths = [tmp_path / f"{number}.env" for number in range(len(contents))]
        for path, content in zip(paths, contents, strict=True):
            path.write_bytes(content)
        return read_variables(list(map(str, paths)), overrides).values

    return read


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
def test_a_file_means_the_same_however_it_is_saved(read, encoding, newline, caplog):
    assert read(f"\ufeff{TEXT}".replace("\n", newline).encode(encoding)) == VALUES
    assert not caplog.messages


def test_a_comment_may_have_another_encoding(read):
    assert read("# Café\nA=1 # für\n".encode("cp1252"), b"") == {"A": "1"}


def test_a_later_file_wins_and_a_named_variable_wins_over_all(read, monkeypatch):
    monkeypatch.setenv("A", "outside")
    first = b"A=1\nB=1\nC=1"
    second = b"B=2\nC=2\nALL=${A}${B}${C}"
    assert read(first, second, C="3") == {"A": "1", "B": "2", "C": "3", "ALL": "123"}


def test_missing_values_come_from_this_process_or_are_warned_of(read, monkeypatch, caplog):
    monkeypatch.setenv("TILL_USER", "ann")
    values = read(b"TILL_USER\n\nhunter2\nA=${TILL_USER}${hunter3}")
    assert values == {"TILL_USER": "ann", "A": "ann"}
    assert [message[:6] for message in caplog.messages] == ["line 3", "line 4"]
    assert "hunter" not in caplog.text


@pytest.mark.parametrize(
    ("content", "says"),
    [
        (b"A=1\r\n\r\n\r\nKEY: hunter2", "line 4 .* is not NAME=VALUE"),
        (b'A="1\n2"\nKEY="hunter2', "line 3 .* is not NAME=VALUE"),
        (b"KEY=-----BEGIN KEY-----\nhunter2/a==\n-----END KEY-----", "line 2 .* needs quotes"),
        ("KEY=hunter2é".encode("cp1252"), "line 1 .* is not UTF-8"),
        ("KEY=hunter2".encode("utf-16-le"), "line 1 .* is not UTF-8"),
        ("KEY=hunter2".encode("utf-16")[:-1], "is damaged"),
        (b"KEY=" + b"hunter2" * 10_000, "total 70,003 bytes"),
        (b"#" * (2 << 20), "larger than 1 MiB"),
    ],
    ids=range(8),
)
def test_an_invalid_file_is_rejected_without_showing_it(read, content, says):
    with pytest.raises(InvalidArgument, match=says) as refusal:
        read(content)
    assert "hunter2" not in str(refusal.value)


class Till:
    def variable(self, name):
        return os.getenv(name)


@pytest.mark.parametrize(
    ("env_file", "says"),
    [
        ("absent.env", "'absent.env' cannot be read: No such file"),
        (".", "cannot be read"),
        ("KEY=hunter2", "not its variables"),
        ({"KEY": "hunter2"}, "must be the path"),
        (True, "must be the path"),
    ],
)
def test_a_wrong_option_changes_nothing(env_file, says):
    with testing.island() as island:
        with pytest.raises(InvalidArgument, match=says) as refusal:
            island.actors("tills", Till, env_file=env_file)
        assert "hunter2" not in str(refusal.value) and "tills" not in island.objects()
        with pytest.raises(InvalidArgument, match="need the class"):
            island.actors("tills", env_file=env_file)


def test_a_test_island_sets_the_variables_until_it_stops(tmp_path, monkeypatch):
    monkeypatch.setenv("TILL_USER", "bob")
    (tmp_path / ".env").write_text(TEXT, "utf-8")
    with testing.island() as island:
        till = island.actors("tills", Till, env_file=tmp_path / ".env")[1]
        assert b"postgres://ann" not in stored_bytes(island)
        assert {name: till.variable(name) for name in VALUES} == VALUES
    assert (os.getenv("TILL_USER"), os.getenv("TILL_URL")) == ("bob", None)


def test_a_file_within_the_application_is_not_stored(project):  # noqa: F811
    code = "class Order:\n    def read(self): ..."
    order = project.release({"shop/orders.py": code, "shop/env.prod": "TILL_KEY=hunter2"}).Order
    path = project.folder / "shop/env.prod"
    with testing.island() as island:
        with pytest.raises(InvalidArgument, match=r"as shop/env\.prod, so the island would store"):
            island.actors("orders", order, source=True, env_file=path)
        assert "TILL_KEY" not in os.environ
        island.actors("orders", order, source=Source(exclude=["env.prod"]), env_file=[path])


def test_the_warning_names_a_file_in_the_parent_folder(tmp_path, monkeypatch, caplog):
    (tmp_path / "backend").mkdir()
    monkeypatch.chdir(tmp_path / "backend")
    (tmp_path / ".env").write_text(TEXT, "utf-16")
    warn_of_dotenv("orders", ["TILL_NAME", "TILL_USER", "TILL_URL"])
    (warning,) = caplog.messages
    assert "not have TILL_KEY, TILL_PASSWORD," in warning and "--env-file ../.env" in warning


@pytest.mark.slow
def test_the_trial_of_a_second_import_has_the_variables(project, tmp_path, caplog, monkeypatch):  # noqa: F811
    code = """
        import os
        import paxos_ray

        KEY = os.environ["TILL_KEY"]

        class Order:
            @paxos_ray.workflow(pinned=True)
            async def place(self): ...
    """
    with monkeypatch.context() as patch:
        patch.setenv("TILL_KEY", "own")
        order = project.release({"shop/orders.py": code}).Order
    (tmp_path / ".env").write_text("TILL_KEY=live")
    with testing.island() as island:
        island.actors("orders", order, source=True, env_file=tmp_path / ".env")
    assert "cannot test" not in caplog.text
