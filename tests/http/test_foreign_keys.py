"""A response never contains another tenant's key."""

from typing import Any

import pytest
from pydantic import BaseModel

import paxos_ray
from paxos_ray import TenantKey

pytestmark = pytest.mark.may_log("the request for .* failed")


class Receipt(BaseModel):
    payee: TenantKey


class Account:
    def key(self, name: str) -> TenantKey:
        return name

    def text(self, name: str) -> str:
        return name

    @paxos_ray.workflow
    async def pay(self, name: str) -> Receipt:
        paxos_ray.context().emit(Receipt(payee=name))
        return Receipt(payee=name)


@pytest.fixture
def web(paxos_island: Any, listen: Any) -> Any:
    from fastapi import FastAPI

    from paxos_ray.http import router

    accounts = paxos_island.actors("accounts", Account)
    app = FastAPI()
    methods = ["key", "text", "pay"]
    app.include_router(
        router(accounts, Account, methods=methods, tenant=lambda: "acme", show_progress=True)
    )
    return listen(app, "/a")


def test_a_foreign_key_is_withheld(web: Any, caplog: Any) -> None:
    called = web.post("/key", json={"name": "bolt/bob"})
    assert (called.status_code, "bob" in called.text) == (500, False)
    assert "declare the value as str" in caplog.text
    id = web.post("/pay", json={"name": "bolt/bob"}).json()["id"]
    status, events = web.get(f"/runs/{id}?wait_s=60"), web.get(f"/runs/{id}/events")
    assert status.json()["error"]["code"] == "NotJson"
    assert "event: unreadable" in events.text
    assert "bob" not in status.text + events.text


def test_other_keys_and_strings_are_sent(web: Any) -> None:
    for name, sent in (("acme/ann", "ann"), ("acme/a/b", "a/b"), ("shared", "shared"), ("", "")):
        assert web.post("/key", json={"name": name}).json() == sent
    assert web.post("/text", json={"name": "bolt/bob"}).json() == "bolt/bob"
