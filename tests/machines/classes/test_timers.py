"""Timers of deployed objects: calls that they have ordered for later."""

import logging
import threading
from typing import Any

import pytest

import paxos_ray
from paxos_ray.citizen.maintenance import Maintenance
from paxos_ray.machines.classes.checkpoints import SMALL_BYTES
from paxos_ray.machines.errors import (
    InvalidArguments,
    InvalidClass,
    NoContext,
    TooLarge,
    UnknownMethod,
)
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.operations import encode_close, encode_pass, encode_raise
from tests.machines.classes.upgrades import upgrade
from tests.machines.programs import program
from tests.machines.shop import Shop
from tests.machines.users import Reminders


@pytest.fixture
def shop(log: Any) -> Shop:
    log.append(encode_raise(LEVEL, ()))
    shop = Shop(log)
    shop.deploy(Reminders)
    return shop


def passes(shop: Shop, stamp: int) -> None:
    shop.log.append(encode_pass(), stamp=stamp)


def test_a_timer_calls_its_method_once(shop: Shop) -> None:
    name = shop.call("set", 30, "tea", 2.5)
    assert type(name) is str and shop.replica.due() == 30
    passes(shop, 29)
    assert shop.ask("read") == []
    passes(shop, 35)
    passes(shop, 99)
    assert shop.ask("read") == [(35, "tea", 2.5)]


def test_timers_are_called_in_the_order_of_their_times(shop: Shop) -> None:
    for ms, what in ((20, "c"), (10, "a"), (20, "d"), (10, "b")):
        shop.call("set", ms, what)
    passes(shop, 50)
    assert shop.ask("read") == [(50, each) for each in "abcd"]


def test_a_regular_timer_keeps_its_rhythm_until_it_is_cancelled(shop: Shop) -> None:
    assert shop.call("repeat", 10, "beat", called="pulse") == "pulse"
    for stamp in (10, 23, 30, 67, 69, 70):
        passes(shop, stamp)
    assert [stamp for stamp, _ in shop.ask("read")] == [10, 23, 30, 67, 70], "missed ones are left"
    shop.call("cancel", "pulse")
    shop.call("cancel", "pulse")  # there is none any more
    passes(shop, 500)
    assert len(shop.ask("read")) == 5


def test_a_timer_takes_the_place_of_another_of_its_name(shop: Shop) -> None:
    shop.call("set", 10, "early", called="x")
    shop.call("set", 20, "late", called="x")
    passes(shop, 100)
    assert shop.ask("read") == [(100, "late")]


def test_a_timer_can_set_another_one(shop: Shop) -> None:
    shop.call("set", 10, "again")
    passes(shop, 10)
    passes(shop, 20)
    assert shop.ask("read") == [(10, "again"), (20, "and again")]


def test_a_constructor_can_set_a_timer(shop: Shop) -> None:
    shop.deploy(Reminders, 5, name="other")
    passes(shop, 5)
    assert shop.ask("read", name="other") == [(5, "from the start")]


def test_a_call_that_raises_sets_no_timer(shop: Shop) -> None:
    with pytest.raises(ValueError, match="as announced"):
        shop.call("fail", 10)
    passes(shop, 10)
    assert shop.ask("read") == []


def test_a_timer_whose_method_raises_is_not_repeated(
    shop: Shop, caplog: pytest.LogCaptureFixture
) -> None:
    shop.call("set", 10, "wrong")
    with caplog.at_level(logging.WARNING):
        passes(shop, 10)
        passes(shop, 20)
    assert shop.ask("read") == [], "its changes are undone"
    (logged,) = [record.message for record in caplog.records]
    assert "Reminders.tell" in logged and logged.endswith("\n    ValueError: it cannot be done")


@pytest.mark.parametrize(
    ("ms", "method", "error"),
    [
        (-1, "tell", InvalidArguments),
        ("1", "tell", InvalidArguments),
        (True, "tell", InvalidArguments),
        (1, "read", UnknownMethod),
        (1, "sing", UnknownMethod),
        (1, None, InvalidArguments),
        (1, [], InvalidArguments),
    ],
)
def test_invalid_orders_are_rejected_immediately(
    shop: Shop, ms: Any, method: Any, error: type
) -> None:
    with pytest.raises(error):
        shop.call("order", ms, method)
    assert shop.replica.due() is None


def test_a_query_and_an_older_island_have_no_timers(shop: Shop) -> None:
    with pytest.raises(NoContext):
        shop.ask("peep")
    shop.replica.level = Feature.TIMERS - 1
    with pytest.raises(NoContext, match="newer paxos_ray"):
        shop.call("set", 1)


@pytest.mark.parametrize("size", [1, 2 * SMALL_BYTES])
def test_snapshots_have_the_timers(shop: Shop, size: int) -> None:
    """A large object is restored from a journal, in which the orders are repeated."""
    shop.call("grow", size)
    for ms in (30, 20, 10):
        shop.call("set", ms, ms)
    shop.call("repeat", 15, "beat")
    passes(shop, 10)
    twin = shop.twin()
    assert twin.due() == shop.replica.due() == 15
    for stamp in (20, 21, 40):
        passes(shop, stamp)
        twin.apply(shop.log.entries[-1])
    assert twin.digest() == shop.replica.digest()
    expected = [10, 20, 30]
    assert [what for _, what in shop.ask("read") if what != "beat"] == expected


