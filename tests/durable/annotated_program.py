"""A script whose annotations Python evaluates lazily. It prints what each use of them returns."""

import contextlib
import functools
import json
import sys
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from typing import TYPE_CHECKING, NamedTuple, NewType, TypedDict, get_type_hints

import ray
from pydantic import TypeAdapter

import paxos_ray

if TYPE_CHECKING:
    from decimal import Decimal

type Cents = int
UserId = NewType("UserId", int)


class Currency(Enum):
    EURO = "euro"


class Payment(TypedDict):
    amount: Cents
    currency: Currency


class Point(NamedTuple):
    x: int


@dataclass
class Line:
    count: int


def logged[**P, R](method: Callable[P, R]) -> Callable[P, R]:
    @functools.wraps(method)
    def wrapper(*args: P.args, **kwargs: P.kwargs) -> R:
        return method(*args, **kwargs)

    return wrapper


def around() -> contextlib.AbstractContextManager[Decimal]:
    return contextlib.nullcontext()


def store(island, key, of, value):
    """Return the stored form of a value, or the name of the error."""
    try:
        island.map("values", of=of).put(key, value)
    except (paxos_ray.InvalidArgument, paxos_ray.InvalidArguments) as error:
        return [type(error).__name__, island.map("values").get(key)]
    return island.map("values").get(key)


PAID = {"amount": "5", "currency": "euro"}


@paxos_ray.hosted(around=around)
class Till:
    @logged
    def pay(self, island: paxos_ray.Island, amount: Cents, user: UserId, tip: Decimal = 0):
        def fee(price: Decimal) -> Decimal:
            return price + amount

        self.fee = fee
        island.queue("payments", of=Payment).put(PAID)
        return [store(island, "a", Payment, PAID), store(island, "b", Payment, {"amount": "x"})]

    def is_own(self, currency):
        return get_type_hints(Payment)["currency"] is type(currency)

    @paxos_ray.workflow
    async def settle(self):
        return await paxos_ray.step.options(detached=True)(validate, PAID)


def validate(payment: Decimal) -> Cents:
    return TypeAdapter(Payment).validate_python(payment)["amount"]


@paxos_ray.replicated
class Ledger:
    def add(self, payment: Decimal, user: UserId) -> Cents:
        return validate(payment)


class Service:
    @logged
    def add(self, payment: Decimal, user: UserId) -> Cents:
        return validate(payment)


def in_task(island, classes):
    receipt, point, line = classes
    return [
        store(island, "c", receipt, {"amount": "5"}),
        store(island, "d", point, ("x",)),
        store(island, "e", line, {"count": "5"}),
    ]


def main(address, name):
    class Receipt(TypedDict):  # only Ray pickles it
        amount: int

    ray.init(address, log_to_driver=False)
    island = paxos_ray.attach(name)
    till, ledger = island.actors("tills", Till)["a"], island.deploy("ledger", Ledger)
    service = island.singleton("service", Service, ray_options={"num_cpus": 0})
    return {
        "method": till.pay(island, 1, 2),
        "queue": island.queue("payments").take().value,
        "step": till.settle(),
        "replicated": ledger.add(PAID, 2),
        "singleton": ray.get(service.add.remote(PAID, 2)),
        "task": ray.get(ray.remote(num_cpus=0)(in_task).remote(island, (Receipt, Point, Line))),
        "one class": till.is_own(Currency.EURO),
    }


if __name__ == "__main__":
    json.dump(main(*sys.argv[1:]), sys.stdout)
