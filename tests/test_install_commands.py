"""The package is not on PyPI, so a command that installs it by its name could get a stranger's.
Messages name the libraries of an extra instead."""

import re
import runpy
import shlex
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray.cli import main
from tests.shown import ROOT

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
EXTRAS = PROJECT["optional-dependencies"]
FOLDERS = (".ci", ".github", "benchmarks", "docs", "examples", "paxos_ray", "tests")

NAME = r"paxos[-_.]ray"
_INSTALLER = r"\b(?:pip[3x]?|uv|uv tool|poetry|pdm|conda|mamba) (?:install|add)\b"
# Neither a path, nor the value of uv's `--reinstall-package`, which only chooses among the others.
_AS_ARGUMENT = rf"(?<!--reinstall-package) ['\"]?{NAME}(?![\w/-]|\.\w)"
BY_NAME = re.compile(
    "|".join(
        (
            rf"{_INSTALLER}(?:[^\n`;&|#]|(?<=\\)\n)*?{_AS_ARGUMENT}",
            rf"(?<![\w/]){NAME} ?\[[a-z, ]+\](?!\()",  # with extras, wherever it stands
            rf"\b(?:pip|uv|dependencies)['\"]? ?[:=] ?\[[^\]]*['\"]{NAME}['\"<=>~]",
        )
    ),
    re.IGNORECASE,
)
SIGNS = (" install ", " add ", "ray[", "ray [", '"pip"', "pip:", '"uv"', "uv:", "dependencies =")
"""Only the texts with one of these are searched, to save time."""


def texts() -> Iterator[tuple[Path, str]]:
    """The text files of the repository, except this one."""
    below = (path for folder in FOLDERS for path in (ROOT / folder).rglob("*"))
    for path in (*ROOT.iterdir(), *below):
        is_generated = {"__pycache__", ".venv"} & set(path.relative_to(ROOT).parts)
        if path.is_file() and not is_generated and not path.samefile(__file__):
            content = path.read_bytes()
            if b"\0" not in content:
                yield path, content.decode(errors="replace")


def test_no_file_installs_the_package_by_its_name() -> None:
    found = {
        (str(path.relative_to(ROOT)), match[0])
        for path, text in texts()
        if any(word in text for word in SIGNS)
        for match in BY_NAME.finditer(text)
    }
    # pip takes a project's reference to its own extra from the project that it is installing.
    assert found == {("pyproject.toml", "paxos-ray[test]")}


@pytest.mark.parametrize(
    ("text", "is_by_name"),
    [
        ("pip install paxos-ray", True),
        ("python -m pip install -U ray \\\n  'paxos_ray==0.15'", True),
        ("uv add paxos-ray.", True),
        ("install `paxos-ray[archive]`", True),
        ('dependencies = [\n  "httpx",\n  "paxos-ray>=0.15",\n]', True),
        ('runtime_env={"pip": ["paxos-ray"]}', True),
        ("pip install . && paxos-ray demo", False),
        ("pip install '.[http]' /tmp/paxos_ray paxos_ray-0.15.0.whl", False),
        ("uv pip install --reinstall-package paxos-ray ~/paxos_ray", False),
    ],
)
def test_the_spellings_that_are_found(text: str, is_by_name: bool) -> None:
    assert bool(BY_NAME.search(text)) == is_by_name


def requirements_in(message: object) -> list[str]:
    (command,) = re.findall(r"pip install (.*)", str(message))
    return shlex.split(command)


@pytest.mark.parametrize("extra", ["agents", "http"])
def test_an_import_names_the_libraries_of_its_extra(
    extra: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr("importlib.util.find_spec", lambda _: None)
        with pytest.raises(ModuleNotFoundError) as raised:
            runpy.run_path(str(ROOT / "paxos_ray" / extra / "__init__.py"))
    assert requirements_in(raised.value) == EXTRAS[extra]


def test_the_command_http_names_its_libraries(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("paxos_ray.cli.commands.http.find_spec", lambda _: None)
    with pytest.raises(SystemExit):
        main(["http", "shop", "orders", "shop:Order", "--method", "place"])
    assert requirements_in(capsys.readouterr().err) == EXTRAS["http"]


def test_a_url_names_its_library(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "fsspec.core", None)
    with pytest.raises(paxos_ray.StorageError) as raised:
        paxos_ray.archived("memory://archive")
    assert requirements_in(raised.value) == EXTRAS["archive"]


def test_the_example_of_an_agent_names_the_libraries_of_both_extras() -> None:
    named = requirements_in((ROOT / "examples" / "agent" / "server.py").read_text())
    assert named == [*EXTRAS["agents"], *EXTRAS["http"], "ray[serve]"]
