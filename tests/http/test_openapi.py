"""Schemathesis generates requests from the router's OpenAPI, and compares the responses with it."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.http.shop import Line
from tests.support.extras import require

# These checks do not apply. Pydantic converts values such as "1", and a valid request is refused if
# its Idempotency-Key was drawn before.
EXCLUDED = "negative_data_rejection,positive_data_acceptance"

CONFIG = """
[[operations]]
include-path-regex = "/(count|find|cancel|events|[{]run_id[}])$"
parameters = { "path.key" = "ended", "path.run_id" = "run" }

[[operations]]
include-path-regex = "/signals/"
parameters = { "path.key" = "open", "path.run_id" = "run" }
"""


@pytest.mark.slow
def test_the_router_does_what_its_description_says(serve: Any, orders: Any, tmp_path: Path) -> None:
    require("schemathesis")
    # None of these waits for a signal that is drawn, which would hold up the calls of its actor.
    web = serve(methods=["add", "count", "find", "crash", "hidden"])
    orders["ended"].add(Line(article="rope"))
    orders["ended"].crash.options(run_id="run").start("opaque").wait()
    orders["open"].hidden.options(run_id="run").start()
    (tmp_path / "schemathesis.toml").write_text(CONFIG)
    command = [sys.executable, "-c", "from schemathesis.cli import schemathesis; schemathesis()"]
    command += ["run", str(web.base_url.join("/openapi.json")), "--generation-deterministic"]
    command += ["--checks=all", f"--exclude-checks={EXCLUDED}", "--exclude-path-regex=hidden"]
    command += ["--phases=coverage,fuzzing", "--max-examples=15", "--suppress-health-check=all"]
    command += ["--request-timeout=90"]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=280)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert len(orders) > 5 and len(orders.runs()) > 5


def operations_of(app: Any) -> list[dict[str, Any]]:
    return [each for path in app.openapi()["paths"].values() for each in path.values()]


def test_the_default_ids_and_summaries_stay(serve: Any) -> None:
    web = serve(methods=["add", "count", "place"], signals={"line *": Line})
    assert {each["operationId"]: each["summary"] for each in operations_of(web.app)} == {
        "call_add_orders__key__add_post": "Call Add",
        "query_count_orders__key__count_post": "Query Count",
        "query_count_orders__key__count_get": "Query Count",
        "start_place_orders__key__place_post": "Start Place",
        "status_orders__key__runs__run_id__get": "Status",
        "events_orders__key__runs__run_id__events_get": "Events",
        "cancel_orders__key__runs__run_id__cancel_post": "Cancel",
        "signal_line___orders__key__runs__run_id__signals_line__part__post": "Signal Line *",
    }


def test_operations_can_be_named_by_tag_and_route(serve: Any) -> None:
    from fastapi import FastAPI

    app = FastAPI(generate_unique_id_function=lambda route: f"{route.tags[0]}-{route.name}")
    serve(app, methods=["count", "place"], signals=dict.fromkeys(["a b", "a-b", "a-*"]))
    assert [each["operationId"].removeprefix("orders-") for each in operations_of(app)] == [
        *("query_count", "get_count", "start_place", "status", "events", "cancel"),
        *("signal_a_b", "signal_a_b_2", "signal_a_any"),
    ]


def test_all_errors_share_one_schema(serve: Any) -> None:
    app = serve(methods=["add", "count"], signals=None).app
    shared = {"application/problem+json": {"schema": {"$ref": "#/components/schemas/Problem"}}}
    for operation in operations_of(app):
        assert [operation["responses"][each]["content"] for each in ("4XX", "5XX")] == [shared] * 2
    assert "code" in app.openapi()["components"]["schemas"]["Problem"]["properties"]


def test_methods_of_two_groups_can_have_one_name(serve: Any) -> None:
    from paxos_ray.http import router

    class Cart:
        def add(self, article: str) -> None:
            pass

    app = serve(methods=["add"], signals=None).app
    app.include_router(router("carts", Cart, island="shop", methods=["add"]), prefix="/carts")
    schemas = app.openapi()["components"]["schemas"]
    titles = [schema.get("title", name) for name, schema in schemas.items()]
    assert len(set(titles)) == len(titles) == 4
