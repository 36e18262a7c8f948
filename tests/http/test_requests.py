"""Requests as other systems spell them: with byte-order marks, and below prefixes."""

import json
from typing import Any

import pytest

from tests.http.answers import JSON, KEY, ROPE, problem
from tests.http.conftest import SERVED
from tests.http.shop import Order


def test_a_byte_order_mark_changes_nothing(web: Any, orders: Any) -> None:
    text = json.dumps({"line": {"article": "船"}}, ensure_ascii=False)
    first = web.post("/a/add", content=text, headers=JSON | KEY).json()
    for encoding in ("utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"):
        body = f"\ufeff{text}".encode(encoding)
        assert web.post("/a/add", content=body, headers=JSON | KEY).json() == first
        problem(web.post("/a/add", content=body[:-1], headers=JSON), 400)
    assert orders["a"].count() == 1


def behind_proxy(app: Any, prefix: str, root_path: str) -> Any:
    """A proxy that strips `prefix`, before a server that adds `root_path` as uvicorn does."""

    async def proxy(scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] == "http":
            assert scope["raw_path"].startswith(f"{prefix}/".encode())
            scope["root_path"] = root_path
            scope["path"] = root_path + scope["path"].removeprefix(prefix.replace("%20", " "))
            scope["raw_path"] = root_path.encode() + scope["raw_path"][len(prefix) :]
        await app(scope, receive, send)

    return proxy


@pytest.mark.parametrize(
    ("stripped", "of_server", "of_application", "mount"),
    [
        ("/api", "", "/api", ""),
        ("/api", "", "/api/", ""),
        ("/ord", "", "/ord", ""),
        ("/api", "/api", "", ""),
        ("/api", "/api/", "", ""),
        ("/api", "/api", "/api", ""),
        ("/my%20api", "/my%20api", "", ""),
        ("", "/", "", ""),
        ("", "", "", "/v1"),
        ("/api", "/api", "", "/v1"),
    ],
)
def test_the_location_of_a_run_has_all_prefixes(
    orders: Any, listen: Any, stripped: str, of_server: str, of_application: str, mount: str
) -> None:
    from fastapi import FastAPI

    from paxos_ray.http import router

    app = inner = FastAPI()
    app.root_path = of_application  # the argument of this name is deprecated
    inner.include_router(router(orders, Order, **SERVED), prefix="/orders")
    if mount:
        app = FastAPI()
        app.mount(mount, inner)
    prefix = f"{stripped}{mount}/orders"
    web = listen(behind_proxy(app, stripped, of_server), prefix)
    for key in ("a", "a%2Fb%25"):
        started = web.post(f"/{key}/place", json=ROPE, headers=KEY)
        assert started.json()["url"] == started.headers["location"] == f"{prefix}/{key}/runs/k"
        assert web.get(web.base_url.join(started.json()["url"])).json()["id"] == "k"


def test_routes_are_found_by_name(serve: Any) -> None:
    app = serve().app
    assert app.url_path_for("call_add", key="a") == "/orders/a/add"
    assert app.url_path_for("query_count", key="a") == "/orders/a/count"
    assert app.url_path_for("status", key="a", run_id="r") == "/orders/a/runs/r"
