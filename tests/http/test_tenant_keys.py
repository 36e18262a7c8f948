"""A `TenantKey` gets the prefix of the client's tenant, wherever it is declared."""

import pickle
import subprocess
import sys
import typing
from collections.abc import Iterable
from dataclasses import InitVar, dataclass, make_dataclass
from types import MappingProxyType
from typing import Annotated, Any, TypedDict
from uuid import UUID

import pytest
import typing_extensions
from pydantic import AfterValidator, BaseModel, Field, SkipValidation, TypeAdapter

import paxos_ray
from paxos_ray import TenantKey
from tests.http.bank import CASES, SHARED, Account, Early, EarlyRecord, KeyPage, Leg, Payee, Tree
from tests.shown import programs
from tests.support.soon import until

METHODS = ["take_from", "defaults", "sly", "split", "row", "choose"]


@pytest.fixture
def accounts(paxos_island: Any) -> Any:
    return paxos_island.actors("accounts", Account, hosts=1)


@pytest.fixture
def bank(accounts: Any, listen: Any) -> Any:
    from fastapi import FastAPI

    from paxos_ray.http import router

    def bank(tenant: str | None = "bolt", **options: Any) -> Any:
        options |= {"tenant": tenant and (lambda: tenant), "signals": {"payee": Payee}}
        app = FastAPI()
        app.include_router(router(accounts, Account, methods=METHODS, **options))
        return listen(app, "")

    return bank


@pytest.fixture
def keys() -> Any:
    from paxos_ray.http.tenant_keys import TenantKeys

    return TenantKeys("t/", TypeAdapter(str))


def shape_of(annotation: Any) -> Any:
    from paxos_ray.http.shapes import Shape

    return Shape(annotation)


def test_another_tenant_cannot_empty_an_account(bank: Any, accounts: Any) -> None:
    accounts["acme/ann"].deposit(0)
    taken = bank().post("/eve/take_from", json={"source": "acme/ann", "amount": 100})
    assert taken.json() == "acme/ann"
    until(lambda: not accounts.waiting())
    assert list(accounts) == ["acme/ann", "bolt/acme/ann", "bolt/eve"]
    assert accounts.inspect("acme/ann").attributes == {"balance": 100}


@pytest.mark.parametrize(("annotation", "sent", "make"), CASES, ids=range(len(CASES)))
def test_keys_at_any_depth(keys: Any, annotation: Any, sent: Any, make: Any) -> None:
    shape = shape_of(annotation)
    validated = TypeAdapter(annotation).validate_python(sent)
    added = keys.added(validated, shape)
    assert added == make("t/") and type(added) is type(validated)
    assert keys.removed(added, shape) == validated == make("")
    assert added == make("t/"), "only copies are changed"


def test_defaults_and_validators_are_no_way_round_it(bank: Any) -> None:
    web = bank("x/y")
    fees = "x%2Fy/fees"
    for body in (None, {}, {"plain": "fees"}):
        assert web.post("/a/defaults", json=body).json() == [fees, "", None, fees, fees, fees]
    assert SHARED.to == "fees"
    shown = bank("Bolt").post("/a/sly", json={"sly": {"lower": "A", "plain": "b"}}).json()
    assert shown == ["Bolt/a", "Bolt/b", "Bolt/a", "Bolt/a", "Bolt/a"]


def test_a_model_keeps_one_prefix_when_it_is_validated_again(keys: Any) -> None:
    payee = pickle.loads(pickle.dumps(keys.added(Payee(), shape_of(Payee))))
    assert Payee.model_validate(payee).to == "t/fees"
    assert Payee(**payee.model_dump(by_alias=True, exclude_unset=True)).to == "t/fees"


def test_runs_take_and_show_keys_as_the_client_knows_them(bank: Any) -> None:
    web = bank(show_progress=True)
    run = web.post("/a/choose", json={"first": {"toAccount": "ann"}}).json()["url"]
    assert until(lambda: web.get(run).json()["latest_output"])["toAccount"] == "ann"
    for _ in range(2):
        sent = {"json": {"toAccount": "bob"}, "headers": {"Idempotency-Key": "k"}}
        assert web.post(f"{run}/signals/payee", **sent).status_code == 204
    chosen, seen = web.get(f"{run}?wait_s=60").json()["result"]
    assert (chosen["toAccount"], seen) == ("bob", "bolt/ann bolt/bob")
    assert '"value": {"toAccount": "ann"' in web.get(f"{run}/events").text
    assert [each["to"] for each in web.post("/a/row").json()] == ["a", "shared"]


def test_each_key_has_the_spelling_of_the_path(bank: Any, accounts: Any) -> None:
    numbers = bank(key_type=int)
    for source in (7, "7", "007", "+7"):
        assert numbers.post("/07/take_from", json={"source": source, "amount": 1}).json() == "7"
    id = UUID(int=0xABC)
    ids = bank(key_type=UUID)
    for source in (id.hex.upper(), id.urn):
        taken = ids.post(f"/{id.hex}/take_from", json={"source": source, "amount": 1})
        assert taken.json() == str(id)
    texts = bank()
    wrong = [(numbers, each) for each in ("ann", True, 1.5, 2**64)]
    for web, source in [*wrong, (ids, "7"), (texts, 7), (texts, ""), (texts, "x" * 257)]:
        key = id if web is ids else 1
        refused = web.post(f"/{key}/take_from", json={"source": source, "amount": 1})
        assert list(refused.json()["fields"]) == ["body.source"]
    assert numbers.post("/1/split", json={"amounts": {"7": 1, "07": 2}}).status_code == 422
    until(lambda: not accounts.waiting())
    assert list(accounts) == [f"bolt/{id}", "bolt/7"]