def test_a_failed_call_of_a_large_object_leaves_its_timers(shop: Shop) -> None:
    shop.call("grow", 2 * SMALL_BYTES)
    shop.call("set", 10, "tea")
    with pytest.raises(ValueError, match="as announced"):
        shop.call("fail", 5)
    passes(shop, 50)
    assert shop.ask("read") == [(50, "tea")]


def test_an_upgrade_keeps_the_timers(shop: Shop) -> None:
    shop.call("set", 10, "tea")

    @paxos_ray.replicated
    class Other(Reminders):
        def tell(self, *what: Any) -> None:
            self.notes.append(("other", *what))

    upgrade(shop, Other)
    passes(shop, 10)
    assert shop.ask("read") == [("other", "tea")]


def test_a_class_without_the_method_of_a_timer_is_rejected(shop: Shop) -> None:
    name = shop.call("set", 10, "tea")

    @paxos_ray.replicated
    class Deaf:
        def listen(self) -> None:
            """Do nothing."""

    with pytest.raises(InvalidClass, match="'tell'"):
        upgrade(shop, Deaf)
    shop.call("cancel", name)
    upgrade(shop, Deaf)


def test_many_simultaneous_timers_are_spread_over_several_entries(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("paxos_ray.machines.replica.registry.MAX_TICKS", 3)
    for at in range(5):
        shop.call("set", 10, at)
    passes(shop, 10)
    assert len(shop.ask("read")) == 3 and shop.replica.due() == 10
    passes(shop, 10)
    assert [what for _, what in shop.ask("read")] == [*range(5)]


@paxos_ray.replicated(argument_bytes=2_500)
class Mail:
    """Has large arguments, whose pickle is shorter if they are the same object."""

    LONG = "0123456789" * 100

    def __init__(self, size: int) -> None:
        self.notes: list[int] = []
        self.ballast = "x" * size

    def write(self) -> None:
        self.text = self.LONG

    def send(self) -> None:
        paxos_ray.context().after(10, self.tell, self.text, self.LONG)

    def tell(self, *texts: str) -> None:
        self.notes.append(len(texts))

    def fail(self) -> None:
        raise ValueError("as announced")

    @paxos_ray.query
    def read(self) -> list[int]:
        return self.notes


@pytest.mark.parametrize("size", [1, 2 * SMALL_BYTES])
def test_sharing_in_memory_does_not_matter(shop: Shop, size: int) -> None:
    shop.deploy(Mail, size, name="mail")
    shop.call("write", name="mail")
    twin = shop.twin()
    shop.replica.renew()
    shop.call("send", name="mail")
    twin.apply(shop.log.entries[-1])
    assert twin.digest() == shop.replica.digest()
    shop.twin()
    with pytest.raises(ValueError, match="as announced"):
        shop.call("fail", name="mail")
    passes(shop, 10)
    assert shop.ask("read", name="mail") == [2]


def test_oversized_arguments_are_rejected(shop: Shop) -> None:
    with pytest.raises(TooLarge):
        shop.call("set", 10, "x" * 2_000_000)
    assert shop.replica.due() is None


ORDERS = """
class Order:
    def __init__(self, what): self.what = what
@paxos_ray.replicated
class Stall:
    def __init__(self): self.expired = []
    def place(self, what): paxos_ray.context().after(10, self.expire, Order(what))
    def expire(self, order): self.expired.append(order.what)
    @paxos_ray.query
    def read(self): return self.expired
"""


def test_an_upgrade_takes_over_instances_among_the_arguments(shop: Shop) -> None:
    shop.deploy(program(ORDERS).Stall, name="stall")
    shop.call("place", "tea", name="stall")
    later = program(ORDERS.replace("Order(what))", "what)  # not any more"))
    upgrade(shop, later.Stall, name="stall")
    passes(shop, 10)
    assert shop.ask("read", name="stall") == ["tea"]


def test_timers_of_one_entry_have_different_names(shop: Shop) -> None:
    """The end of a session, and a timer that is due when the session is closed."""

    @paxos_ray.replicated
    class Watcher:
        def __init__(self) -> None:
            self.names: list[str] = []
            paxos_ray.context().after(10, self.first)

        def first(self) -> None:
            self.names.append(paxos_ray.context().after(100, self.first))

        def session_ended(self, session: object) -> None:
            self.first()

        @paxos_ray.query
        def read(self) -> list[str]:
            return self.names

    other = shop.log.open(10**9)
    shop.deploy(Watcher, name="watcher")
    shop.log.append(encode_close(other), stamp=10)
    assert len(set(shop.ask("read", name="watcher"))) == 2


def test_time_can_be_far_away(shop: Shop) -> None:
    shop.call("set", 10**30, "never")
    assert Maintenance(threading.Lock()).waits_ms(shop.replica, 0) == 86_400_000
