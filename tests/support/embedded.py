"""`pytest --embedded` runs tests that create a test island on an embedded island instead.

A test is excluded if its source needs a feature that only test islands have, or if
`embedded_left_out.txt` lists it with a reason. Exclusions are decided before any test runs, so a
failure can never be reported as a skip. The summary counts them by reason.
"""

import inspect
import re
from collections import Counter
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any

import pytest

TESTS = Path(__file__).resolve().parents[1]
LIST = Path(__file__).with_name("embedded_left_out.txt")

MAKES_ISLAND = re.compile(r"\btesting\.island\(|\bpaxos_island\b")

NEEDS = {
    "count on a test island's immediate verdict on its quota": r"\b(set_quota|quota_bytes)\b",
    "inject a test island's faults": (
        r"\.(kill_at|without_quorum|lose_answer|end_session|\w+_detached_steps)\b|\breload="
    ),
    "use a test island's insides": (
        r"\._server\b|\._hosts\b|\bLocal(Island\(|Service\b)|testing\.local\."
    ),
    "expect a test island's checks": r"\b(UnheardError|NotDeterministic)\b",
}
"""Reasons to exclude a test, each with the pattern that detects it in the test's source."""

COUNTS = pytest.StashKey[Counter[str]]()


@cache
def _source_and_helpers(function: FunctionType) -> tuple[str, list[FunctionType]]:
    """Return a function's source and the test helpers it references."""
    source = inspect.getsource(function)
    names = set(re.findall(r"\w+", source))
    values = [function.__globals__[name] for name in names & function.__globals__.keys()]
    for module in [each for each in values if isinstance(each, ModuleType)]:
        if module.__name__.startswith("tests."):
            values += [value for name, value in vars(module).items() if name in names]
    values = [inspect.unwrap(each) for each in values if type(each) is FunctionType]
    return source, [each for each in values if _is_of_tests(each)]


def _is_of_tests(value: object) -> bool:
    return type(value) is FunctionType and value.__code__.co_filename.startswith(str(TESTS))


def source_of(item: Any) -> str:
    """Return the source of a test, its fixtures and the functions they use."""
    fixtures = item._fixtureinfo.name2fixturedefs.values()
    found = [inspect.unwrap(item.function), *(each[-1].func for each in fixtures)]
    sources: dict[FunctionType, str] = {}
    while found:
        function = found.pop()
        if _is_of_tests(function) and function not in sources:
            sources[function], helpers = _source_and_helpers(function)
            found += helpers
    return "\n".join(sources.values())


def listed() -> dict[str, str]:
    """Return the exclusion reason for each listed file or test."""
    reasons, reason = {}, ""
    for line in filter(None, LIST.read_text().splitlines()):
        if line.startswith("# "):
            reason = line.removeprefix("# ")
        else:
            reasons[line] = reason
    return reasons


def reason_to_leave_out(item: Any, source: str, reasons: dict[str, str]) -> str | None:
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    if parameters.get("island") == {"reload": True}:
        source += " reload=True"
    for reason, pattern in NEEDS.items():
        if re.search(pattern, source):
            return reason
    file = item.path.relative_to(TESTS).as_posix()
    test = f"{file}::{item.originalname}"
    return reasons.get(file) or reasons.get(test) or reasons.get(f"{file}::{item.name}")


@pytest.hookimpl(trylast=True)  # after `-m`, `-k` and the marks of tests/conftest.py
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    counts = config.stash[COUNTS] = Counter()
    reasons, chosen, others = listed(), [], []
    for item in items:
        source = "" if item.get_closest_marker("ray") else source_of(item)
        if not MAKES_ISLAND.search(source):
            others.append(item)
        elif reason := reason_to_leave_out(item, source, reasons):
            counts[reason] += 1
            others.append(item)
        else:
            chosen.append(item)
    items[:] = chosen
    config.hook.pytest_deselected(items=others)
    if hasattr(config, "workeroutput"):
        config.workeroutput["left_out"] = dict(counts)


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    node.config.stash[COUNTS] = Counter(getattr(node, "workeroutput", {}).get("left_out"))


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    counts = config.stash.get(COUNTS, Counter())
    terminalreporter.section(f"{counts.total()} tests were left out on the embedded island")
    for reason, number in counts.most_common():
        terminalreporter.write_line(f"{number:5} {reason}")


@pytest.fixture(autouse=True)
def embedded_islands(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[..., Any]]:
    from paxos_ray import testing
    from paxos_ray.testing.local import island
    from tests.support.embedded_island import EmbeddedIslands

    islands = EmbeddedIslands(tmp_path_factory.mktemp("embedded"))
    with pytest.MonkeyPatch.context() as patches:
        patches.setattr(testing, "island", islands.island)
        patches.setattr(island, "island", islands.island)
        yield islands.island
    islands.close()