def test_without_a_tenant_it_is_a_string(bank: Any, accounts: Any) -> None:
    web = bank(None, key_type=int)
    assert web.post("/1/split", json={"amounts": {"a/b": 1, "": 2}}).json() == ["a/b", ""]
    assert web.post("/1/defaults").json() == ["fees", "", None, "fees", "fees", "fees"]
    assert accounts["acme/a"].take_from("acme/b", 1) == "acme/b"
    assert TypeAdapter(TenantKey).json_schema() == {"type": "string"}


def test_a_key_that_cannot_be_reached_is_rejected(keys: Any) -> None:
    lazy = TypeAdapter(Iterable[TenantKey]).validate_python(["a"])
    with pytest.raises(paxos_ray.InvalidArgument, match="cannot be inside"):
        keys.added(lazy, shape_of(Iterable[TenantKey]))


@pytest.mark.parametrize(
    ("annotation", "sent"),
    [
        (Early, {"to": "a"}),
        (KeyPage, {"items": {"a": {}}}),
        (EarlyRecord, {"to": {"a": {}}}),
        (Annotated[str, TenantKey], "a"),
        (Annotated[set[TenantKey], AfterValidator(sorted)], ["a"]),
        (Annotated[list[TenantKey], AfterValidator(tuple)], ["a"]),
        (Annotated[tuple[int, TenantKey] | None, AfterValidator(list)], [1, "a"]),
    ],
)
def test_keys_that_are_easily_missed(keys: Any, annotation: Any, sent: Any) -> None:
    validated = TypeAdapter(list[annotation]).validate_python([sent])
    assert "'t/a'" in repr(keys.added(validated, shape_of(list[annotation])))


@pytest.mark.parametrize(
    ("annotation", "sent"),
    [
        (SkipValidation[Leg], {"to": "a"}),
        (SkipValidation[list[Payee]], {"a": {"toAccount": "a"}}),
        (Annotated[list[TenantKey], AfterValidator(dict.fromkeys)], ["a"]),
        (Annotated[dict[TenantKey, int], AfterValidator(list)], {"a": 1}),
        (Annotated[dict[TenantKey, int], AfterValidator(MappingProxyType)], {"a": 1}),
    ],
)
def test_keys_in_a_container_of_another_kind_are_rejected(
    keys: Any, annotation: Any, sent: Any
) -> None:
    with pytest.raises(paxos_ray.InvalidArgument, match="cannot be inside"):
        keys.added(TypeAdapter(annotation).validate_python(sent), shape_of(annotation))


@pytest.mark.parametrize("library", [typing, typing_extensions])
def test_keys_are_found_through_the_types_of_both_libraries(keys: Any, library: Any) -> None:
    recipients = library.TypeAliasType("Recipients", list[TenantKey])

    class Body(library.TypedDict):
        to: library.ReadOnly[library.NotRequired[recipients]]

    assert keys.added({"to": ["a"]}, shape_of(Body)) == {"to": ["t/a"]}


def test_plain_json_is_not_searched_for_keys(keys: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    from paxos_ray.http.shapes import Shape

    class Body(TypedDict):
        to: TenantKey
        note: Any

    monkeypatch.setattr(Shape, "of_item", None)
    body = {"to": "a", "note": [[{}], [1]]}
    assert keys.added(body, shape_of(Body)) == {**body, "to": "t/a"}


def test_a_result_may_refer_to_itself_outside_of_its_json(keys: Any) -> None:
    class Node(BaseModel):
        key: TenantKey
        parent: Any = Field(None, exclude=True)

    node = Node(key="t/a")
    node.parent = node
    assert keys.removed(node).model_dump() == {"key": "a"}


def test_the_annotation_needs_no_library() -> None:
    program = "import sys; from paxos_ray import TenantKey; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert {"fastapi", "pydantic", "ray"}.isdisjoint(loaded)


def test_the_transfer_of_the_guide(paxos_island: Any, listen: Any) -> None:
    from fastapi import FastAPI

    from paxos_ray.http import router

    (program,) = (each for each in programs("docs/http.md") if "TenantKey" in each)
    names = {"paxos_ray": paxos_ray, "__name__": "guide"}
    exec(program, names)
    accounts = paxos_island.actors("accounts", names["Account"])
    app = FastAPI()
    routes = router(accounts, names["Account"], methods=["transfer"], tenant=lambda: "acme")
    app.include_router(routes)
    assert listen(app, "").post("/ann/transfer", json={"to": "bob", "amount": 5}).json() == "bob"
    until(lambda: not accounts.waiting())
    assert accounts.inspect("acme/bob").attributes == {"balance": 105}


def test_a_key_that_is_only_passed_to_post_init_is_rejected(keys: Any) -> None:
    @dataclass
    class Draft:
        to: InitVar[TenantKey]

    with pytest.raises(paxos_ray.InvalidArgument, match="InitVar"):
        keys.added(Draft("a"), shape_of(Draft))


def test_an_annotation_that_cannot_be_read_hides_no_other(keys: Any) -> None:
    odd = make_dataclass("Odd", [("to", TenantKey), ("a", "int.nothing"), ("b", "no type")])
    assert keys.removed(odd("t/a", 1, 2)) == odd("a", 1, 2)


def test_clients_cannot_make_the_server_remember_ever_more_shapes() -> None:
    for annotation in (Any, Tree):
        inner = shape_of(annotation).of_item([], 0)
        assert inner.of_item([], 0) is inner
