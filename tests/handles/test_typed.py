"""Maps, lists and sets with `of`. Their static types are in `typed_values`."""

import asyncio
import math
import pickle
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from ipaddress import IPv4Address
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import numpy as np
import pytest
import ray
from pydantic import (
    AfterValidator,
    BaseModel,
    ConfigDict,
    Field,
    HttpUrl,
    PositiveInt,
    SecretStr,
    computed_field,
    field_serializer,
)
from typing_extensions import TypedDict

import paxos_ray
from paxos_ray import InvalidArgument, InvalidArguments, Island, NoQuorum, OutOfRange, testing
from paxos_ray.handles.typed import UnreadableValue
from paxos_ray.testing import LocalIsland

SOON_S = 30.0
T = TypeVar("T")


@dataclass
class Order:
    id: int
    price: float = 0.0


@dataclass
class RushOrder(Order):
    hours: int = 1


@dataclass
class Twin:
    id: int
    price: float = 0.0


class Color(Enum):
    RED = "red"


class Rich(BaseModel):
    model_config = ConfigDict(strict=True, extra="allow")

    data: bytes = b"\xff\x00"
    day: date = date(2030, 1, 2)
    at: datetime = datetime(2030, 1, 2, tzinfo=UTC)
    amount: Decimal = Decimal("1.10")
    id: UUID = UUID(int=7)
    colors: frozenset[Color] = frozenset([Color.RED])
    path: Path = Path("/a")
    url: HttpUrl = HttpUrl("https://example.org/a")
    address: IPv4Address = IPv4Address("10.0.0.1")
    orders: dict[int, tuple[Order, ...]] = {1: (Order(1),)}
    recent: deque[int] = deque([1])

    @computed_field
    def size(self) -> int:
        return len(self.data)


class Aliased(BaseModel):
    both: int = Field(alias="Both")
    read: int = Field(0, validation_alias="Read")
    written: int = Field(0, serialization_alias="Written")


class Login(BaseModel):
    password: SecretStr


class StoredLogin(Login):
    @field_serializer("password")
    def reveal(self, password: SecretStr) -> str:
        return password.get_secret_value()


class Hidden(BaseModel):
    token: str | None = Field(None, exclude=True)


class Box[T](BaseModel):
    content: T


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"


class Point(NamedTuple):
    x: int
    color: Color


class Row(TypedDict):
    a: int
    b: Order


@dataclass(eq=False)
class WithoutEquality:
    tags: set[str] = field(default_factory=set)


@pytest.fixture
def local() -> Iterator[LocalIsland]:
    with testing.island() as island:
        yield island


# -- which values are stored, and how --------------------------------------------------------


@pytest.mark.parametrize(
    ("of", "value"),
    [
        (Order, Order(1, 2.5)),
        (Rich, Rich.model_validate({"more": [1]})),
        (Aliased, Aliased.model_validate({"Both": 1, "Read": 2, "written": 3})),
        (StoredLogin, StoredLogin(password=SecretStr("sesame"))),
        (Box[Order], Box[Order](content=Order(1))),
        (Cat | Dog, Dog()),
        (Order | None, None),
        (Point, Point(1, Color.RED)),
        (Row, {"b": Order(1), "a": 1}),
        (dict[Color, list[Order]], {Color.RED: [Order(1)]}),
        (bytes, b"\xff"),
    ],
)
def test_a_value_comes_back_as_it_was_put(local: LocalIsland, of: Any, value: Any) -> None:
    values = local.map("m", of=of)
    values.put("a", value)
    read = values.get("a", "absent")
    assert (type(read), read) == (type(value), value)
    assert values.compare_and_set("a", read, value)


def test_the_island_keeps_plain_values(local: LocalIsland) -> None:
    local.map("m", of=Rich).put("rich", Rich())
    stored = local.map("m").get("rich")
    assert stored["data"] == b"\xff\x00" and stored["day"] == date(2030, 1, 2)
    assert stored["colors"] == {"red"} and stored["path"] == "/a" and "size" not in stored
    assert stored["orders"] == {1: ({"id": 1, "price": 0.0},)}


@pytest.mark.parametrize(
    "given",
    [{"id": "1", "price": 3}, Order("1", 3), Order(np.int64(1), np.float32(3))],  # type: ignore[arg-type]
)
def test_values_are_converted_to_the_type(local: LocalIsland, given: Any) -> None:
    orders = local.set("s", of=Order)
    assert orders.add(given) and not orders.add(Order(1, 3.0))
    assert repr(local.set("s").members()) == "[{'id': 1, 'price': 3.0}]"


def test_equality_compares_the_fields(local: LocalIsland) -> None:
    tagged = local.set("tagged", of=WithoutEquality)
    assert tagged.add(WithoutEquality({"a", "b"})) and tagged.contains(WithoutEquality({"b", "a"}))
    assert local.set("nan", of=Order).add(Order(1, math.nan))
    moments = local.set("moments", of=datetime)
    repeated = datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    assert moments.add(repeated)
    assert not moments.add(repeated.astimezone(timezone(timedelta(hours=5))))


