"""Each version of the code gets its own classes and files, and loses no field in silence."""

from __future__ import annotations

import logging

import pytest

from tests.durable.runs import ignores_unheard_errors, reaches
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors


@pytest.fixture
def deploy(island):
    return lambda module, **options: island.actors("shops", module.Shop, hosts=1, **options)


def begin(shops, key, *args):
    run = shops[key].order.start(*args)
    reaches(run, "waiting")
    return run


def finish(run, value=None):
    run.signal("go", value)
    return run.result(SOON_S)


# -- answers --------------------------------------------------------------------------------------

ANSWERS = """
import enum, typing

class Declined(Exception):
    pass

class {error}(Declined):
    pass

class Role(enum.Enum):
    {first} = 1
    {second} = 2

class Payment(typing.NamedTuple):
    {first}: str
    {second}: str

def value():
    return Payment(payer="ann", payee="bob"), Role.payer

def describe(got):
    payment, role = got
    return type(payment) is Payment, payment.payer, role is Role.payer

def other():
    return context().island.actors("shops")["other"]

def of_call():
    return describe(other().plain())

async def of_awaited_call():
    return describe(await other().plain.remote())

def of_child():
    return describe(other().child(0))

def of_large_child():
    return describe(other().child(5_000_000)[:2])

def of_run():
    return describe(other().child.start(0).result())

def of_output():
    return describe(next(other().child.start(0).follow()).value)

def of_stored_value():
    return describe(other().by_reference().get())

def of_large_map():
    return describe(context().island.large_map("values").get("latest"))

def of_queue():
    queue = context().island.queue("payments", of=tuple[Payment, Role])
    queue.put(value())
    with queue.taking() as item:
        return describe(item.value)

def of_error():
    try:
        other().decline()
    except Declined as error:
        return describe(error.args[0])

def of_failed_child():
    try:
        other().fail()
    except Declined as error:
        return describe(error.args[0])

class Shop:
    def plain(self):
        return value()

    def decline(self):
        raise {error}(value())

    def relay(self):
        return of_call(), of_error()

    @workflow(pinned=True)
    async def child(self, size):
        context().emit(value())
        return (*value(), bytes(size)) if size else value()

    @workflow(pinned=True)
    async def by_reference(self):
        return await step.options(by_reference=True)(value)

    @workflow(pinned=True)
    async def fail(self):
        raise {error}(value())

    @workflow(pinned=True)
    async def order(self, source, detached=False):
        await go()
        once = step.options(attempts=1, detached=detached)
        if source == "in the method":
            try:
                await once(other().decline)
            except Declined:
                return describe(await once(other().plain))
        return await once(SOURCES[source])

SOURCES = {{name: each for name, each in globals().items() if name.startswith("of_")}}
"""
OLD = ANSWERS.format(first="payer", second="payee", error="Expired")
NEW = ANSWERS.format(first="payee", second="payer", error="Stolen")
OWN = True, "ann", True
SOURCES = [
    *("of_call", "of_awaited_call", "of_child", "of_large_child", "of_run", "of_output"),
    *("of_stored_value", "of_large_map", "of_queue", "of_error", "of_failed_child"),
    "in the method",
]


@pytest.mark.parametrize(
    ("source", "detached"), [*((each, False) for each in SOURCES), ("of_error", True)]
)
def test_each_version_gets_its_own_classes(island, program, deploy, caplog, source, detached):
    old = begin(deploy(program(OLD)), "ann", source, detached)
    module = program(NEW)
    new = begin(deploy(module), "bob", source, detached)
    island.large_map("values").put("latest", module.value())
    with caplog.at_level(logging.WARNING, "paxos_ray"):
        assert [finish(old), finish(new)] == [OWN, OWN]
    assert "several classes" not in caplog.text


def test_a_plain_method_gets_its_own_classes(program, deploy):
    assert deploy(program(OLD))["ann"].relay() == (OWN, OWN)


def test_the_program_keeps_its_own_classes(program, deploy):
    module = program(OLD)
    shops = deploy(module)
    shops["ann"].relay()
    assert module.describe(shops["other"].plain()) == OWN
