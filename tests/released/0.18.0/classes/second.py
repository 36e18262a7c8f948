"""The module `shop` after its upgrade. Stored files have its fingerprint: do not change it."""

import enum
from dataclasses import dataclass

import paxos_ray
from paxos_ray import QueueFull, context


class State(enum.Enum):
    OPEN = "open"
    EXPIRED = "expired"


@dataclass(frozen=True, slots=True)
class Order:
    article: str
    number: int
    state: State = State.OPEN


class OutOfStock(Exception):
    def __init__(self, article, missing):
        super().__init__(f"{missing} {article} missing")
        self.missing = missing


class Rejected(Exception):
    pass


@paxos_ray.replicated
class Orders:
    def __init__(self, stock):
        self.stock, self.orders, self.errors = stock, [], []
        self.migrations = self.days = 0

    def place(self, article, number):
        if number > self.stock:
            raise OutOfStock(article, number - self.stock)
        self.stock -= number
        self.orders.append(Order(article, number))
        context().after(3_600_000, self.expire, len(self.orders) - 1)
        context().publish(("placed", number), article)

    def try_to_place(self, article, number):
        try:
            self.place(article, number)
        except OutOfStock as error:
            self.errors += [Rejected(error.missing), QueueFull(context().fresh_id())]

    def expire(self, index):
        order = self.orders[index]
        self.orders[index] = Order(order.article, order.number, State.EXPIRED)

    def count_day(self):
        self.days += 1

    def reject(self):
        raise self.errors[1]

    @paxos_ray.query
    def summary(self):
        return {
            "stock": self.stock,
            "open": [order.article for order in self.orders if order.state is State.OPEN],
            "errors": [type(error).__name__ for error in self.errors],
            "missing": [error.args[0] for error in self.errors if isinstance(error, Rejected)],
            "migrations": self.migrations,
            "days": self.days,
        }


def migrate(orders):
    orders.migrations = getattr(orders, "migrations", 0) + 1
    orders.days = 0
    context().every(86_400_000, orders.count_day)
