"""Fields and members of changed classes are matched by name, or the upgrade is rejected."""

from collections.abc import Callable
from typing import Any

import pytest

from paxos_ray.machines.errors import InvalidArguments, InvalidClass
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.operations import encode_pass, encode_raise
from tests.machines.classes.upgrades import agree, move, upgrade, wake
from tests.machines.programs import program
from tests.machines.shop import Shop

IMPORTS = """
import dataclasses, decimal, enum, typing, uuid
import attrs, pydantic
"""

STORE = """
@paxos_ray.replicated
class Store:
    def __init__(self):
        self.kept, self.reminded = None, None
    def keep(self, source):
        self.kept = eval(source, {"User": User})
    def put(self, value):
        self.kept = value
    def later(self, value):
        paxos_ray.context().after(100, self.remind, value, name="reminder")
    def remind(self, value):
        self.reminded = value
    @paxos_ray.query
    def read(self, source="self.kept"):
        return eval(source, {"self": self, "User": User})
"""

KINDS = {
    "frozen slots": "@dataclasses.dataclass(frozen=True, slots=True)\nclass User:",
    "slots": "@dataclasses.dataclass(slots=True, unsafe_hash=True)\nclass User:",
    "dataclass": "@dataclasses.dataclass(frozen=True)\nclass User:",
    "NamedTuple": "class User(typing.NamedTuple):",
    "attrs": "@attrs.frozen(cache_hash=True)\nclass User:",
    "pydantic": "class User(pydantic.BaseModel, frozen=True):",
    "pydantic dataclass": "@pydantic.dataclasses.dataclass(frozen=True, slots=True)\nclass User:",
}
FROZEN = KINDS["frozen slots"]
FIELDS = "name: str; newsletter: bool = True; admin: bool = False"
WITHOUT = "name: str; admin: bool = False"
ANN = "User(name='ann')"

every_kind = pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)


def version(kind: str, fields: str = FIELDS, more: str = "") -> Any:
    return program(f"{IMPORTS}{kind}\n    {fields}\n{more}{STORE}")


@pytest.fixture
def shop(log: Any) -> Shop:
    log.append(encode_raise(LEVEL, ()))
    return Shop(log)


def store(shop: Shop, kind: str, source: str = ANN, fields: str = FIELDS) -> Any:
    old = version(kind, fields)
    shop.deploy(old.Store)
    shop.call("keep", source)
    return old


def refused(
    shop: Shop, new: Any, message: str, migrate: Callable[[Any], None] | None = None
) -> None:
    before = shop.replica.digests()["x"]
    with pytest.raises(InvalidClass, match=message):
        upgrade(shop, new.Store, migrate)
    assert shop.replica.digests()["x"] == before


@every_kind
@pytest.mark.parametrize("python", ["same", "other"])
def test_fields_are_removed_moved_and_added(shop: Shop, kind: str, python: str) -> None:
    store(shop, kind, f"{{{ANN}: 1}}")
    for fields, expected in (
        (WITHOUT, "User(name='ann', admin=False)"),
        ("admin: bool; name: str; age: int = 7", "User(admin=False, name='ann', age=7)"),
    ):
        if python == "other":
            move(shop)
        wake(shop, version(kind, fields).Store)
        assert shop.ask("read", "repr(self.kept)") == f"{{{expected}: 1}}"
        assert shop.ask("read", f"self.kept[{expected}]") == 1


def test_below_the_feature_level_fields_go_over_by_position(log: Any) -> None:
    """Logs of release 0.3 are replayed as they were applied."""
    log.append(encode_raise(Feature.FIELDS_BY_NAME - 1, ()))
    shop = Shop(log)
    old = store(shop, FROZEN)
    upgrade(shop, version(FROZEN, WITHOUT).Store)
    assert shop.ask("read", "self.kept.admin") is True
    shop.call("put", old.User("bob"))
    assert shop.ask("read", "self.kept.admin") is True


