"""A stored value that fits only its field's former annotation must be migrated."""

import sys
from collections.abc import Callable, Iterator
from importlib import import_module, invalidate_caches
from pathlib import Path
from typing import Any

import pytest

from paxos_ray import InvalidArguments, MigrationFailed
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.testing import LocalIsland
from tests.support.soon import until

MODULE = "changed_bills"
SOURCE = """
import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, StrEnum
from typing import *
import attrs, pydantic
from paxos_ray import DurableDict, DurableList, context, query, step, workflow

class Status(Enum):
    PAID = "paid"
class Word(StrEnum):
    PAID = "paid"
class Sized(Protocol):
    def __len__(self): ...
type Tree = list[Tree] | int

{head}
    status: {annotation}

def make():
    return {make}

class Shop:
    version = {version}
    def keep(self):
        self.bills = {{"a": [make()]}}
    def keep_item(self):
        self.bills = DurableDict({{"a": [make()]}})
    def take(self, bill):
        self.bills = {{"a": [bill]}}
    @query
    def evaluate(self, expression):
        return repr(eval(expression, {{"status": self.bills["a"][0].status}}))
    def touch(self):
        self.touched = self.version
    @query
    def status(self):
        return repr(self.bills["a"][0].status)
    @workflow
    async def pay(self):
        bill = await step(make)
        await context().receive("go")
        return repr(bill.status)

def convert(shop):
    shop.bills["a"] = [Bill(status=Status(shop.bills["a"][0].status))]

def convert_items(shop):
    items = shop.bills["a"][0].status
    items[0] = Status(items[0])

def read(shop):
    shop.bills["a"]
"""
DATACLASS = "@dataclass\nclass Bill:"
HEADS = [
    DATACLASS,
    "@dataclass(frozen=True, slots=True)\nclass Bill:",
    "class Bill(NamedTuple):",
    "@attrs.define\nclass Bill:",
    "class Bill(pydantic.BaseModel):",
    "class Bill:\n    def __init__(self, status): self.status = status",
]

type Deploy = Callable[..., Any]


@pytest.fixture
def deploy(
    island: LocalIsland, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Deploy]:
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    versions = iter(range(100))

    def deploy(
        annotation: str,
        value: str = "'paid'",
        head: str = DATACLASS,
        migrate: str = "",
        version: int | None = None,
        **options: Any,
    ) -> Any:
        fields = {"annotation": annotation, "head": head, "version": version or next(versions)}
        text = SOURCE.format(make=f"Bill(status={value})", **fields)
        (tmp_path / f"{MODULE}.py").write_text(text)
        sys.modules.pop(MODULE, None)
        invalidate_caches()
        module = import_module(MODULE)
        return island.actors("shops", module.Shop, migrate=vars(module).get(migrate), **options)[1]

    yield deploy
    sys.modules.pop(MODULE, None)


@pytest.mark.parametrize("head", HEADS)
def test_every_kind_of_model_needs_a_migration(deploy: Deploy, head: str) -> None:
    deploy("str", head=head).keep()
    with pytest.raises(MigrationFailed, match=r"Bill.status has changed, and its stored str"):
        deploy("Status", head=head).status()
    assert "Status.PAID" in deploy("Status", head=head, migrate="convert").status()


@pytest.mark.parametrize(
    ("old", "value", "new"),
    [
        ("str", "'paid'", "list[str]"),
        ("'str'", "'paid'", "'Word | None'"),
        ("str", "'paid'", "Literal['open']"),
        ("Any", "'paid'", "Annotated[int, 'cents']"),
        ("str | None", "None", "str"),
        ("float", "1.5", "int"),
        ("list[str]", "['paid']", "Sequence[Status]"),
        ("dict[str, str]", "{'a': 'paid'}", "dict[str, Status]"),
        ("tuple[int, int]", "(1, 2)", "tuple[int, int, int]"),
        ("Status", "Status.PAID", "str"),
        ("list[str]", "['paid']", "Tree"),
    ],
)
def test_a_value_that_clearly_fails_is_refused(
    deploy: Deploy, old: str, value: str, new: str
) -> None:
    deploy(old, value).keep()
    with pytest.raises(MigrationFailed):
        deploy(new, value).touch()


@pytest.mark.parametrize(
    ("old", "value", "new"),
    [
        ("str", "'paid'", "str | Status"),
        ("str", "'paid'", "Literal['paid']"),
        ("str", "'paid'", "Sized"),
        ("str", "'paid'", "pydantic.EmailStr"),
        ("str", "'paid'", "'Undefined'"),
        ("str", "None", "Status"),  # it never fitted
        ("int", "1", "float"),
        ("Any", "context().island.map('peers')", "Status"),
        ("Word", "Word.PAID", "str"),
        ("list[str]", "[]", "list[Status]"),
        ("list[int]", "[1]", "Sequence[float]"),
        ("list[Any]", "[[1], 2]", "Tree"),
    ],
)
def test_any_other_value_loads(deploy: Deploy, old: str, value: str, new: str) -> None:
    shop = deploy(old, value)
    shop.keep()
    before = shop.status()
    assert deploy(new, value).status() == before


