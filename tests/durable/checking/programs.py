"""What the checked programs have in common, and a guard against effects of a check."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import ModuleType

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
