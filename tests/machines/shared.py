"""A module with classes that keep state in places that are not replicated."""

import itertools
import random
from collections import Counter, OrderedDict, deque
from dataclasses import dataclass, field
from enum import Enum
from functools import cached_property, lru_cache
from typing import Any, ClassVar

import paxos_ray
from tests.machines import shared_helpers

CACHE: dict[str, int] = {}
TABLE = {"a": [1, 2], "b": [3]}
COUNTS = Counter("aab")
ORDER = OrderedDict(a=1, b=2)
LAST: deque[int] = deque([1, 2], maxlen=2)
IDS = itertools.count(1)
CHANCE = random.Random(7)
PAIR = ([1], 2)
total = 0


@dataclass
class Config:
    limit: int = 3
    names: list[str] = field(default_factory=list)

    @cached_property
    def shown(self) -> str:
        return f"at most {self.limit}"


CONFIG = Config()


class Slim:
    __slots__ = ("limit",)

    def __init__(self) -> None:
        self.limit = 1


SLIM = Slim()


class Colour(Enum):
    RED = 1


class Registry:
    """A base class that is not marked as replicated."""

    known: ClassVar[list[Any]] = []
    made = 0

    def register(self, name: str) -> None:
        self.known.append(name)


def remember(name: str) -> None:
    CACHE[name] = len(name)


remember.calls = 0  # type: ignore[attr-defined]


@lru_cache
def priced(name: str) -> int:
    COUNTS[name] += 1
    return 1


def around() -> Any:
    seen: list[Any] = []
    count = 0

    def note(name: str) -> int:
        seen.append(name)
        return len(seen)

    def advance() -> int:
        nonlocal count
        count += 1
        return count

    return note, advance


note, advance = around()


@paxos_ray.replicated
class Keeper(Registry):
    """Each method except `add` and `read` keeps state in another wrong place."""

    seen: ClassVar[list[Any]] = []
    count = 0

    def __init__(self, how: str = "") -> None:
        self.items: list[Any] = []
        self.large: Any = None
        if how:
            self.seen.append(how)

    def add(self, name: str) -> int:
        self.items.append(name)
        return len(self.items)

    def fill(self, size: int) -> None:
        self.large = [f"number {n}" for n in range(size)]

    @paxos_ray.query
    def read(self) -> Any:
        places = (self.seen, self.known, Keeper.count, Registry.made, CACHE, TABLE, total)
        return [list(self.items), *map(repr, places)]

    def attribute(self) -> None:
        self.items.append("lost")
        self.seen.append(1)

    def base(self) -> None:
        self.register("a")

    def counted(self) -> None:
        Keeper.count += 1

    def counted_by_type(self) -> None:
        type(self).count += 1

    def counted_in_base(self) -> None:
        Registry.made += 1

    @classmethod
    def _bind(cls) -> None:
        cls.seen = [1]

    def bound(self) -> None:
        self._bind()

    def new_attribute(self) -> None:
        self.__class__.latest = 1  # type: ignore[attr-defined]

    def by_name(self) -> None:
        setattr(Keeper, "count", 7)  # noqa: B010

    def variable(self) -> None:
        global total
        total += 1

    def in_function(self) -> None:
        remember("a")

    def of_function(self) -> None:
        remember.calls += 1  # type: ignore[attr-defined]

    def nested(self) -> None:
        TABLE["a"].append(3)

    def in_tuple(self) -> None:
        PAIR[0].append(3)

    def counter(self) -> None:
        priced("a")

    @lru_cache  # noqa: B019
    def _sum(self, n: int) -> int:
        return len(self.items) + n

    def sum(self) -> int:
        return self._sum(1)

    def order(self) -> None:
        ORDER.move_to_end("a")

    def last(self) -> None:
        LAST.append(3)

    def default(self, seen: list[int] = []) -> None:  # noqa: B006
        seen.append(1)

    def default_by_name(self, *, seen: set[int] = set()) -> None:  # noqa: B006
        seen.add(1)

    def closure(self) -> None:
        note("a")

    def closure_bound(self) -> None:
        advance()

    def ids(self) -> None:
        next(IDS)

    def chance(self) -> None:
        CHANCE.random()

    def settings(self) -> None:
        CONFIG.limit = 4

    def settings_inside(self) -> None:
        CONFIG.names.append("a")

    def slots(self) -> None:
        SLIM.limit = 4

    def module(self) -> None:
        shared_helpers.SEEN.append(1)

    def module_bound(self) -> None:
        shared_helpers.count += 1

    def fails(self) -> None:
        self.seen.append(1)
        raise KeyError("its own error")

    @paxos_ray.query
    def asks(self) -> int:
        self.seen.append(1)
        return len(self.seen)

    def harmless(self) -> str:
        """Nothing of this makes a difference."""
        Keeper.seen = []
        TABLE["b"] = [3]
        return CONFIG.shown + Colour(1).name

    def due(self) -> int | None:
        return 100 if self.items[:1] == ["ticks"] else None

    def tick(self) -> None:
        self.items.append("ticked")
        self.seen.append("tick")


WRONG = {
    "attribute": "`Keeper.seen`",
    "base": "`Registry.known`",
    "counted": "`Keeper.count`",
    "counted_by_type": "`Keeper.count`",
    "counted_in_base": "`Registry.made`",
    "bound": "`Keeper.seen`",
    "new_attribute": "`Keeper.latest`",
    "by_name": "`Keeper.count`",
    "variable": "global `total` of module `tests.machines.shared`",
    "in_function": "global `CACHE` of module `tests.machines.shared`",
    "of_function": "`remember.calls`",
    "nested": "global `TABLE` of module `tests.machines.shared`",
    "in_tuple": "global `PAIR` of module `tests.machines.shared`",
    "counter": "global `COUNTS` of module `tests.machines.shared`",
    "order": "global `ORDER` of module `tests.machines.shared`",
    "last": "global `LAST` of module `tests.machines.shared`",
    "default": "the default of `seen` in `Keeper.default`",
    "default_by_name": "the default of `seen` in `Keeper.default_by_name`",
    "closure": "`seen`, a variable around `around.<locals>.note`,",
    "closure_bound": "`count`, a variable around `around.<locals>.advance`,",
    "ids": "global `IDS` of module `tests.machines.shared`",
    "chance": "global `CHANCE` of module `tests.machines.shared`",
    "settings": "global `CONFIG` of module `tests.machines.shared`",
    "settings_inside": "global `CONFIG` of module `tests.machines.shared`",
    "slots": "global `SLIM` of module `tests.machines.shared`",
    "module": "global `SEEN` of module `tests.machines.shared_helpers`",
    "module_bound": "global `count` of module `tests.machines.shared_helpers`",
}
"""Methods of `Keeper`, and the constant that each changes."""
