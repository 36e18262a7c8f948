"""Classes with annotations that only Python 3.14 and later accept."""

import sys
from contextlib import AbstractContextManager, nullcontext
from types import ModuleType
from typing import TYPE_CHECKING, Any

import pytest

from paxos_ray import hosted, testing
from paxos_ray.machines.user_code.digests.fingerprint import fingerprint

if TYPE_CHECKING:
    from decimal import Decimal

PROGRAM = """
import dataclasses, threading, typing
import attrs, paxos_ray, pydantic

lock, run = threading.Lock(), {run}

{line}

class Cart:
    def add(self, line: Line, note: OnlyForTypeCheckers = None) -> Line:
        self.line = Line(part_of=line)
        return self.line

@paxos_ray.replicated
class Till(Cart):
    pass
"""

FIELD = "\n    part_of: Line | None = None"


@pytest.mark.parametrize(
    "line",
    [
        "@dataclasses.dataclass\nclass Line:" + FIELD,
        "@dataclasses.dataclass(frozen=True, slots=True)\nclass Line:" + FIELD,
        "@dataclasses.dataclass\nclass Line:\n    part_of: list[OnlyForTypeCheckers] = None",
        "@attrs.define\nclass Line:" + FIELD,
        "class Line(typing.NamedTuple):" + FIELD,
        "class Line(pydantic.BaseModel):" + FIELD,
    ],
)
def test_a_class_may_name_itself(line: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def start(run: int) -> Any:
        module = ModuleType("shop")
        monkeypatch.setitem(sys.modules, "shop", module)
        source = PROGRAM.format(line=line, run=run)
        exec(compile(source, "shop", "exec", dont_inherit=True), vars(module))
        return module

    before, shop = fingerprint(start(1).Till), start(2)
    assert fingerprint(shop.Till) == before
    with testing.island() as island:
        for handle in (island.actors("carts", shop.Cart)["a"], island.deploy("till", shop.Till)):
            assert handle.add(shop.Line()) == shop.Line(part_of=shop.Line())


def test_callbacks_hooks_and_stored_functions_may_have_undefined_names() -> None:
    def on_lost(reason: Decimal | None = None) -> None: ...

    def around() -> AbstractContextManager[Decimal]:
        return nullcontext()

    @hosted(around=around)
    class Till:
        def set_fee(self, fee: int) -> None:
            def with_fee(price: Decimal) -> Decimal:
                return price + fee

            self.with_fee = with_fee

        def total(self, price: Decimal) -> Decimal:
            return self.with_fee(price)

    with testing.island(reload=True) as island, island.lock("till").held(on_lost=on_lost):
        till = island.actors("tills", Till)["a"]
        till.set_fee(2)
        assert till.total(3) == 5
