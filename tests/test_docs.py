"""The links, files, modules and tests that the documentation names exist."""

import importlib
import re
import tomllib
from pathlib import Path

import pytest

from paxos_ray import __version__
from tests.layers import LAYERS

ROOT = Path(__file__).resolve().parent.parent
PACKAGE = ROOT / "paxos_ray"
PAGES = {
    str(page.relative_to(ROOT)): page.read_text()
    for pattern in ("*.md", "docs/**/*.md", "examples/README.md", "tests/*/README.md")
    for page in sorted(ROOT.glob(pattern))
}
ARCHITECTURE = PAGES["docs/architecture.md"]
SCENARIOS = {path.stem for path in (ROOT / "tests" / "scenarios").glob("*.txt")}
FOLDERS = ("paxos_ray", "tests", "docs", "examples", "benchmarks", ".ci")
PATHS = {f"/{path.relative_to(ROOT)}" for name in FOLDERS for path in (ROOT / name).rglob("*.py")}


def exists(name: str) -> bool:
    """Whether this is a path in the repository, the end of a Python file's path, or a scenario."""
    if name.startswith(tuple(f"{folder}/" for folder in FOLDERS)):
        return any(ROOT.glob(name.rstrip("/")))
    if name.endswith(".py"):
        return any(path.endswith(f"/{name}") for path in PATHS)
    return name in SCENARIOS


def resolves(name: str) -> bool:
    """Whether a dotted name like `paxos_ray.a.b` is a module, or an attribute of one."""
    module, _, attribute = name.rpartition(".")
    try:
        return hasattr(importlib.import_module(module), attribute) or bool(
            importlib.import_module(name)
        )
    except ModuleNotFoundError as error:
        return not str(error.name).startswith("paxos_ray")  # it exists, but needs an extra


def table(text: str, heading: str) -> list[list[str]]:
    """The cells of the table under a heading, without its header."""
    section = text.partition(f"## {heading}\n")[2].partition("\n## ")[0]
    rows = [line for line in section.splitlines() if line.startswith("| ")][1:]
    return [[cell.strip() for cell in row[1:-1].split("|")] for row in rows]


def quoted(text: str) -> list[str]:
    return re.findall(r"`([^`]+)`", text)


def leads_somewhere(page: str, link: str) -> bool:
    """Whether a relative link leads to a file, and to a heading or a documented name in it."""
    path, _, anchor = link.partition("#")
    target = (ROOT / page).parent / path if path else ROOT / page
    if not anchor or not target.exists():
        return target.exists()
    text = target.read_text()
    headings = re.findall(r"^#+ (.*)$", text, re.MULTILINE)
    anchors = {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}
    return anchor in anchors or f"::: {anchor}\n" in text


def test_every_sentence_of_the_protocol_has_a_test() -> None:
    rows = table(PAGES["docs/protocol.md"], "Tests for each claim")
    assert len(rows) >= 20
    for sentence, tests in rows:
        assert quoted(tests), f"nothing attacks: {sentence}"
        assert [name for name in quoted(tests) if not exists(name)] == []


@pytest.mark.parametrize("page", PAGES)
def test_every_path_and_module_that_a_page_names_exists(page: str) -> None:
    text = PAGES[page]
    paths = re.findall(rf"`((?:{'|'.join(FOLDERS)})/[^`\s]*|[a-z_/]+\.py)`", text)
    assert [path for path in paths if not exists(path.replace("VERSION", "*"))] == []
    names = re.findall(r"`(paxos_ray(?:\.\w+)+)[^`]*`", text)
    assert [name for name in sorted(set(names)) if not resolves(name)] == []


@pytest.mark.parametrize("page", PAGES)
def test_every_link_leads_to_a_file_or_a_heading(page: str) -> None:
    links = re.findall(r"\]\((?!https?:)([^)]+)\)", PAGES[page])
    assert [link for link in links if not leads_somewhere(page, link)] == []


def test_the_changelog_starts_with_this_release_and_is_distributed() -> None:
    assert re.findall(r"^## (\S+)", PAGES["CHANGELOG.md"], re.MULTILINE)[0] == __version__
    build = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]["build"]
    assert "CHANGELOG.md" in build["targets"]["sdist"]["include"]


def test_the_index_of_examples_lists_every_example() -> None:
    linked = re.findall(r"\]\(([\w.]+)\)", PAGES["examples/README.md"])
    examples = {path.name for path in (ROOT / "examples").glob("[a-z]*")}
    assert sorted(linked) == sorted(examples)


def test_the_architecture_lists_all_layers_in_order_with_their_rooms() -> None:
    listed = {
        package.strip("`/"): {room.rstrip("/") for room in quoted(rooms)}
        for package, _, rooms in table(ARCHITECTURE, "Layers")
    }
    assert listed == {
        file.parent.name: {room.parent.name for room in file.parent.glob("*/__init__.py")}
        for file in PACKAGE.glob("*/__init__.py")
    }
    assert list(listed) == [layer for layer in LAYERS if layer in listed]


def test_the_folders_of_the_tests_mirror_the_package_or_are_listed_exceptions() -> None:
    packages = {path.parent.relative_to(PACKAGE) for path in PACKAGE.rglob("__init__.py")}
    tests = ROOT / "tests"
    folders = {path.parent.relative_to(tests) for path in tests.rglob("test_*.py")}
    folders |= {path.parent.relative_to(tests) for path in tests.glob("*/*.py")}
    sentence = PAGES["CONTRIBUTING.md"].partition("or serve other tests:")[2].partition(".")[0]
    assert folders - packages == set(map(Path, quoted(sentence)))
    tested = {Path(folder.parts[0]) for folder in folders if folder.parts}
    assert {package for package in packages if len(package.parts) == 1} <= tested


def test_the_architecture_names_functions_in_their_files() -> None:
    places = re.findall(r"`([\w.]+)`\sin\s`([\w/]+\.py)`", ARCHITECTURE)
    assert places
    for name, path in places:
        assert f"def {name.rpartition('.')[2]}(" in (PACKAGE / path).read_text(), (name, path)


def test_every_use_of_a_private_ray_api_is_listed() -> None:
    rows = table(PAGES["docs/private-apis.md"], "Private Ray APIs")
    deployment = (PACKAGE / "durable" / "code" / "code_reader.py").read_text()
    attributes = re.findall(r'(?:attr|get)\((?:\w+, )?"(_\w*[a-z]|__ray\w+)"', deployment)
    source = (PACKAGE / "transport" / "ray_internals.py").read_text()
    defined = re.findall(r"^(?:async )?def ([a-z]\w+)|^([A-Z][A-Z_]+)\b.* = ", source, re.MULTILINE)
    listed = {name for names, _ in rows for name in quoted(names)}
    assert listed == {function or constant for function, constant in defined} | set(attributes)


@pytest.mark.parametrize(
    "name", ["attack_0_nobody_told", "tests/core/none.py", "test_none.py", "core/timers.py"]
)
def test_a_missing_file_is_found(name: str) -> None:
    assert not exists(name)


@pytest.mark.parametrize("link", ["nothing.md", "#nothing", "api/index.md#paxos_ray.Nothing"])
def test_a_broken_link_is_found(link: str) -> None:
    assert not leads_somewhere("docs/index.md", link)


def test_a_missing_module_is_found() -> None:
    assert resolves("paxos_ray.recording.replay")
    assert not resolves("paxos_ray.nowhere.replay")
    assert not resolves("paxos_ray.simulation.nothing")