@pytest.mark.parametrize(
    ("of", "value", "message"),
    [
        (Order, {"price": 1}, "put: value is not a valid Order: id: Field required"),
        (Order, Order("sesame"), "not a valid Order: id: Input should be"),  # type: ignore[arg-type]
        (PositiveInt, 0, "greater than 0"),
        (Order, RushOrder(1), "value is of type RushOrder, but would be read back as Order"),
        (list[Order], [RushOrder(1)], r"value\[0\] is of type RushOrder"),
        (Order | Twin, Twin(1), "give each class a Literal field"),
        (Box[Any], Box[Any](content=Order(1)), r"value\.content is of type Order, but .* as dict"),
        (Box[Any], Box[Any](content=Color.RED), r"value\.content would be read back as another"),
        (Hidden, Hidden(token="sesame"), r"value\.token would be read back as another value"),
        (Annotated[int, AfterValidator(lambda n: 2 * n)], 1, "read back as another value"),
        (Login, Login(password=SecretStr("sesame")), "contains a SecretStr"),
        (Any, object(), "cannot be stored as"),
    ],
)
def test_a_value_that_would_not_round_trip_is_rejected(
    local: LocalIsland, of: Any, value: Any, message: str
) -> None:
    with pytest.raises(InvalidArguments, match=message) as refused:
        local.map("m", of=of).put("a", value)
    assert "sesame" not in str(refused.value)
    assert local.objects() == {}


@pytest.mark.parametrize("of", ["Order", 3, Island])
def test_a_type_that_pydantic_does_not_know_is_rejected(local: LocalIsland, of: Any) -> None:
    with pytest.raises(InvalidArgument, match="of must be a type"):
        local.list("l", of=of)


def test_annotations_that_cannot_be_resolved(local: LocalIsland) -> None:
    with pytest.raises(
        InvalidArgument, match=r"'Elsewhere', which is not defined.*pass the handle"
    ):
        local.list("l", of=make_dataclass("Whole", [("part", "Elsewhere")]))


@pytest.mark.parametrize("value", [Order(1), [Cat()], Color.RED])
def test_without_a_type_the_error_names_of(local: LocalIsland, value: Any) -> None:
    with pytest.raises(InvalidArguments, match=r"island\.list\('l', of=…\)"):
        local.list("l").append(value)


# -- every way in and out --------------------------------------------------------------------

A, B, C = Order(1), Order(2), Order(3)


def test_the_methods_of_a_map(local: LocalIsland) -> None:
    orders = local.map("m", of=Order)
    assert orders.put(value=A, key="a") == 1
    assert orders.put_if_absent("b", B) == 2
    assert orders.put_if_version("b", 2, C) == 3
    assert not orders.compare_and_set("b", B, A) and orders.compare_and_set("b", C, B)
    assert (orders.entry("a"), orders.entry("z")) == ((A, 1, 1, None, None), None)
    assert orders.range(limit=1) == ([("a", A, 1)], "b")
    assert orders.prefix("b") == ([("b", B, 4)], None)
    with pytest.raises(InvalidArguments, match="takes 1 to 2 arguments"):
        orders.get()  # type: ignore[call-overload]


def test_a_default_is_returned_as_it_is(local: LocalIsland) -> None:
    get, one, other = local.map("m", of=Order).get, object(), object()
    responses = [get.remote("a", one), get.remote("a", default=other), get.remote("a")]
    assert paxos_ray.gather(*responses).result(SOON_S) == [one, other, None]


def test_a_transaction(local: LocalIsland) -> None:
    orders = local.map("m", of=Order)
    orders.put("a", A)
    then = [("put", "b", B, timedelta(seconds=1)), ("get", "b"), ("get", "z", C), ("count",)]
    assert orders.transaction([("a", "value", "==", A)], then) == (True, [2, B, C, 2])
    other = [("prefix", "a")]
    assert orders.transaction([("a", "value", "==", B)], then, otherwise=other) == (
        False,
        [([("a", A, 1)], None)],
    )
    assert orders.transaction([("a", "version", "==", 0)], then) == (False, [])
    for wrong in ([("put", "a", 1)], [("increment", "n")], [("nothing",)], [()], [1], None):
        with pytest.raises(InvalidArguments):
            orders.transaction([], wrong)  # type: ignore[arg-type]
    assert orders.revision() == 2


def test_increment_needs_a_map_of_integers(local: LocalIsland) -> None:
    assert local.map("m", of=int).increment("a") == 1
    with pytest.raises(InvalidArguments, match="of=int"):
        local.map("m", of=PositiveInt).increment("a", -5)


