"""Versions of a program whose classes are deployed, each as the source of a module."""

import sys
from types import ModuleType
from typing import Any


def program(source: str, module: str = "stall") -> Any:
    """Load a program as the module of that name, in place of an earlier version of it."""
    loaded = ModuleType(module)
    sys.modules[module] = loaded
    exec("from __future__ import annotations\nimport paxos_ray\n" + source, vars(loaded))
    return loaded


FIRST = """
class Item:
    def __init__(self, left):
        self.left = left
    def worth(self):
        return self.left

class Order:
    def __init__(self, number):
        self.number = number
    def total(self):
        return self.number

@paxos_ray.replicated
class Stall:
    def __init__(self):
        self.items = {}
        self.orders = []
    def add(self, article, number):
        item = self.items.setdefault(article, Item(0))
        item.left += number
        return item.worth()
    def fill(self, size):
        self.items.update({f"item {n}": Item(n) for n in range(size)})
    def place(self, order):
        self.orders.append(order)
        return order.total()
    def last(self):
        return self.orders[-1]
    def quote(self, order):
        return order.total()
    def close(self):
        return sorted(self.items)
    @paxos_ray.query
    def read(self):
        return [(name, item.worth()) for name, item in self.items.items()][:3]
"""

SECOND = (
    FIRST.replace("return self.left", "return 10 * self.left")
    .replace("return self.number", "return 100 * self.number")
    .replace("def close", "def shut")
    .replace("item.left += number", "item.left += number + getattr(self, 'more', 0)")
)
"""Items and orders are worth more, `add` may add more, and `close` is called `shut`."""
