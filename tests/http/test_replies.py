"""The router sends requests to runs, and responds with their replies."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

import pytest

import paxos_ray
from paxos_ray.cli.commands.http import _parse_request
from paxos_ray.cli.exit_codes import CommandError
from tests.http.answers import problem
from tests.http.shop import SoldOut
from tests.support.soon import until

pytestmark = pytest.mark.slow


@dataclass
class Gift:
    count: int
    recipient: paxos_ray.TenantKey


class Basket:
    @paxos_ray.workflow
    async def fill(self) -> None:
        total = 0
        while (request := await paxos_ray.context().request("add")).value.count:
            if request.value.count > 9:
                request.fail(SoldOut("at most 9"))
            else:
                total += request.value.count
                request.reply(Gift(total, request.value.recipient))


@pytest.fixture
def baskets(paxos_island: Any) -> Any:
    return paxos_island.actors("baskets", Basket, hosts=1)


@pytest.fixture
def serve(baskets: Any, listen: Any) -> Any:
    from fastapi import FastAPI

    from paxos_ray.http import router

    def serve(**options: Any) -> Any:
        served = {"methods": ["fill"], "requests": {"add": (Gift, Gift), "ping *": (None, None)}}
        app = FastAPI()
        app.include_router(router(baskets, Basket, **served | options), prefix="/orders")
        return listen(app)

    return serve


def add(web: Any, count: Any, key: str = "", tenant: str = "acme") -> Any:
    return web.post(
        "/a/runs/r/requests/add",
        json={"count": count, "recipient": "bob"},
        headers={"Idempotency-Key": key} if key else {},
        params={"company": tenant},
    )


def test_a_request_gets_its_reply_or_a_problem(serve: Any, baskets: Any) -> None:
    web = serve(errors={SoldOut: 402}, show_progress=True)
    problem(add(web, 1), 404)
    run = baskets["a"].fill.options(run_id="r").start()
    assert [add(web, 2, key).json()["count"] for key in ("first", "first", "")] == [2, 2, 4]
    assert web.get("/a/runs/r").json()["waits_for"] == [{"kind": "request", "name": "add"}]
    problem(add(web, 3, "first"), 422)
    problem(add(web, "many"), 422)
    problem(add(web, 10), 402)
    problem(web.post("/a/runs/r/requests/other"), 404)
    problem(serve(timeout_s=0.1).post("/a/runs/r/requests/ping 1"), 504)
    problem(add(web, 0), 409)
    run.delete()
    assert add(web, 2, "first").json()["count"] == 2
    baskets.erase("a")
    problem(add(web, 2, "first"), 410)


def test_a_tenant_asks_only_its_own_runs_with_its_own_keys(serve: Any, baskets: Any) -> None:
    web = serve(tenant=lambda company: company)
    run = baskets["acme/a"].fill.options(run_id="r").start()
    assert add(web, 2, "first").json() == {"count": 2, "recipient": "bob"}
    assert "acme/bob" in repr(run.history().events[1].value)
    problem(add(web, 2, "first", tenant="bolt"), 404)


def test_openapi_types_both_bodies(serve: Any) -> None:
    route = serve().app.openapi()["paths"]["/orders/{key}/runs/{run_id}/requests/add"]["post"]
    for body in (route["requestBody"], route["responses"]["200"]):
        assert body["content"]["application/json"]["schema"]["$ref"].endswith("/Gift")
    assert "Idempotency-Key" in [parameter["name"] for parameter in route["parameters"]]


@pytest.mark.parametrize(
    "options", [{"requests": {"add": int}}, {"requests": {"add": (int, Basket)}}, {"methods": []}]
)
def test_invalid_declarations_are_rejected(serve: Any, options: Any) -> None:
    with pytest.raises(paxos_ray.InvalidArgument, match=r"requests|the reply"):
        serve(**options)


def test_an_erasure_does_not_blame_a_key_that_was_never_sent(serve: Any, baskets: Any) -> None:
    web = serve()
    run = baskets["a"].fill.options(run_id="r").start()
    with ThreadPoolExecutor() as pool:
        response = pool.submit(web.post, "/a/runs/r/requests/ping 1")
        until(lambda: len(run.history().events) > 1)
        baskets.erase("a")
        assert response.result().status_code in (404, 410)  # 404 during the erasure
        assert "This Idempotency-Key" not in response.result().text


@pytest.mark.parametrize("types", ["dict[str,int],int", "int,list[int]", "dict"])
def test_the_command_lists_the_types_that_it_accepts(types: str) -> None:
    with pytest.raises(CommandError, match="bool, int, float, str or MODULE:NAME"):
        _parse_request(f"add={types}")
