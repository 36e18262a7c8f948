"""What the checked programs have in common, and a guard against effects of a check."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from textwrap import dedent
from types import ModuleType

import pytest

from paxos_ray import testing
from tests.durable import outside

HEAD = """
import asyncio, dataclasses, paxos_ray
from paxos_ray import DurableDict, DurableList, context, step, workflow

def note(*values):
    from tests.durable import outside
    outside.notes.append(values)
    return values

def hold(name):
    from tests.durable import outside
    outside.hold(name)

def go():
    return context().receive("go")
"""

Program = Callable[[str], ModuleType]


@contextmanager
def no_effects(island: testing.LocalIsland) -> Iterator[None]:
    top = island._server.top
    notes = list(outside.notes)
    yield
    assert not island._client.writing
    assert (island._server.top, outside.notes) == (top, notes)


@pytest.fixture
def program(monkeypatch: pytest.MonkeyPatch) -> Program:
    def load(source: str) -> ModuleType:
        module = ModuleType("shop")
        monkeypatch.setitem(sys.modules, "shop", module)
        source = source if source.startswith(HEAD[:20]) else HEAD + dedent(source)
        exec(compile(source, "shop.py", "exec", dont_inherit=True), vars(module))
        return module

    return load
