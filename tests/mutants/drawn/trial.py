"""Chooses the tests for a mutant, and runs them in a forked process until one fails."""

import ast
import contextlib
import functools
import os
import resource
import signal
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple, NoReturn

import pytest

from tests.mutants.drawn.draw import Mutant, sources
from tests.mutants.drawn.reach import DECLARATIONS, Packages, Reach

ROUNDS_S = (0.6, 2.5)
"""The cumulative test times at which each round ends.

Tests are collected in rounds because most mutants fail one of the first few tests.
"""

STORE = "paxos_ray/machines/", "paxos_ray/storage/"
STORE_TESTS = "tests/machines/", "tests/storage/", "tests/released/test_store_logs.py"
"""Direct tests of the store and storage, preferred for mutants in those packages.

For any other package, its own test directory is preferred.
"""

FUNCTIONS = ast.FunctionDef | ast.AsyncFunctionDef

COLLECTION_S = 0.1
"""The approximate time pytest takes to collect one file."""


class Failure(NamedTuple):
    """The first failing test (empty if an import failed) and its duration in seconds."""

    test: str
    reason: str
    wall_s: float


def judge(
    mutant: Mutant, record: list[Reach], budget_s: float, packages: Packages
) -> tuple[str, str]:
    """Run as many of the tests that reach a mutant as fit the budget, by recorded time.

    Return the verdict (`caught`, `survived` or `unclear`) and its details.
    """
    statements = _statements(mutant, packages)
    reaching = [each for each in record if not statements.isdisjoint(each.statements)]
    always = [each for each in record if each.file == DECLARATIONS]
    reaching = always + _in_order([each for each in reaching if each not in always], mutant.path)
    rounds = defaultdict(list)
    files = set()
    spent = 0.0
    for each in reaching:
        if spent < budget_s:
            rounds[sum(spent > end for end in ROUNDS_S)].append(each)
            spent += _cost(each) + (0 if each.file in files else COLLECTION_S)
            files.add(each.file)
    for tests in rounds.values():
        with _planted(mutant):
            failure = _run(tests)
        if failure:
            # A busy machine can also cause a timeout, but then the original code is just as slow.
            if failure.wall_s > 1:
                if _run([each for each in tests if each.test == failure.test] or tests[:1], 0.5):
                    return "unclear", f"since {failure.test} also fails without the mutant"
            return "caught", f"by {failure.test or 'an import'}: {failure.reason}"
    return "survived", f"{sum(map(len, rounds.values()))} of {len(reaching)} tests"


def _cost(reach: Reach) -> float:
    return reach.processor_s + reach.wall_s / 20


def _in_order(tests: list[Reach], path: Path) -> list[Reach]:
    """Sort tests, favoring cheap ones and those that reach the file's rarely covered statements.

    Each additional case of the same test function ranks lower.
    """
    prefix = f"{path}:"
    near = {each.test: [s for s in each.statements if s.startswith(prefix)] for each in tests}
    counts = Counter(statement for statements in near.values() for statement in statements)
    cases = Counter()
    own_tests = f"{Path('tests', *path.parent.parts[1:])}/"
    nearest = STORE_TESTS if prefix.startswith(STORE) else own_tests

    def rank(reach: Reach) -> float:
        function = reach.test.partition("[")[0]
        cases[function] += 1
        rarity = sum(1 / counts[statement] for statement in near[reach.test])
        distance = 1 if reach.file.startswith(nearest) else 10
        return distance * _cost(reach) * cases[function] ** 0.5 / (rarity + 0.1)

    return sorted(tests, key=rank)


def _statements(mutant: Mutant, packages: Packages) -> set[str]:
    """Return the statements where a mutant can have an effect.

    Code outside functions runs at import time, so for such code, return the statements that use the
    names it defines.
    """
    around = [
        node
        for node in ast.walk(ast.parse(mutant.path.read_text()))
        if isinstance(node, ast.stmt | ast.Lambda)
        and [*getattr(node, "decorator_list", ()), node][0].lineno <= mutant.line <= node.end_lineno
    ]
    inner = around[-1]
    in_function = any(isinstance(node, FUNCTIONS) for node in around[:-1])
    if in_function or isinstance(inner, ast.Lambda):
        return {f"{mutant.path}:{inner.lineno}"}
    if isinstance(inner, FUNCTIONS):
        return {f"{mutant.path}:{node.lineno}" for node in inner.body}
    names = {node.name for node in around if isinstance(node, ast.ClassDef)}
    for node in ast.walk(inner):
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            names.add(node.id)
    uses = set().union(*(_uses(packages)[name] for name in names))
    return uses or set().union(*_uses(packages).values())


