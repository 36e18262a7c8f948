"""`deploy` and `upgrade` warn of clocks, random numbers and remote calls, with method and line."""

import datetime
import functools
import inspect
import os
import random
import secrets
import time
import uuid
import warnings
from collections.abc import Callable
from dataclasses import dataclass, field
from random import choice
from time import monotonic as seconds
from typing import Any

import numpy as np
import pydantic
import pytest
import ray

import paxos_ray
from paxos_ray import NotDeterministic, testing
from paxos_ray.handles.determinism import suspicious_uses


def new_id() -> str:
    return uuid.uuid4().hex


def logged(method: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(method)
    def wrapper(*args: Any) -> Any:
        return method(*args)

    return wrapper


@dataclass
class Order:
    id: uuid.UUID = field(default_factory=uuid.uuid4)


class Invoice(pydantic.BaseModel):
    at: datetime.datetime = pydantic.Field(default_factory=datetime.datetime.now)


def imports(self: Any) -> Any:
    import time as clock

    return clock.time_ns()


def imports_a_name(self: Any) -> Any:
    from uuid import uuid1

    return [uuid1() for _ in range(2)]


def with_method(method: Callable[..., Any], name: str = "act") -> type:
    def _private(self: Any) -> float:
        return time.perf_counter()

    def other(self: Any) -> None:
        pass

    attributes = {name: method, "_private": _private, "other": other, "__module__": __name__}
    return paxos_ray.replicated(type("Shop", (), attributes))


SUSPICIOUS: list[tuple[str, Callable[..., Any]]] = [
    ("uuid.uuid4", lambda self: uuid.uuid4()),
    ("uuid.uuid4", lambda self: new_id()),
    ("uuid.uuid4", lambda self: Order()),
    ("uuid.uuid1", imports_a_name),
    ("time.time", lambda self: int(time.time())),
    ("time.time", logged(lambda self: time.time())),
    ("time.time", lambda self, clock=time.time: clock()),
    ("time.time_ns", imports),
    ("time.monotonic", lambda self: seconds()),
    ("time.perf_counter", lambda self: self._private()),
    ("time.gmtime()", lambda self: time.gmtime()),
    ("datetime.datetime.now", lambda self: datetime.datetime.now(datetime.UTC)),
    ("datetime.datetime.now", lambda self: Invoice()),
    ("datetime.date.today", lambda self: datetime.date.today()),
    ("random.random", lambda self: [random.random() for _ in range(3)]),
    ("random.choice", lambda self: choice("ab")),
    ("random.Random()", lambda self: random.Random()),
    ("secrets.token_hex", lambda self: secrets.token_hex()),
    ("os.urandom", lambda self: os.urandom(4)),
    ("os.getpid", lambda self: os.getpid()),
    ("numpy.random.rand", lambda self: np.random.rand()),
    ("numpy.random.default_rng()", lambda self: np.random.default_rng()),
    ("ray.get", lambda self, reference: ray.get(reference)),
    (".remote()", lambda self: self.mailer.send.remote("hello")),
    (".remote()", lambda self, task, *given: task.remote(*given)),
]

HARMLESS: list[Callable[..., Any]] = [
    lambda self: paxos_ray.context().random.random(),
    lambda self: (paxos_ray.context().now, paxos_ray.context().uuid()),
    lambda self, time, random: (time.time(), random.random()),
    lambda self: (random.Random(7), np.random.default_rng(7), time.gmtime(7)),
    lambda self: (uuid.UUID(int=1), uuid.uuid5(uuid.NAMESPACE_DNS, "a"), time.sleep(0)),
    lambda self: datetime.datetime.fromtimestamp(0, datetime.UTC) + datetime.timedelta(1),
    lambda self, order: isinstance(order, Order),
    lambda self: Order(id=paxos_ray.context().uuid()),
    lambda self, job: (job.remote, job.remote.upper(), len(self.remote)),
]


@pytest.mark.parametrize(("name", "method"), SUSPICIOUS)
def test_a_suspicious_use_is_found(name: str, method: Callable[..., Any]) -> None:
    (uses,) = suspicious_uses(with_method(method))
    assert (uses.method, uses.name) == ("Shop.act", name)
    assert uses.place.startswith(f"{__file__}:")


@pytest.mark.parametrize("method", HARMLESS)
def test_deterministic_code_is_not_reported(method: Callable[..., Any]) -> None:
    assert suspicious_uses(with_method(method)) == []


@pytest.mark.parametrize("name", ["__init__", "bootstrap", "session_ended"])
def test_constructors_and_hooks_count(name: str) -> None:
    (uses,) = suspicious_uses(with_method(lambda self: time.time(), name))
    assert uses.method == f"Shop.{name}"


def test_a_query_may_read_a_clock_but_not_wait_for_ray() -> None:
    query = paxos_ray.query(lambda self, reference: (time.time(), ray.get(reference)))
    assert [each.name for each in suspicious_uses(with_method(query))] == ["ray.get"]


def test_an_import_of_an_own_module_in_a_method_is_found() -> None:
    def method(self: Any) -> None:
        import json  # noqa: F401

        from tests.durable import outside  # noqa: F401

    (use,) = suspicious_uses(with_method(method))
    assert use.name == "an import of tests.durable"


def test_the_place_is_the_line_of_the_use() -> None:
    (uses,) = suspicious_uses(with_method(lambda self: new_id()))
    line = inspect.getsourcelines(new_id)[1] + 1
    assert str(uses) == f"Shop.act uses uuid.uuid4 ({__file__}:{line}): use context().uuid()"


def test_deploy_and_upgrade_warn_at_the_callers_line() -> None:
    with testing.island() as island:
        with pytest.warns(NotDeterministic, match=r"Shop\.act uses uuid\.uuid4") as caught:
            shop = island.deploy("shop", with_method(lambda self: new_id()))
        assert caught[0].filename == __file__
        assert shop.act()
        with pytest.warns(NotDeterministic, match=r"migrate uses time\.time"):
            island.upgrade("shop", with_method(lambda self: 1), lambda old: time.time() and None)


def test_as_an_error_the_warning_prevents_the_deployment() -> None:
    with testing.island() as island, warnings.catch_warnings(action="error"):
        with pytest.raises(NotDeterministic):
            island.deploy("shop", with_method(lambda self: new_id()))
        assert island.objects() == {}
