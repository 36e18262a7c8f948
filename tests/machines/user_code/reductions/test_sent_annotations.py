"""Annotations that cannot be sent, and classes that arrive without theirs."""

import pickle
import sys
from io import BytesIO
from types import ModuleType
from typing import get_type_hints

import cloudpickle
import pytest
from pydantic import TypeAdapter

from paxos_ray import InvalidArgument, InvalidArguments, InvalidClass
from paxos_ray.handles.value_type import ValueType
from paxos_ray.machines.user_code.annotations import repair_class
from paxos_ray.machines.user_code.applications import key_of
from paxos_ray.machines.user_code.by_value import pack_class, pack_for_hosts
from paxos_ray.machines.user_code.digests.fingerprint import fingerprint
from paxos_ray.machines.user_code.digests.structural_digest import examine_class
from paxos_ray.machines.user_code.loader import load_class

IMPORTS = "import dataclasses, enum, threading, typing\n"


@pytest.fixture
def script(monkeypatch):
    def run(source, first_line=""):
        module = ModuleType("shop")
        monkeypatch.setitem(sys.modules, "shop", module)
        exec(f"{first_line}\n{IMPORTS}{source}", vars(module))
        return module

    return run


def for_hosts(cls):
    return pack_for_hosts([cls], BytesIO(), lambda _: None)


def stripped(cls):
    """Return a class as it arrives in a Ray task."""
    cloudpickle.register_pickle_by_value(sys.modules["shop"])
    try:
        return load_class(cloudpickle.dumps(cls))
    finally:
        cloudpickle.unregister_pickle_by_value(sys.modules["shop"])


UNSENDABLE = {
    "lock": "class Pool:\n    lock = threading.Lock()",
    "large": "class Pool:\n    table = bytes(1 << 20)",
    "class keyword": """
class Base:
    def __init_subclass__(cls, *, table): pass
class Pool(Base, table="pools"): pass""",
    "metaclass": """
class Mapped(type):
    def __init__(cls, name, bases, body): body["table"]
class Pool(metaclass=Mapped):
    table = "pools"
""",
    "alias": "lock = threading.Lock()\ntype Pool = typing.Annotated[int, lock]",
}


@pytest.mark.parametrize("first_line", ["", "from __future__ import annotations"])
@pytest.mark.parametrize("pack", [pack_class, for_hosts])
@pytest.mark.parametrize("pool", UNSENDABLE)
def test_an_unsendable_annotation_spares_the_class(script, monkeypatch, pool, pack, first_line):
    source = "\nclass Cart(typing.TypedDict):\n    pool: Pool\n    count: typing.Literal[1]"
    shop = script(UNSENDABLE[pool] + source, first_line)
    get_type_hints(shop.Cart)  # which caches them in the class
    packed = pack(shop.Cart)
    assert len(packed) < 10_000
    monkeypatch.delitem(sys.modules, "shop")
    cart = load_class(packed)
    assert cart.__annotations__["count"] == shop.typing.Literal[1]
    with pytest.raises(InvalidArgument, match="not defined here"):
        ValueType(cart)


def test_an_annotation_that_raises_spares_the_class(script):
    shop = script("class Cart:\n    a: typing.Gone\n    def add(self, b: 1 / 0): return b")
    assert load_class(pack_class(shop.Cart))().add(3) == 3


def test_only_the_unsendable_part_of_a_type_is_left_out(script):
    classes = "\nclass Line:\n    pool: Pool\nclass Cart:\n    line: Line"
    cart = load_class(pack_class(script(UNSENDABLE["lock"] + classes).Cart))
    assert get_type_hints(cart)["line"].__name__ == "Line"


def test_a_string_that_needs_no_module_stays_a_string(script):
    source = "@dataclasses.dataclass\nclass Line:\n    count: int"
    line = load_class(pack_class(script(source, "from __future__ import annotations").Line))
    assert line.__annotations__["count"] == line.__dataclass_fields__["count"].type == "int"


def test_annotations_are_not_part_of_the_code(script):
    source = "class Line: pass\nclass Cart:\n    line: {}"
    other, cart = script(source.format("int")).Cart, script(source.format("Line")).Cart
    loaded = load_class(pack_class(cart))
    assert fingerprint(loaded) == fingerprint(cart) == fingerprint(other)
    assert examine_class(loaded)[1] == [loaded]


def test_an_annotation_resolves_to_the_known_class(script):
    shop = script("class Line: pass\nclass Cart:\n    line: Line")
    line = load_class(pack_class(shop.Line))
    cart = load_class(pack_class(shop.Cart), {key_of(line): line}.get)
    assert get_type_hints(cart) == {"line": line}


def test_a_known_enum_does_not_get_another_versions_members(script):
    known = script("class Size(enum.Enum):\n    S = 1").Size
    newer = script("class Size(enum.Enum):\n    S = 1\n    SMALL = 1\nSize.S.label = 's'").Size
    assert load_class(pack_class(newer), {key_of(known): known}.get) is known
    assert list(known.__members__) == ["S"]
    assert not hasattr(known.S, "label")


def test_an_unsendable_attribute_of_a_member_spares_a_replicated_enum(script):
    shop = script("class Size(enum.Enum):\n    S = 1\nSize.S.lock = threading.Lock()")
    assert load_class(pack_class(shop.Size)).S.value == 1
    with pytest.raises((TypeError, pickle.PicklingError)):
        for_hosts(shop.Size)


STRIPPED = """
class Payment(typing.TypedDict):
    amount: int
class Refund(Payment):
    pass
class Empty(typing.TypedDict):
    pass
type Payments = list[Payment]
@dataclasses.dataclass
class Order:
    payment: Payment
class Point(typing.NamedTuple):
    x: int
@dataclasses.dataclass
class Line:
    count: int
    parent: Line | None = None
"""


@pytest.mark.parametrize("name", ["Payment", "Refund", "Order"])
def test_of_rejects_a_typed_dict_without_annotations(script, name):
    cls = stripped(getattr(script(STRIPPED), name))
    type Many = list[cls]
    for of in (cls, cls | None, dict[str, Many]):
        with pytest.raises(InvalidArgument, match="without the types of its keys"):
            ValueType(of)


def test_the_router_rejects_a_typed_dict_without_annotations(script):
    signatures = pytest.importorskip("paxos_ray.http.signatures")
    payment = stripped(script(STRIPPED).Payment)

    class Till:
        def pay(self, payments: list[payment]) -> None: ...

    with pytest.raises(InvalidArgument, match="without the types of its keys"):
        signatures.Signature(Till, "pay")


def test_of_accepts_a_typed_dict_without_keys(script):
    assert ValueType(stripped(script(STRIPPED).Empty)).encode({}, "value") == {}


@pytest.mark.parametrize(
    ("name", "valid", "invalid"), [("Point", ("1",), ("x",)), ("Line", {"count": "1"}, {})]
)
def test_of_restores_annotations_from_fields(script, name, valid, invalid):
    original = getattr(script(STRIPPED), name)
    loaded = load_class(pack_class(original))
    loaded.__annotations__ = {}
    value_type = ValueType(loaded)
    assert value_type.encode(valid, "value") == ValueType(original).encode(valid, "value")
    with pytest.raises(InvalidArguments):
        value_type.encode(invalid, "value")


def test_pydantic_cannot_ignore_the_keys_of_a_repaired_class(script):
    payment = stripped(script(STRIPPED).Payment)
    repair_class(payment)
    with pytest.raises(InvalidClass, match=r"call island\.actors again"):
        TypeAdapter(payment)