@functools.cache
def _uses(packages: Packages) -> dict[str, set[str]]:
    """Map each name to the statements inside functions that mention it."""
    uses = defaultdict(set)

    def visit(node: ast.AST, path: Path, line: int, in_function: bool) -> None:
        line = node.lineno if isinstance(node, ast.stmt) else line
        if in_function and isinstance(node, ast.Name | ast.Attribute):
            uses[node.id if isinstance(node, ast.Name) else node.attr].add(f"{path}:{line}")
        for child in ast.iter_child_nodes(node):
            is_body = isinstance(node, FUNCTIONS) and isinstance(child, ast.stmt)
            visit(child, path, line, in_function or is_body)

    for path in sources(packages):
        visit(ast.parse(path.read_text()), path, 0, False)
    return uses


@contextlib.contextmanager
def _planted(mutant: Mutant) -> Iterator[None]:
    def write(source: str) -> None:
        mutant.path.write_text(source)
        # Python reuses bytecode if the source's size and whole-second mtime are unchanged.
        for cached in mutant.path.parent.glob(f"__pycache__/{mutant.path.stem}.*"):
            cached.unlink()

    original = mutant.path.read_text()
    try:
        write(mutant.source)
        yield
    finally:
        write(original)


def _run(tests: list[Reach], patience: float = 1.0) -> Failure | None:
    """Run tests in a child process. `patience` scales their timeouts."""
    with tempfile.TemporaryDirectory() as folder:
        report = Path(folder, "report")
        child = os.fork()
        if not child:
            _Trial(tests, patience, report).run()
        try:
            os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
        finally:
            os.killpg(child, signal.SIGKILL)  # processes left behind by a failed test
            code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        if not code:
            return None
        test, began, reason = report.read_text().split("\n", 2)
        reason = signal.Signals(-code).name if code < 0 else reason
        return Failure(test, reason, time.monotonic() - float(began))


class _Trial:
    """The child process and its pytest plugin.

    Writes each test's name to a file before running it, because a timeout kills the process
    immediately.
    """

    def __init__(self, tests: list[Reach], patience: float, report: Path) -> None:
        self.tests = {each.test: each for each in tests}
        self.patience = patience
        self.report = report

    def run(self) -> NoReturn:
        code = 1
        try:
            os.setsid()
            self._begin("", processor_s=5, wall_s=100)
            resource.setrlimit(resource.RLIMIT_DATA, (6 << 30, 6 << 30))
            for stream in (1, 2):
                os.dup2(os.open(os.devnull, os.O_WRONLY), stream)
            files = dict.fromkeys(each.file for each in self.tests.values())
            options = ["-n0", "-x", "--tb=no", f"--basetemp={self.report.parent}/files"]
            imported = "-Wignore::pytest.PytestAssertRewriteWarning"
            code = pytest.main([*options, imported, *files], [self])
        finally:
            os._exit(code)

    def _begin(self, test: str, processor_s: float, wall_s: float) -> None:
        self.report.write_text(f"{test}\n{time.monotonic()}\n")
        signal.setitimer(signal.ITIMER_PROF, self.patience * (3 + 4 * processor_s))
        signal.setitimer(signal.ITIMER_REAL, self.patience * (15 + 6 * wall_s))

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        found = {item.nodeid: item for item in items}
        items[:] = [found[test] for test in self.tests if test in found]

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self._begin(nodeid, self.tests[nodeid].processor_s, self.tests[nodeid].wall_s)

    def pytest_exception_interact(self, call: pytest.CallInfo) -> None:
        with self.report.open("a") as file:
            file.write(call.excinfo.exconly().splitlines()[0][:100])
        os._exit(1)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        os._exit(session.testsfailed)
