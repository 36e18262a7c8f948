"""Ray's pickles of an application's code are loaded in the version of their reader."""

import io
import json
import pickle
from types import FunctionType

import pytest
from ray import cloudpickle

from paxos_ray.durable.source.task_pickling import member_in_version, reduce_for_task
from paxos_ray.machines.user_code.loader import load_class
from paxos_ray.transport import ray_internals
from tests.durable.source.versions import beside, running

ORDERS = """
import functools, pydantic, threading, typing
PRICE = {}
lock = threading.Lock()

class Quote:
    class Line: pass

class Page(pydantic.BaseModel, typing.Generic[typing.TypeVar("T")]): pass

def price(): return PRICE

@functools.cache
def cached(): pass

def make(count):
    class Local: pass
    def total(extra: int = 1):
        "The total."
        return count * PRICE + extra
    return total, Local

type Cents = int

def annotated():
    class Payment(typing.TypedDict):
        amount: Cents
    def pay[**P](payment: Payment, tip: OnlyForTypeCheckers, *args: P.args): pass
    return pay
"""


def depot(price):
    return {"depot/__init__.py": "", "depot/orders.py": ORDERS.format(price)}


class Pickler(cloudpickle.CloudPickler):
    def reducer_override(self, value):
        return reduce_for_task(value) or super().reducer_override(value)


def dumps(value):
    Pickler(buffer := io.BytesIO()).dump(value)
    return buffer.getvalue()


@pytest.mark.parametrize("name", ["m", "m.Quote", "m.Quote.Line", "m.price", "m.Page[m.Quote]"])
def test_a_name_leads_to_the_version_of_the_step_or_else_of_the_writer(install, name):
    main = install(depot(1))
    earlier = beside(depot(2))
    current, own = (eval(name, {"m": each.module("depot.orders")}) for each in (main, earlier))
    packed = dumps(own)
    assert b"_paxos_ray_" not in packed
    assert pickle.loads(packed) is own
    assert pickle.loads(dumps(current)) is current
    with running(main):
        assert pickle.loads(packed) is current


def test_an_inner_function_keeps_its_details_and_gets_the_readers_variables(install):
    main = install(depot(1))
    earlier = beside(depot(2))
    total, _ = earlier.module("depot.orders").make(10)
    with running(main):
        loaded = pickle.loads(dumps(total))
    assert (total(), loaded()) == (21, 11)
    assert (loaded.__doc__, loaded.__annotations__) == ("The total.", {"extra": int})
    assert loaded.__code__.co_filename == total.__code__.co_filename


def test_ray_sends_an_inner_function_with_its_annotations(install, monkeypatch):
    orders = install(depot(1)).module("depot.orders")
    monkeypatch.setattr(ray_internals, "_reducers", {})
    ray_internals.add_reducer(reduce_for_task)
    pay = load_class(cloudpickle.dumps(orders.annotated()))
    hints = pay.__annotations__
    assert hints["payment"].__annotations__["amount"].__value__ is int
    assert hints["tip"].__forward_arg__ == "OnlyForTypeCheckers"
    assert hints["args"] == pay.__type_params__[0].args


def test_all_else_is_left_to_ray(install):
    orders = install(depot(1)).module("depot.orders")
    copied = FunctionType(orders.price.__code__, dict(vars(orders)))
    values = 1, orders.Quote(), orders.make(1)[1], copied, json, json.dumps, dict, lambda: 1
    assert [reduce_for_task(value) for value in values] == [None] * len(values)
    assert reduce_for_task(orders.cached)[1][1:] == ("depot.orders", "cached")


def test_the_name_of_a_ray_actor_leads_to_its_plain_class(install):
    text = "import ray\nclass Clerk: pass\nplain = Clerk\nClerk = ray.remote(Clerk)"
    version = install({"depot.py": text})
    plain = version.module("depot").plain
    assert reduce_for_task(plain) == (member_in_version, (version.id, "depot", "Clerk"))
    assert member_in_version(version.id, "depot", "Clerk") is plain