def test_an_annotation_may_be_the_only_edit(island: LocalIsland, deploy: Deploy) -> None:
    deploy("str", version=1).keep()
    for _ in range(2):
        with pytest.raises(MigrationFailed, match=r"Bill.status"):
            deploy("list[str]", version=1).status()
    assert deploy("str", version=1).status() == "'paid'"
    generation = island.actors("shops").status().version
    deploy("str", version=1)
    assert island.actors("shops").status().version == generation


def test_a_model_that_stores_enum_values_loads(deploy: Deploy) -> None:
    head = "class Bill(pydantic.BaseModel, use_enum_values=True):"
    deploy("str", head=head).keep()
    assert deploy("Status", head=head).status() == "'paid'"


def test_new_code_may_store_what_it_likes(island: LocalIsland, deploy: Deploy) -> None:
    deploy("str").touch()
    shop = deploy("Status")
    shop.keep()
    island.kill_hosts()
    assert shop.status() == "'paid'"


@pytest.mark.parametrize("source", [False, True])
def test_an_item_is_checked_even_after_its_actor_was_stored(deploy: Deploy, source: bool) -> None:
    deploy("str", source=source).keep_item()
    deploy("Status", source=source).touch()
    for migrate in ("", "read"):
        with pytest.raises(MigrationFailed, match=r"Bill.status"):
            deploy("Status", migrate=migrate, source=source).status()
    assert "Status.PAID" in deploy("Status", migrate="convert", source=source).status()


@pytest.mark.parametrize("key", ["{}", "NotRequired[{}]", "ReadOnly[list[{}] | {}]"])
def test_the_keys_of_a_typed_dict_are_checked(deploy: Deploy, key: str) -> None:
    def with_key(annotation: str, more: str = "") -> Any:
        head = f"class Row(TypedDict):\n    paid: {key.replace('{}', annotation)}\n    {more}\n"
        return deploy("list[Row]", "[{'paid': 'paid'}]", head=head + DATACLASS)

    with_key("str").keep()
    assert with_key("str | None", more="rows: 'list[Row]'").status() == "[{'paid': 'paid'}]"
    with pytest.raises(MigrationFailed, match=r"Bill.status"):
        with_key("Status").status()


@pytest.mark.parametrize(
    ("annotation", "value", "item"),
    [
        ("DurableList[{}]", "DurableList(['paid'])", "status[0]"),
        ("DurableDict[str, {}] | None", "DurableDict(a='paid')", "status.get_many(['a'])"),
        ("dict[int, DurableList[{}]]", "{1: DurableList(['paid'])}", "status[1][0]"),
    ],
)
def test_the_item_type_of_a_collection_is_checked(
    island: LocalIsland, deploy: Deploy, annotation: str, value: str, item: str
) -> None:
    deploy(annotation.format("str"), value).keep()
    assert "'paid'" in deploy(annotation.format("str | int"), value).evaluate(item)
    shop = deploy(annotation.format("Status"), value)
    shop.touch()
    island.kill_hosts()
    with pytest.raises(MigrationFailed, match=r"Bill.status"):
        shop.evaluate(item)
    shop.keep()  # new code may store what it likes
    island.kill_hosts()
    assert "'paid'" in shop.evaluate(item)


def test_a_migration_converts_the_items_of_a_collection(
    island: LocalIsland, deploy: Deploy
) -> None:
    deploy("DurableList[str]", "DurableList(['paid'])").keep()
    shop = deploy("DurableList[Status]", migrate="convert_items")
    shop.touch()
    island.kill_hosts()
    assert "Status.PAID" in shop.evaluate("status[0]")


def test_a_late_caller_cannot_pass_a_value_of_the_former_type(deploy: Deploy) -> None:
    deploy("str").touch()
    shop = deploy("Status")
    module = sys.modules[MODULE]
    with pytest.raises(InvalidArguments, match=r"Bill.status"):
        shop.take(module.Bill("paid"))
    shop.take(module.Bill(module.Status.PAID))
    assert "Status.PAID" in shop.status()


def test_a_run_pauses_instead_of_reading_an_old_result(deploy: Deploy) -> None:
    run = deploy("str").pay.start()
    until(lambda: run.status().state == "waiting")
    deploy("Status")
    run.signal("go")
    until(lambda: run.status().state == "paused")
    assert "Bill.status" in run.status().error


@pytest.mark.parametrize("changes_at_once", [False, True])
def test_only_changes_from_level_23_count(
    deploy: Deploy, monkeypatch: pytest.MonkeyPatch, changes_at_once: bool
) -> None:
    with monkeypatch.context() as earlier_level:
        earlier_level.setattr(Feature, "FIELD_TYPES", LEVEL + 1)
        deploy("str").keep()
        if not changes_at_once:
            assert deploy("Status").status() == "'paid'"
    if changes_at_once:
        with pytest.raises(MigrationFailed):
            deploy("Status").status()
    else:
        assert deploy("Status").status() == "'paid'"
