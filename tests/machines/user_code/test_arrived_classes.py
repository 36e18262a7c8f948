"""Classes that only arrive as arguments refer to the same classes as all other values."""

import enum
from dataclasses import dataclass
from typing import Any

import pytest

import paxos_ray
from paxos_ray.machines.classes.deployed_class import pack_for_deployment
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.classes.upgrade import successor_of
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import encode_raise
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop


class State(enum.Enum):
    OPEN = 1


@dataclass
class Part:
    def belongs(self, ticket: Any) -> bool:
        return isinstance(ticket, Ticket)


@dataclass
class Ticket:
    state: Any
    part: Any

    class Meta:
        name = "ticket"

    def check(self) -> Any:
        return self.state == State.OPEN, self.part == Part(), self.part.belongs(self)


class Other:
    class Meta:
        name = "other"

    def check(self) -> Any:
        return self.Meta.name


@paxos_ray.replicated
class Box:
    def __init__(self) -> None:
        self.values: list[Any] = []

    def add(self, *values: Any) -> None:
        self.values += values

    def fail(self, *values: Any) -> None:
        raise ValueError("on purpose")

    @paxos_ray.query
    def check(self, *values: Any) -> Any:
        return [each.check() for each in (*self.values, *values) if hasattr(each, "check")]


TICKET = Ticket(State.OPEN, Part())
RIGHT = (True, True, True)


def shop_at(level: int) -> Shop:
    shop = Shop(ScriptedLog())
    shop.log.append(encode_raise(level, ()))
    shop.deploy(Box)
    return shop


def checked(shop: Shop) -> Any:
    """The object's result, which must be the same after a snapshot."""
    answer = shop.ask("check")
    shop.log.replica = shop.twin()
    assert shop.ask("check") == answer
    return answer


@pytest.mark.parametrize("before", [(), (State.OPEN,), (Part(),)])
def test_a_class_shares_its_enums_and_classes_with_other_values(before: Any) -> None:
    shop = shop_at(LEVEL)
    assert shop.ask("check", *before, TICKET) == [RIGHT]
    shop.call("add", *before, TICKET)
    assert checked(shop) == [RIGHT]
    shop.call("add", TICKET)
    assert checked(shop) == [RIGHT, RIGHT]


def test_classes_of_queries_and_failed_calls_leave_no_trace() -> None:
    shop = shop_at(LEVEL)
    shop.ask("check", TICKET)
    with pytest.raises(ValueError, match="on purpose"):
        shop.call("fail", Part(), TICKET)
    shop.call("add", State.OPEN, TICKET)
    assert checked(shop) == [RIGHT]


def test_inner_classes_of_one_name_stay_apart() -> None:
    shop = shop_at(LEVEL)
    shop.call("add", TICKET, Other())
    assert checked(shop) == [RIGHT, "other"]


def upgrade(shop: Shop, with_companions: bool) -> None:
    @paxos_ray.replicated
    class NewBox(Box):
        pass

    successor = successor_of(NewBox)
    if not with_companions:
        successor = successor._replace(others=())
    (reply,) = shop.send(("", "upgrade", ("x", pack_for_deployment(Box)[0], *successor)))
    assert value_of(reply) is True


@pytest.mark.parametrize("with_companions", [True, False])
def test_classes_that_arrived_at_level_8_keep_their_copies_until_an_upgrade(
    with_companions: bool,
) -> None:
    shop = shop_at(8)
    assert shop.ask("check", TICKET) == [RIGHT]
    shop.call("add", TICKET)
    (as_before,) = checked(shop)
    assert as_before[:2] == (False, False)
    shop.log.append(encode_raise(LEVEL, ()))
    shop.call("add", Other())
    assert checked(shop) == [as_before, "other"]
    upgrade(shop, with_companions)
    assert checked(shop) == [RIGHT, "other"]


def test_a_class_that_refers_to_a_moved_enum_gets_the_new_one() -> None:
    @paxos_ray.replicated
    class MovedBox(Box):
        moved = enum.Enum("State", {"OPEN": 1}, module=f"package.{__name__}")  # type: ignore[misc]

        def is_moved(self) -> bool:
            return self.values[0].state is self.moved.OPEN

    shop = shop_at(LEVEL)
    shop.call("add", TICKET)
    successor = successor_of(MovedBox)._replace(others=())
    (reply,) = shop.send(("", "upgrade", ("x", pack_for_deployment(Box)[0], *successor)))
    assert value_of(reply) is True
    assert checked(shop) == [RIGHT]
    shop.call("add", TICKET)
    assert checked(shop) == [RIGHT, RIGHT]
    assert shop.call("is_moved")
