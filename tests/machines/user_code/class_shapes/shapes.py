"""A script with classes of every shape. `SHAPES` has each type with inputs to validate."""

# ruff: noqa: UP037, UP040, UP046

import abc
import enum
import typing
from collections.abc import Callable
from dataclasses import KW_ONLY, InitVar, dataclass, field
from datetime import date
from typing import (
    TYPE_CHECKING,
    Annotated,
    ClassVar,
    Generic,
    Literal,
    NamedTuple,
    NewType,
    NotRequired,
    ParamSpec,
    Protocol,
    ReadOnly,
    Required,
    TypedDict,
    TypeVar,
    TypeVarTuple,
)

import attrs
import pydantic
import typing_extensions

if TYPE_CHECKING:
    from decimal import Decimal

type Cents = Annotated[int, pydantic.Field(ge=0)]
type Json = int | str | list[Json] | dict[str, Json]
type Pair[A, B = A] = tuple[B, A]
type Tree[L: (int, str)] = L | list[Tree[L]]
type Handler[**Q, *Rs] = Callable[Q, tuple[*Rs]]
type Unknown = list[Decimal]
type Children = list[Branch]
UserId = NewType("UserId", int)
T = TypeVar("T", bound=int, covariant=True)
U = TypeVar("U", default=str)
P = ParamSpec("P")
Ts = TypeVarTuple("Ts")
W = TypeVar("W", infer_variance=True)
Called = typing_extensions.TypeAliasType("Called", list[W], type_params=(W,))


class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Level(enum.IntEnum):
    LOW = 1
    BOTTOM = 1
    HIGH = 2


class Access(enum.Flag):
    READ = 1
    WRITE = 2
    BOTH = 3


class Planet(enum.Enum):
    mass: float
    EARTH = 1, 5.9

    def __new__(cls, number, mass):
        member = object.__new__(cls)
        member._value_, member.mass = number, mass
        return member


class Payment(TypedDict):
    amount: Cents
    color: Color
    note: NotRequired[str]


class Refund(Payment, total=False):
    day: Required[date]
    user: ReadOnly[UserId]


class Closed(typing_extensions.TypedDict, closed=True):
    kind: Literal["a", "b"]
    payments: list["Payment"]


class Extra(typing_extensions.TypedDict, extra_items=int):
    name: str


class Backported(typing_extensions.TypedDict):
    name: str


class Extended(Backported):
    level: Level


class Page[I](TypedDict):
    items: list[I]
    next: NotRequired[Page[I]]


class Branch(TypedDict):
    children: Children


class Hidden(TypedDict):
    count: int
    price: Decimal


Functional = TypedDict("Functional", {"a-b": int, "color": "Color"})


@dataclass
class Line:
    unit: ClassVar[str] = "kg"
    name: str
    scale: InitVar[int] = 1
    color: Color = Color.RED
    tags: list[str] = field(default_factory=list, metadata={"doc": "labels"})
    _: KW_ONLY
    count: Cents = 0


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class Node:
    value: int
    parent: Node | None = None
    later: Later | None = None


@dataclass
class Later(Line):
    day: "date | None" = None


@dataclass
class Priced:
    count: int
    price: Decimal | None = None


@dataclass
class OldBox(Generic[T, U]):
    item: T
    label: U


@dataclass
class Box[V: int = int]:
    item: V

    def apply[**Q, R](self, f: Callable[Q, R], *args: Q.args, **kwargs: Q.kwargs) -> R:
        return f(*args, **kwargs)

    def pay(self, amount: Cents, user: UserId) -> Json: ...

    def unknown[D: Decimal](self, price: Decimal, other: D) -> Unknown: ...


class Ordered[S: Ordered]:
    peer: S


class Variadic[*Vs, **Q]:
    shape: tuple[*Vs]
    call: Callable[Q, int]


class OldVariadic(Generic[*Ts, P]):
    shape: tuple[*Ts]
    call: Callable[P, int]


class Point(NamedTuple):
    x: int
    color: Color = Color.RED
    next: Point | None = None


class Tagged[V](NamedTuple):
    tag: V


