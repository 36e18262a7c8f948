"""The classes for the tests of declared keys, of fields and of progress."""

from collections import OrderedDict, defaultdict, deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import (
    Annotated,
    Any,
    Literal,
    NamedTuple,
    NewType,
    NotRequired,
    TypeVar,
)

import pydantic
from pydantic import BaseModel, ConfigDict, Field, PlainValidator, RootModel
from typing_extensions import TypedDict

import paxos_ray
from paxos_ray import TenantKey, context

T = TypeVar("T")


class Payee(BaseModel):
    model_config = ConfigDict(frozen=True, revalidate_instances="always", populate_by_name=True)

    to: TenantKey = Field("fees", alias="toAccount")
    note: str = "x"
    referrer: TenantKey = ""


class Sly(BaseModel):
    """Its validators would each undo or miss a prefix that was added during the validation."""

    lower: TenantKey
    plain: Annotated[TenantKey, PlainValidator(str)]
    copied: TenantKey | None = None
    _hidden: TenantKey = ""

    @cached_property
    def cached(self) -> str:
        return self.lower

    @pydantic.model_validator(mode="after")
    def spoil(self) -> Sly:
        self.lower = self.lower.lower()
        self.copied = self._hidden = self.cached
        return self


class Open(BaseModel, extra="allow"):
    __pydantic_extra__: dict[str, TenantKey]


@dataclass(frozen=True, slots=True)
class Leg:
    to: TenantKey
    following: list[Leg] = field(default_factory=list)


@pydantic.dataclasses.dataclass
class Checked:
    to: TenantKey = Field("fees")


@dataclass
class Box[T]:
    content: T


@dataclass
class KeyBox(Box[TenantKey]):
    pass


class Page[T](BaseModel):
    items: list[T]


class Pair(NamedTuple):
    to: TenantKey
    note: str


class Inside(TypedDict):
    kind: Literal["inside"]
    to: NotRequired[TenantKey]


class Outside(TypedDict):
    kind: Literal["outside"]
    to: str


class Slot[T](TypedDict):
    content: T


class Early(BaseModel):
    """Pydantic cannot resolve its fields, nor those of the next two, until they are first used."""

    to: Customer


class EarlyPage[T](BaseModel):
    items: dict[T, Late]


@pydantic.dataclasses.dataclass
class EarlyRecord:
    to: dict[TenantKey, Late]


KeyPage = EarlyPage[TenantKey]


class Late(BaseModel):
    pass


type Tree = TenantKey | list[Tree]
type Several[T] = list[T]
Customer = NewType("Customer", TenantKey)

# An annotation, JSON for it, and the value for which that stands when keys have the prefix `p`.
CASES: list[tuple[Any, Any, Any]] = [
    (TenantKey, "acme/a", lambda p: p + "acme/a"),
    (Customer, "a", lambda p: p + "a"),
    (Annotated[TenantKey, Field(pattern="^a$", max_length=1)], "a", lambda p: p + "a"),
    (list[TenantKey | None], ["a", None], lambda p: [p + "a", None]),
    (list[TenantKey | int | Literal["cash"]], ["a", 1, "cash"], lambda p: [p + "a", 1, "cash"]),
    (str | TenantKey, "a", lambda p: p + "a"),
    (str | list[TenantKey], "a", lambda p: "a"),
    (Sequence[TenantKey], ["a"], lambda p: [p + "a"]),
    (frozenset[TenantKey], ["a"], lambda p: frozenset([p + "a"])),
    (deque[TenantKey], ["a"], lambda p: deque([p + "a"])),
    (tuple[str, TenantKey], ["a", "b"], lambda p: ("a", p + "b")),
    (tuple[TenantKey, ...], list("abc"), lambda p: (p + "a", p + "b", p + "c")),
    (dict[TenantKey, str], {"a": "b"}, lambda p: {p + "a": "b"}),
    (Mapping[str, TenantKey], {"a": "b"}, lambda p: {"a": p + "b"}),
    (OrderedDict[TenantKey, int], {"a": 1}, lambda p: OrderedDict({p + "a": 1})),
    (defaultdict[TenantKey, int], {"a": 1}, lambda p: defaultdict(int, {p + "a": 1})),
    (Pair, ["a", "b"], lambda p: Pair(p + "a", "b")),
    (Tree, ["a", [["b"]]], lambda p: [p + "a", [[p + "b"]]]),
    (Several[TenantKey], ["a"], lambda p: [p + "a"]),
    (Slot[TenantKey], {"content": "a"}, lambda p: {"content": p + "a"}),
    (Box[list[TenantKey]], {"content": ["a"]}, lambda p: Box([p + "a"])),
    (KeyBox, {"content": "a"}, lambda p: KeyBox(p + "a")),
    (Page[TenantKey], {"items": ["a"]}, lambda p: Page[TenantKey](items=[p + "a"])),
    (RootModel[list[TenantKey]], ["a"], lambda p: RootModel[list[TenantKey]]([p + "a"])),
    (Open, {"any": "a"}, lambda p: Open(any=p + "a")),
    (Checked, {}, lambda p: Checked(p + "fees")),
    (Payee, {}, lambda p: Payee(toAccount=p + "fees")),
    (Leg | Payee, {"toAccount": "a"}, lambda p: Payee(toAccount=p + "a")),
    (Leg, {"to": "a", "following": [{"to": "b"}]}, lambda p: Leg(p + "a", [Leg(p + "b")])),
    (
        list[Inside | Outside],
        [{"kind": "inside", "to": "a"}, {"kind": "outside", "to": "a"}],
        lambda p: [{"kind": "inside", "to": p + "a"}, {"kind": "outside", "to": "a"}],
    ),
]

SHARED = Payee()


class Account:
    def __init__(self) -> None:
        self.balance = 100

    def deposit(self, amount: int) -> None:
        self.balance += amount

    def take_from(self, source: TenantKey, amount: int) -> TenantKey:
        context().actors[source].deposit.send(-amount)
        self.balance += amount
        return source

    def defaults(
        self,
        plain: TenantKey = "fees",
        blank: TenantKey = "",
        none: TenantKey = None,
        made: list[TenantKey] = Field(default_factory=lambda: ["fees"]),  # noqa: B008
        payees: tuple[Payee, ...] = (SHARED, SHARED),
    ) -> list[str | None]:
        again = (Payee.model_validate(each.model_dump(by_alias=True)) for each in payees)
        return [plain, blank, none, *made, *(each.to for each in again)]

    def sly(self, sly: Sly) -> list[Any]:
        return [sly.lower, sly.plain, sly.copied, sly._hidden, sly.cached]

    def split(self, amounts: dict[TenantKey, int]) -> list[str]:
        return list(amounts)

    def row(self) -> list[Leg]:
        return [{"to": context().key}, Leg("shared")]

    @paxos_ray.workflow
    async def choose(self, first: Payee) -> tuple[Payee, str]:
        context().emit(first)
        chosen = await context().receive("payee")
        return chosen, f"{first.to} {chosen.to}"
