"""Pydantic's `Field` and FastAPI's markers in the parameters of a method."""

from typing import Annotated, Any
from uuid import UUID, uuid4

import pytest
from pydantic import Field

import paxos_ray


class Dial:
    def turn(
        self,
        low: Annotated[int, Field(ge=0)] = 1,
        high: int = Field(5, le=10),
        begin: int = Field(2, alias="from"),
    ) -> list[int]:
        return [low, high, begin]

    def name(self, name: str = Field(min_length=2), id: UUID = Field(default_factory=uuid4)) -> str:  # noqa: B008
        return f"{name} {id}"

    @paxos_ray.query
    def inside(self, high: Annotated[int, Field(default=5, le=10)]) -> int:
        return high

    @paxos_ray.workflow
    async def later(self, high: int = Field(5, le=10)) -> int:
        return high


@pytest.fixture
def dial(paxos_island: Any, listen: Any) -> Any:
    from fastapi import FastAPI

    from paxos_ray.http import router

    app = FastAPI()
    methods = ["turn", "name", "inside", "later"]
    app.include_router(router(paxos_island.actors("dials", Dial), Dial, methods=methods))
    return listen(app, "/a")


def test_a_field_is_enforced_and_gives_its_default(dial: Any) -> None:
    for name in ("turn", "inside", "later"):
        assert "body.high" in dial.post(f"/{name}", json={"high": 11}).json()["fields"]
    for body in (None, {}, {"low": 1}):
        assert dial.post("/turn", json=body).json() == [1, 5, 2]
    assert dial.post("/inside").json() == 5
    id = dial.post("/later").json()["id"]
    assert dial.get(f"/runs/{id}?wait_s=60").json()["result"] == 5
    assert dial.post("/turn", json={"from": 3, "high": 10}).json() == [1, 10, 3]
    assert "body.begin" in dial.post("/turn", json={"begin": 3}).json()["fields"]
    for name in ("high", "from"):
        assert dial.post(f"/turn?{name}=3", json={"low": 1}).status_code == 422
    schemas = dial.app.openapi()["components"]["schemas"]
    described = schemas["TurnArguments"]["properties"]
    assert list(described) == ["low", "high", "from"]
    assert (described["high"]["default"], described["high"]["maximum"]) == (5, 10)


def test_a_field_may_be_required_or_have_a_factory(dial: Any) -> None:
    for body in (None, {}, {"name": "x"}):
        assert dial.post("/name", json=body).status_code == 422
    first, again, other = (
        dial.post("/name", json={"name": "ab"}, headers={"Idempotency-Key": key}).json()
        for key in "kkl"
    )
    assert first == again != other
    UUID(first.removeprefix("ab "))


def test_the_markers_of_fastapi() -> None:
    from fastapi import Body, Query

    from paxos_ray.http.signatures import Signature, adapter_of

    def signature_of(hint: Any, *default: Any) -> Any:
        def method(self: Any, value: hint) -> None:
            pass

        method.__defaults__ = default
        return Signature(type("Served", (), {"method": method}), "method")

    for marker in (Body, Query):
        assert signature_of(int, marker(...)).needs_body
        assert signature_of(int, marker(5)).arguments_in(None, None) == {"value": 5}
        for given in ((int, marker(5, le=10)), (Annotated[int, marker(le=10)], 5)):
            with pytest.raises(ValueError, match="less than or equal to 10"):
                adapter_of(signature_of(*given).arguments, "").validate_python({"value": 11})


def test_the_field_of_a_signal_is_enforced(serve: Any) -> None:
    web = serve(signals={"rating": Annotated[int, Field(le=10)]})
    id = web.post("/a/place", json={"line": {"article": "rope"}, "signal": "rating"}).json()["id"]
    for rating, status in ((11, 422), (None, 422), (10, 204)):
        assert web.post(f"/a/runs/{id}/signals/rating", json=rating).status_code == status


def test_a_deployment_warns_about_required_fields(paxos_island: Any, caplog: Any) -> None:
    paxos_island.actors("dials", Dial)
    (warning,) = [text for text in caplog.messages if "has a Field as its default" in text]
    assert "a parameter of name has" in warning
