"""Records which statements each test reaches, so that a mutant needs to run only those tests.

A probe before each statement of the mutated packages costs far less than tracing all code."""

import ast
import builtins
import json
import os
import sys
import time
from collections.abc import Iterator
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType
from typing import NamedTuple

import pytest

Packages = tuple[str, ...]
"""The directories to mutate, in the form `paxos_ray/storage/`."""

DECLARATIONS = "tests/machines/actors/methods/test_declarations.py"
"""Tests of import-time code, which probes cannot attribute to a test. Run for every mutant."""


class Reach(NamedTuple):
    """A passing test, its timings, and the statements it executed (as `path:line`)."""

    test: str
    processor_s: float
    wall_s: float
    statements: frozenset[str]

    @property
    def file(self) -> str:
        return self.test.partition("::")[0]


def read(path: Path) -> list[Reach]:
    """Read the record written by a `Recorder`."""
    rows = map(json.loads, path.read_text().splitlines())
    return [Reach(*fields, frozenset(map(sys.intern, statements))) for *fields, statements in rows]


def processor_time() -> float:
    """Return the CPU seconds used by this process and its terminated children."""
    times = os.times()
    return time.process_time() + times.children_user + times.children_system


class _Probes(ast.NodeTransformer):
    def __init__(self, path: str) -> None:
        self.path = path

    def visit(self, node: ast.AST) -> ast.AST | list[ast.AST]:
        self.generic_visit(node)
        if isinstance(node, ast.Lambda):
            node.body = ast.BoolOp(ast.Or(), [self._probe(node), node.body])
        is_docstring = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
        if not isinstance(node, ast.stmt) or isinstance(node, ast.ImportFrom) or is_docstring:
            return node
        return [ast.copy_location(ast.Expr(self._probe(node)), node), node]

    def _probe(self, node: ast.stmt | ast.Lambda) -> ast.Call:
        place = ast.Constant(f"{self.path}:{node.lineno}")
        return ast.Call(ast.Name("_reached", ast.Load()), [place], [])


class Recorder:
    """A pytest plugin that appends to a record. Create it before importing the packages."""

    def __init__(self, path: Path, packages: Packages) -> None:
        self.path = path
        self.statements: set[str] = set()
        self.passed = True
        root = Path.cwd()
        get_code = SourceFileLoader.get_code

        def with_probes(loader: SourceFileLoader, name: str) -> CodeType | None:
            relative = os.path.relpath(loader.path, root)
            if not relative.startswith(packages):
                return get_code(loader, name)
            tree = _Probes(relative).visit(ast.parse(loader.get_source(name)))
            return compile(ast.fix_missing_locations(tree), loader.path, "exec", dont_inherit=True)

        builtins._reached = self.statements.add
        SourceFileLoader.get_code = with_probes

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self.passed &= report.passed

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Iterator[None]:
        self.statements.clear()
        self.passed = True
        used = processor_time()
        began = time.monotonic()
        result = yield
        if self.passed and (self.statements or item.nodeid.startswith(DECLARATIONS)):
            times = processor_time() - used, time.monotonic() - began
            with self.path.open("a") as file:
                file.write(json.dumps([item.nodeid, *times, sorted(self.statements)]) + "\n")
        return result
