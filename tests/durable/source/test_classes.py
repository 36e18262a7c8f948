"""Values keep their classes across releases, even where no plain name leads to these."""

import pytest

from paxos_ray.durable.source import second_import
from paxos_ray.machines.user_code.applications import Application
from paxos_ray.machines.user_code.by_value import Catalogue, pack
from paxos_ray.machines.user_code.changed_classes import unpack_result
from tests.durable.runs import reaches
from tests.durable.source.projects import stored_bytes
from tests.support.soon import SOON_S

VALUES = """
import dataclasses, os, paxos_ray, pydantic, typing

T = typing.TypeVar("T")

class Item(pydantic.BaseModel):
    key: str = os.environ["SHOP_KEY"]
    {field}

class Page(Item, typing.Generic[T]):
    content: T

class Book(pydantic.BaseModel):
    page: Page[int]

def new_class():
    @dataclasses.dataclass
    class Inner:
        number: int
        {field}
    return Inner

Made = new_class()
Created = pydantic.create_model("Other", __base__=Item)

def make():
    return {value}

def is_own(value):
    return type(value) is type(make()) and value == make()

class Order:
    def keep(self):
        self.value = make()

    def check(self):
        return is_own(self.value)

    @paxos_ray.workflow(pinned=True)
    async def place(self, given):
        made = await paxos_ray.step(make)
        assert all(map(is_own, (given, made, await paxos_ray.context().receive("go"))))
        self.value = made
        return made
"""

PAGE = "Page[list[Item]](key='', content=[Item(key='')])"


@pytest.fixture(autouse=True)
def _quick_deployments_with_a_key(monkeypatch):
    monkeypatch.setenv("SHOP_KEY", "sk-secret")
    monkeypatch.setattr(second_import, "check_second_import", lambda *_: None)


def release(project, value, field=""):
    return project.release({"shop/orders.py": VALUES.format(value=value, field=field)})


@pytest.mark.parametrize("value", [PAGE, "Made(1)", "Created(key='')"])
def test_each_version_gets_its_own_generated_class(island, project, value):
    shop = release(project, value)
    order = island.actors("orders", shop.Order, source=True)[1]
    reaches(run := order.place.start(shop.make()), "waiting")
    shop = release(project, value, "added: int = 3")
    island.actors("orders", shop.Order, source=True)
    run.signal("go", shop.make())
    assert shop.is_own(run.result(SOON_S))
    assert order.check()
    assert b"sk-secret" not in stored_bytes(island)


@pytest.mark.parametrize("source", [True, False])
@pytest.mark.parametrize("value", ["Book(page={'content': 1})", "Made(1)", "Created()"])
def test_a_state_with_a_generated_class_changes_to_source_or_back(island, project, value, source):
    island.actors("orders", release(project, value).Order, source=not source)[1].keep()
    assert island.actors("orders", release(project, value).Order, source=source)[1].check()


def test_a_program_without_the_application_passes_a_generic_model_on(project):
    packed = pack(release(project, PAGE).make(), Catalogue({}, Application(["shop"])))
    project.remove()
    page = unpack_result(packed)
    assert page.content[0].key == ""
    passed_on = pack(page)
    assert release(project, PAGE).is_own(unpack_result(passed_on))


def test_a_state_with_a_class_from_a_call_is_warned_of(island, project, caplog):
    island.actors("orders", release(project, "new_class()(1)").Order, source=True)[1].keep()
    assert "several classes named `new_class.<locals>.Inner`" in caplog.text


ERRORS = """
import paxos_ray

class Declined(Exception):
    def __init__(self, code, text):
        self.code = code

class Order:
    def pay(self):
        raise Expired()

    @paxos_ray.workflow(pinned=True)
    async def place(self):
        await paxos_ray.context().receive("go")
        try:
            await paxos_ray.step(paxos_ray.context().actors["other"].pay)
        except Declined as error:
            return type(error).__name__, error.code
"""

EXPIRED = """
class Expired(Declined):
    def __init__(self):
        super().__init__(54, "expired")
"""


def test_earlier_code_catches_a_new_kind_of_its_error(island, project):
    orders = island.actors("orders", project.release({"shop/orders.py": ERRORS}).Order, source=True)
    reaches(run := orders[1].place.start(), "waiting")
    shop = project.release({"shop/orders.py": ERRORS + EXPIRED})
    island.actors("orders", shop.Order, source=True)
    run.signal("go")
    assert run.result(SOON_S) == ("Expired", 54)

    packed = pack(shop.Expired(), Catalogue({}, Application(["shop"])))
    of_caller = project.release({"shop/orders.py": ERRORS})
    assert isinstance(unpack_result(packed), of_caller.Declined)