def test_the_methods_of_a_list(local: LocalIsland) -> None:
    orders = local.list("l", of=Order)
    assert (orders.append(B), orders.appendleft(A), orders.extend((C, C))) == (1, 2, 4)
    assert (orders.set(3, A), orders.get(1), orders.items(2)) == (C, B, [C, A])
    with pytest.raises(InvalidArguments, match="one of the values is not a valid Order"):
        orders.extend([A, 1])  # type: ignore[list-item]
    assert (orders.popleft(), orders.pop(), orders.size()) == (A, A, 2)
    with pytest.raises(OutOfRange):
        orders.get(9)


def test_the_methods_of_a_set(local: LocalIsland) -> None:
    orders = local.set("s", of=Order)
    assert orders.add_many([A, B, C, A]) == 3
    assert orders.page(2) == ([A, B], 2)
    assert orders.remove(A) and orders.remove_many([A, B]) == 1
    assert orders.members() == [C]


def test_calls_in_a_coroutine(local: LocalIsland) -> None:
    async def use() -> list[Any]:
        orders = local.list("l", of=Order)
        await (await orders.append.submit(A))
        get = orders.get.options(consistency="session")
        return [await (await orders.items.submit()), await get.remote(0)]

    assert asyncio.run(use()) == [[A], A]


def test_a_call_continues_without_a_majority(local: LocalIsland) -> None:
    orders = local.list("l", of=Order)
    orders.append(A)
    with local.without_quorum():
        response = orders.pop.remote()
        with pytest.raises(NoQuorum):
            response.result(SOON_S)
        assert not response.done() and response.error is None
    assert response.result(SOON_S) == A


def test_events_have_the_type(local: LocalIsland) -> None:
    by_key, listed, members = (
        local.map("m", of=Order),
        local.list("l", of=Order),
        local.set("s", of=Order),
    )
    watches = [each.watch(timeout_s=SOON_S) for each in (by_key, listed)]
    only_b = members.watch(B, timeout_s=SOON_S)
    by_key.put("a", A)
    by_key.delete("a")
    listed.append(A)
    listed.clear()
    members.add_many([A, B])
    local.retire("s")
    assert [next(watches[0]).event for _ in range(2)] == [("put", A, 1), ("deleted", 2)]
    assert [next(watches[1]).event for _ in range(2)] == [("added", 0, A), ("trimmed", 0, 0)]
    added = next(only_b)
    assert (added.key, added.event) == (B, ("added", B))


def test_local_copies_have_the_type(local: LocalIsland) -> None:
    orders = local.map("m", of=Order)
    orders.put("a", A)
    with orders.local_copy() as copy, orders.get.local_copy("b", C) as answer:
        assert answer.value == C
        copy.wait_for(orders.put("b", B))
        assert copy.snapshot() == {"a": A, "b": B}
        answer.wait_for(lambda value: value == B, SOON_S)


def test_a_stored_value_that_is_not_valid(local: LocalIsland) -> None:
    orders, plain = local.map("m", of=Order), local.map("m")
    with orders.watch(timeout_s=SOON_S) as watch, orders.local_copy() as copy:
        plain.put("old", None)
        copy.wait_for(orders.put("new", A))
        for read in (lambda: orders.get("old"), orders.range, watch.next, copy.snapshot):
            with pytest.raises(UnreadableValue, match="not a valid Order"):
                read()
        assert next(watch).key == "new"
        assert (copy["new"], list(copy)) == (A, ["new", "old"])
    both = [orders.get.remote("old"), orders.get.remote("new")]
    error, value = paxos_ray.gather(*both, return_exceptions=True).result(SOON_S)
    assert (type(error), value) == (UnreadableValue, A)


def test_a_value_that_was_removed_is_in_the_error(local: LocalIsland) -> None:
    local.list("l").append({"number": 1})
    with pytest.raises(UnreadableValue) as unreadable:
        local.list("l", of=Order).pop()
    assert pickle.loads(pickle.dumps(unreadable.value)).stored == {"number": 1}


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")
def test_a_handle_keeps_its_type_in_a_task(name: str) -> None:
    @dataclass
    class Job:  # pickled by value, as classes of a script are
        day: date

    part = make_dataclass("Part", [("number", int)])
    whole = make_dataclass("Whole", [("parts", list[part])])  # type: ignore[valid-type]

    @ray.remote(num_cpus=0)
    def postpone(jobs: Any) -> None:
        jobs.put("b", Job(jobs.get("a").day + timedelta(days=1)))
        paxos_ray.attach(name).list("wholes", of=whole).append(whole([part(1)]))

    island = paxos_ray.launch(name, citizens=1)
    jobs = island.map("jobs", of=Job)
    jobs.put("a", ray.put(Job(date(2030, 1, 1))))  # type: ignore[call-overload]
    ray.get(postpone.remote(jobs))
    assert jobs.get("b") == Job(date(2030, 1, 2))
    assert island.list("wholes", of=whole).items() == [whole([part(1)])]