@attrs.define
class Account:
    owner: UserId = attrs.field(validator=attrs.validators.instance_of(int))
    parent: Account | None = None
    tags: list[str] = attrs.Factory(list)


@attrs.frozen(slots=False)
class Label:
    color: Color = attrs.field(converter=Color)


class Order(pydantic.BaseModel):
    payment: Payment
    total: Cents = 0
    data: Json = 0
    parts: list[Order] = []

    @pydantic.field_validator("total")
    @classmethod
    def check_even(cls, total: Cents) -> int:
        assert total % 2 == 0
        return total


class Reply[V](pydantic.BaseModel):
    body: V


@pydantic.dataclasses.dataclass
class Checked:
    count: Cents
    color: Color = Color.RED


@typing.runtime_checkable
class Named[V](Protocol):
    name: V
    color: Color

    def rename(self, name: V) -> None: ...


class Plain(abc.ABC):
    class Inner(TypedDict):
        count: int

    inner: Inner
    limit: typing.Final[int] = 3

    @abc.abstractmethod
    def run(self) -> None: ...


PAID = {"amount": "3", "color": "red"}
SHAPES = {
    "alias": (Cents, 1, -1),
    "recursive alias": (Json, {"a": [1, {"b": "c"}]}, [None]),
    "generic alias": (Pair[int, str], ("a", "1"), (1, 1)),
    "recursive generic alias": (Tree[int], [1, ["2"]], [["x"]]),
    "variadic alias": (Handler, len, 1),
    "alias of an undefined name": (Unknown, []),
    "alias made by a call": (Called[int], ["1"], ["x"]),
    "NewType": (UserId, "1", "x"),
    "enum": (Color, "red", "green"),
    "enum with an alias": (Level, 2, 3),
    "flag": (Access, 3, 4),
    "enum with attributes": (Planet, 1, 2),
    "TypedDict": (Payment, PAID, {**PAID, "amount": -1}, {}),
    "inheriting TypedDict": (Refund, {**PAID, "day": "2020-01-02", "user": "1"}, PAID),
    "closed TypedDict": (Closed, {"kind": "a", "payments": [PAID]}, {"kind": "c", "other": 1}),
    "TypedDict with extra items": (Extra, {"name": "a", "b": "1"}, {"name": "a", "b": "x"}),
    "typing_extensions TypedDict": (Extended, {"name": "a", "level": 1}, {"level": 1}),
    "generic TypedDict": (Page[int], {"items": ["1"], "next": {"items": []}}, {"items": ["x"]}),
    "TypedDict in a cycle with an alias": (Branch, {"children": [{"children": []}]}, {}),
    "TypedDict with an undefined name": (Hidden, {"count": 1, "price": 1}),
    "TypedDict made by a call": (Functional, {"a-b": "1", "color": "red"}, {}),
    "dataclass": (Line, {"name": "a"}, {"name": "a", "count": -1}, {}),
    "frozen dataclass with slots": (Node, {"value": 1, "later": {"name": "a"}}, {"parent": 1}),
    "inheriting dataclass": (Later, {"name": "a", "day": "2020-01-02"}, {"day": None}),
    "dataclass with an undefined name": (Priced, {"count": 1}),
    "old generic dataclass": (OldBox, {"item": "1", "label": "a"}, {"item": "x", "label": 1}),
    "generic dataclass": (Box, {"item": "1"}, {"item": "x"}),
    "class in its own bound": (Ordered,),
    "variadic class": (Variadic,),
    "old variadic class": (OldVariadic,),
    "NamedTuple": (Point, ("1", "blue", (2,)), ("x",), ()),
    "generic NamedTuple": (Tagged[int], ("1",), ("x",)),
    "attrs class": (Account, {"owner": 1}, {"owner": "x"}),
    "frozen attrs class": (Label, {"color": "red"}, {"color": "green"}),
    "model": (Order, {"payment": PAID, "parts": [{"payment": PAID}]}, {"total": 1}),
    "generic model": (Reply, {"body": 1}, {}),
    "parameterized model": (Reply[Payment], {"body": PAID}, {"body": {}}),
    "pydantic dataclass": (Checked, {"count": "1"}, {"count": -1}),
    "protocol": (Named,),
    "abstract class": (Plain,),
}