@pytest.mark.parametrize("old", ["frozen slots", "slots", "dataclass", "attrs", "pydantic"])
@pytest.mark.parametrize("new", ["frozen slots", "dataclass", "attrs", "pydantic"])
def test_a_class_changes_its_kind(shop: Shop, old: str, new: str) -> None:
    store(shop, KINDS[old], "User(name='ann', admin=True)")
    upgrade(shop, version(KINDS[new]).Store)
    assert shop.ask("read", "self.kept == User(name='ann', admin=True)") is True


def test_a_named_tuple_does_not_change_its_kind(shop: Shop) -> None:
    store(shop, KINDS["NamedTuple"])
    refused(shop, version(FROZEN), "User has changed from NamedTuple to dataclass")


@every_kind
def test_a_new_field_without_a_default_is_rejected(shop: Shop, kind: str) -> None:
    store(shop, kind)
    refused(shop, version(kind, f"age: int; {FIELDS}"), r"field User\.age has no constant default")


@pytest.mark.parametrize(
    ("kind", "field"),
    [
        ("frozen slots", "dataclasses.field(default_factory={})"),
        ("attrs", "attrs.Factory({})"),
        ("pydantic", "pydantic.Field(default_factory={})"),
        ("pydantic dataclass", "pydantic.Field(default_factory={})"),
    ],
)
def test_only_factories_that_agree_on_all_citizens_are_called(
    shop: Shop, kind: str, field: str
) -> None:
    store(shop, KINDS[kind])
    fields = f"{FIELDS}; tags: typing.Any = {field}"
    refused(shop, version(KINDS[kind], fields.format("uuid.uuid4")), r"User\.tags")
    upgrade(shop, version(KINDS[kind], fields.format("list")).Store)
    assert shop.ask("read", "self.kept.tags") == []


def test_a_model_gets_new_private_attributes(shop: Shop) -> None:
    store(shop, KINDS["pydantic"])
    upgrade(shop, version(KINDS["pydantic"], f"{FIELDS}; _visits: int = 3").Store)
    assert shop.ask("read", "self.kept._visits, self.kept.model_fields_set") == (3, {"name"})


@pytest.mark.parametrize("kind", ["frozen slots", "attrs", "pydantic"])
def test_a_renamed_field_needs_migrate_which_sees_the_old_one(shop: Shop, kind: str) -> None:
    def migrate(store: Any) -> None:
        object.__setattr__(store.kept, "subscribed", store.kept.newsletter)

    store(shop, KINDS[kind], "User(name='ann', newsletter=False)")
    new = version(KINDS[kind], FIELDS.replace("newsletter", "subscribed"))
    refused(shop, new, r"User\.subscribed is new and `newsletter` is gone", lambda _: None)
    upgrade(shop, new.Store, migrate)
    read = "self.kept.subscribed, hasattr(self.kept, 'newsletter')"
    assert shop.ask("read", read) == (False, False)


def test_migrate_may_replace_instances_that_are_missing_a_field(shop: Shop) -> None:
    store(shop, FROZEN)
    more = "def migrate(store):\n    store.kept = User(30, store.kept.name)\n"
    new = version(FROZEN, f"age: int; {FIELDS}", more)
    upgrade(shop, new.Store, new.migrate)
    assert shop.ask("read", "self.kept.age, self.kept.name") == (30, "ann")


def test_a_key_cannot_wait_for_migrate(shop: Shop) -> None:
    store(shop, FROZEN, f"{{{ANN}: 1}}")
    refused(shop, version(FROZEN, f"age: int; {FIELDS}"), r"User\.age")


@pytest.mark.parametrize("container", ["dict.fromkeys", "set", "frozenset"])
def test_keys_that_would_become_equal_are_rejected(shop: Shop, container: str) -> None:
    store(shop, FROZEN, f"{container}([User('ann', True), User('ann', False)])")
    refused(shop, version(FROZEN, WITHOUT), r"would both become User\(name='ann'")


