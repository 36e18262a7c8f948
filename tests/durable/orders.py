"""The program into which tests write the body of a workflow, and the fixtures that deploy it."""

import sys
import textwrap
from types import ModuleType

import pytest

SOURCE = """
import asyncio, dataclasses, threading
import paxos_ray
from paxos_ray import context, step

class Declined(Exception): pass

@dataclasses.dataclass(frozen=True)
class Item:
    name: str

def note(value):
    from tests.durable import outside
    outside.notes.append(value)
    if value in outside.faults:
        raise Declined(value)
    return value

def hold(name):
    from tests.durable import outside
    context().emit(name)
    outside.hold(name)
    return name

async def hang(name):
    from tests.durable import outside
    try:
        outside.event(name).set()
        await asyncio.sleep(600)
    finally:
        outside.event(name + " ended").set()

def count(): context().island.counter("sent").increment.send()

class Order:
    def __init__(self): self.log = paxos_ray.DurableList()
    def add(self, value): self.log.append(value)
    def ask(self, key): return context().actors[key].add(1)
    def later(self): context().after(1000, self.place, "timer")
    @paxos_ray.query
    def read(self): return self.log
    @paxos_ray.workflow
    async def place(self, x=None):
{body}

def stamp(order): order.log.append(note("migrated"))
"""


@pytest.fixture
def deploy(island, monkeypatch):
    def deploy(body, migrates=False, **options):
        module = ModuleType("orders")
        monkeypatch.setitem(sys.modules, "orders", module)
        exec(SOURCE.format(body=textwrap.indent(textwrap.dedent(body), 8 * " ")), vars(module))
        migrate = module.stamp if migrates else None
        return island.actors("orders", module.Order, hosts=1, migrate=migrate, **options)

    return deploy


@pytest.fixture
def start(deploy):
    return lambda body, *args, **options: deploy(body, **options)["a"].place.start(*args)
