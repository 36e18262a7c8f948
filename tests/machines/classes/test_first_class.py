"""Common mistakes in a user's first class: errors name the mistake, its place, and the remedy."""

import functools
import threading
from collections import defaultdict
from collections.abc import Callable
from typing import Any

import pytest

import paxos_ray
from paxos_ray.machines.classes.decorators import methods_of, unknown_method
from paxos_ray.machines.classes.deployed_class import pack_for_deployment
from paxos_ray.machines.errors import (
    CannotSnapshot,
    InvalidClass,
    OperationFailed,
    QueryWrites,
)
from paxos_ray.machines.operations import encode_raise
from tests.machines.shop import Shop

LOCK = threading.Lock()


@functools.cache
def priced(article: str) -> int:
    return len(article)


@paxos_ray.replicated
class First:
    """Uses common features of Python."""

    def __init__(self) -> None:
        self.stock: defaultdict[str, int] = defaultdict(int)
        self.lock: Any = None

    def add(self, article: str) -> int:
        self.stock[article] += priced(article)
        return self.stock[article]

    def guard(self) -> None:
        self.lock = threading.Lock()

    def names(self) -> Any:
        return self.stock.keys()

    def each(self) -> Any:
        return (name for name in self.stock)

    @paxos_ray.query
    def left(self, article: str) -> int:
        return self.stock[article]

    @paxos_ray.query
    def forgets(self) -> None:
        self.lock = 1

    @functools.cached_property
    def _most(self) -> int:
        return 7

    def most(self) -> int:
        return self._most

    @property
    def size(self) -> int:
        return len(self.stock)


@pytest.fixture
def shop(log: Any) -> Shop:
    log.append(encode_raise(2, ()))
    shop = Shop(log)
    shop.deploy(First)
    return shop


def test_decorators_of_functools_work_on_all_citizens(shop: Shop) -> None:
    assert [shop.call("add", "rope") for _ in range(2)] == [4, 8]
    assert [shop.call("most") for _ in range(2)] == [7, 7]
    shop.log.replica = shop.twin()
    assert shop.call("add", "rope") == 12


@pytest.mark.parametrize(
    ("call", "error", "message"),
    [
        (lambda shop: shop.call("guard"), CannotSnapshot, r"cause is `self\.lock`. Locks are not"),
        (lambda shop: shop.call("names"), OperationFailed, "^the result .*; return a list of it$"),
        (lambda shop: shop.call("each"), OperationFailed, "^the result .*; return a list of it$"),
        (
            lambda shop: shop.ask("left", "sail"),
            QueryWrites,
            r"in `self\.stock`: reading a missing",
        ),
        (lambda shop: shop.ask("forgets"), QueryWrites, r"changes the object, in `self\.lock`$"),
    ],
)
def test_the_error_of_an_impossible_call_says_where_and_why(
    shop: Shop, call: Callable[[Shop], Any], error: type[Exception], message: str
) -> None:
    before = shop.replica.digests()["x"]
    with pytest.raises(error, match=message):
        call(shop)
    assert shop.replica.digests()["x"] == before


class Unmarked(First):
    pass


@paxos_ray.replicated
class Locked:
    def add(self) -> None:
        with LOCK:
            pass


@pytest.mark.parametrize(
    ("cls", "message"),
    [
        (First(), "pass the class, First, and its arguments"),
        (Unmarked, "only its base is, so mark it"),
        (Locked, "refers to global `LOCK` of module `tests.machines.classes.test_first_class`"),
    ],
    ids=["instance", "subclass", "lock"],
)
def test_the_error_of_an_impossible_deployment_says_why(cls: Any, message: str) -> None:
    with pytest.raises(InvalidClass, match=message):
        pack_for_deployment(cls)


def test_errors_name_methods_that_only_the_island_calls() -> None:
    class Party:
        def join(self, guest: str) -> None: ...

    with pytest.raises(InvalidClass, match="give a method for callers another name"):
        paxos_ray.replicated(Party)
    methods = methods_of(First)
    assert "Only the island calls" in str(unknown_method("First", methods, "arrive"))
    assert "write a method that returns it" in str(unknown_method("First", methods, "size"))
