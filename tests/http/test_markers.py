"""A router refuses values that look server-supplied, since clients could set them in the body."""

import dataclasses
from typing import Annotated, Any, NamedTuple, NewType, NotRequired, TypedDict, TypeVar

import pydantic
import pytest
from fastapi import Cookie, Depends, FastAPI, Header, Path, Security
from pydantic import BaseModel, Field

import paxos_ray
from paxos_ray.http import router


def current_user() -> str:
    return "ann"


MARKERS = [Depends(current_user), Security(current_user), Header(), Cookie(), Path()]
each_marker = pytest.mark.parametrize("marker", MARKERS, ids=lambda each: type(each).__name__)


def routes(hint: Any = str, *default: Any, **options: Any) -> Any:
    class Account:
        @paxos_ray.workflow
        async def pay(self, user: hint) -> None:
            pass

    Account.pay.__defaults__ = default
    return router("accounts", Account, island="bank", methods=["pay"], **options)


def types_around(marked: Any, **default: Any) -> list[Any]:
    """Return types with a field that has this annotation, and the default `user` if it is given."""
    namespace = {"__annotations__": {"user": marked}, "__module__": __name__, **default}
    model = type("Model", (BaseModel,), dict(namespace))
    return [
        model,
        type("Child", (model,), {"__module__": __name__}),
        pydantic.create_model("Outer", inner=(list[model] | None, None)),
        dataclasses.dataclass(type("Plain", (), dict(namespace)), slots=True),
        pydantic.dataclasses.dataclass(type("Checked", (), dict(namespace))),
    ]


@each_marker
def test_a_marker_is_refused_wherever_it_is(marker: Any) -> None:
    marked = Annotated[str, marker]
    type Alias = marked
    type Maybe[T] = T | None

    class Record(TypedDict):
        user: NotRequired[marked]

    class Row(NamedTuple):
        user: str = marker

    class Box[T](BaseModel):
        content: T

    class Tree(BaseModel):
        children: list[Tree]
        user: Alias

    hints = [marked, marked | None, list[marked], Alias, Maybe[marked], Record, Row, Tree]
    hints += [Box[marked], NewType("User", marked), TypeVar("Bound", bound=marked)]
    hints += [*types_around(marked), *types_around(str, user=marker)]
    refusal = f"of pay is marked with {type(marker).__name__}.*a route of your own"
    for hint, *default in [(str, marker), *zip(hints)]:
        with pytest.raises(paxos_ray.InvalidArgument, match=refusal):
            routes(hint, *default)


@each_marker
def test_a_marker_is_refused_in_a_signal_or_a_request(marker: Any) -> None:
    for hint in (Annotated[str, marker], *types_around(Annotated[str, marker])):
        for options in ({"signals": {"go": hint}}, {"requests": {"go": (hint, str)}}):
            with pytest.raises(paxos_ray.InvalidArgument, match="'go' is marked with"):
                routes(**options)


class Node(BaseModel):
    name: Annotated[str, Field(max_length=9), "a note"] = Field("root")
    children: list[Node] = []


class Account:
    def pay(self, user: Annotated[str, Depends(current_user)]) -> str:
        return user

    def count(self, node: Node) -> Annotated[int, Header()]:
        return len(node.children)


def test_a_custom_route_supplies_the_value(paxos_island: Any, listen: Any) -> None:
    accounts = paxos_island.actors("accounts", Account)
    app = FastAPI()

    @app.post("/{key}/pay")
    def pay(key: str, user: Annotated[str, Depends(current_user)]) -> Any:
        return accounts[key].pay(user)

    app.include_router(router(accounts, Account, methods=["count"]))
    client = listen(app, "")
    assert client.post("/a/pay", json={"user": "bob"}).json() == "ann"
    assert client.post("/a/count", json={"node": {"children": [{}]}}).json() == 1
