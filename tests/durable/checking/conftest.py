"""Fixtures for the tests of `check_runs`."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from textwrap import dedent
from types import ModuleType

import pytest

from paxos_ray import testing
from tests.durable import outside
from tests.durable.checking.programs import HEAD, Program


@pytest.fixture
def island() -> Iterator[testing.LocalIsland]:
    with testing.island(replay=False) as made:  # its hosts do only what real ones do
        yield made
    outside.end_test()


@pytest.fixture
def program(monkeypatch: pytest.MonkeyPatch) -> Program:
    def load(source: str) -> ModuleType:
        module = ModuleType("shop")
        monkeypatch.setitem(sys.modules, "shop", module)
        source = source if source.startswith(HEAD[:20]) else HEAD + dedent(source)
        exec(compile(source, "shop.py", "exec", dont_inherit=True), vars(module))
        return module

    return load