def test_a_setstate_of_the_user_gets_the_state_as_it_was_pickled(shop: Shop) -> None:
    store(shop, KINDS["dataclass"])
    more = "    def __setstate__(self, state):\n        vars(self).update({'age': 1} | state)\n"
    upgrade(shop, version(KINDS["dataclass"], f"{FIELDS}; age: int = 7", more).Store)
    assert shop.ask("read", "self.kept.age") == 1


def test_the_fields_of_the_object_itself(shop: Shop) -> None:
    source = IMPORTS + "@paxos_ray.replicated\n" + FROZEN + "\n    {}\n"
    source += "    @paxos_ray.query\n    def read(self): return repr(self)"
    shop.deploy(program(source.format(FIELDS)).User, "ann")
    upgrade(shop, program(source.format(WITHOUT)).User)
    assert shop.ask("read") == "User(name='ann', admin=False)"


def test_the_arguments_of_timers(shop: Shop) -> None:
    old = store(shop, FROZEN, "None")
    shop.call("later", old.User("ann"))
    refused(shop, version(FROZEN, f"age: int; {FIELDS}"), r"timer 'reminder'.*User\.age")
    upgrade(shop, version(FROZEN, WITHOUT).Store)
    shop.log.append(encode_pass(), stamp=100)
    assert shop.ask("read", "repr(self.reminded)") == "User(name='ann', admin=False)"


@pytest.mark.parametrize("kind", ["frozen slots", "NamedTuple", "pydantic"])
def test_a_caller_with_the_old_class_sends_and_gets_fields_by_name(shop: Shop, kind: str) -> None:
    old = store(shop, KINDS[kind], "None")
    upgrade(shop, version(KINDS[kind], WITHOUT).Store)
    shop.call("put", old.User(name="bob"))
    assert shop.ask("read", "repr(self.kept)") == "User(name='bob', admin=False)"
    agree(shop)
    shop.call("keep", "User(name='cy', admin=True)")
    caller = version(KINDS[kind])
    assert shop.ask("read") == caller.User(name="cy", admin=True)
    with pytest.raises(InvalidArguments, match=r"User\.name"):
        shop.call("put", version(KINDS[kind], "admin: bool").User(admin=True))


ENUM, FLAG = "class User(enum.Enum):", "class User(enum.Flag):"


@pytest.mark.parametrize("python", ["same", "other"])
@pytest.mark.parametrize(
    ("kind", "old", "kept", "new", "expected"),
    [
        (ENUM, "A = 1; B = 2", "{User.A: 1}", "N = 1; A = 2; B = 3", "{User.A: 1}"),
        (ENUM, "A = 'a'; B = 'b'", "User.A", "C = 'a'; B = 'b'", "User.C"),
        (ENUM, "A = 1; B = 2", "User.A", "C = 1; A = 1; B = 2", "User.C"),
        (ENUM, "A = 1; B = 2", "User.B", "B = 1", "User.B"),
        (ENUM, "A = decimal.Decimal(1)", "User.A", "N = decimal.Decimal(1); A = 2", "User.A"),
        (FLAG, "A = 1; B = 2", "User.A | User.B", "N = 1; A = 2; B = 4", "User.A | User.B"),
    ],
)
def test_members_of_enums_go_over_by_name(
    shop: Shop, python: str, kind: str, old: str, kept: str, new: str, expected: str
) -> None:
    store(shop, kind, kept, old)
    if python == "other":
        move(shop)
    wake(shop, version(kind, new).Store)
    assert shop.ask("read", f"self.kept == {expected}") is True


def test_a_stored_member_that_is_gone_is_rejected(shop: Shop) -> None:
    store(shop, ENUM, "User.A", "A = enum.auto(); B = enum.auto()")
    for members in ("B = enum.auto()", "C = enum.auto(); B = enum.auto()"):
        refused(shop, version(ENUM, members), r"the member User\.A is gone")
