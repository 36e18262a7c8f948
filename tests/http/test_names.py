"""A router that is given the names of its island and its group."""

import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import paxos_ray
from paxos_ray import testing
from tests.http.answers import ROPE, problem, start
from tests.http.conftest import SERVED
from tests.http.shop import Order
from tests.support.soon import SOON_S

SECRET = "a secret of enough bytes"


def application(**options: Any) -> Any:
    from fastapi import FastAPI

    from paxos_ray.http import router

    app = FastAPI()
    routes = router("orders", Order, **SERVED | {"island": "named"} | options)
    app.include_router(routes, prefix="/orders")
    return app


def test_the_class_gives_the_same_routes_as_the_island(web: Any) -> None:
    assert application().openapi() == web.app.openapi()


def test_the_fixture_replaces_any_name(orders: Any, listen: Any) -> None:
    web = listen(application())
    assert web.post("/a/add", json=ROPE).is_success
    assert orders["a"].count() == 1
    with testing.island("named"):
        assert problem(web.get("/a/count"), 503)["code"] == "UnknownObject"
    assert web.get("/a/count").json() == 1


def test_one_application_serves_each_new_island(listen: Any, caplog: Any) -> None:
    web = listen(application())
    for _ in range(2):
        assert "take effect" in problem(web.post("/a/add", json=ROPE), 503)["detail"]
        assert "take effect" not in problem(web.get("/a/runs/k/events"), 503)["detail"]
        stream = web.get("/a/runs/k/events", headers={"Accept": "text/event-stream"})
        assert stream.text.startswith("retry:")
        with testing.island("named") as island:
            assert problem(web.post("/a/add", json=ROPE), 503)["code"] == "UnknownObject"
            island.actors("orders", Order, hosts=1)
            assert web.get(f"{start(web)}?wait_s=60").json()["result"] == "placed"
            assert web.get("/a/count").json() == 1
    with testing.island("named") as island:  # no request has seen the end of the last one
        island.actors("orders", Order, hosts=1)
        problem(web.get("/a/count"), 404)
    assert caplog.text.count("'named'") >= 2
    assert caplog.text.count("are served again") == 2


def test_a_group_that_was_retired_and_deployed_again(listen: Any) -> None:
    web = listen(application())
    with testing.island("named") as island:
        for _ in range(2):
            island.actors("orders", Order, hosts=1)
            assert web.post("/a/add", json=ROPE).is_success
            assert web.get("/a/count").json() == 1
            island.retire("orders")
            problem(web.post("/a/add", json=ROPE), 503)


def test_a_class_that_differs_from_the_deployed_one(
    paxos_island: Any, listen: Any, caplog: Any
) -> None:
    class Earlier:
        @paxos_ray.workflow
        async def add(self, line: Any) -> None: ...

        @paxos_ray.query
        def count(self) -> int:
            return 0

    paxos_island.actors("orders", Earlier, hosts=1)
    web = listen(application(methods=["add", "count", "place"]))
    for _ in range(2):
        problem(web.post("/a/place", json=ROPE), 404)
    (warning,) = (each for each in caplog.messages if "differs" in each)
    assert "add is deployed as a workflow, not a method; place is not deployed." in warning


def test_a_slow_search_blocks_nothing_and_is_shared(
    listen: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    from paxos_ray.remote_clients.named_groups import NamedGroup

    def find(_: Any) -> Any:
        searches.append(None)
        has_begun.set()
        may_end.wait(SOON_S)
        raise paxos_ray.TimedOut("no answer")

    searches: list[None] = []
    has_begun, may_end = threading.Event(), threading.Event()
    monkeypatch.setattr(NamedGroup, "find", find)
    web = listen(application(timeout_s=0.01))
    with ThreadPoolExecutor(3) as pool:
        for response in pool.map(web.get, ["/a/count"] * 3):
            problem(response, 503)
    assert has_begun.wait(SOON_S) and len(searches) == 1
    may_end.set()


def test_an_embedded_island_with_a_secret(listen: Any, tmp_path: Path) -> None:
    right, wrong = (listen(application(secret=each)) for each in (SECRET, SECRET.upper()))
    for count in (1, 2):
        island = paxos_ray.embed("named", storage=tmp_path, secret=SECRET)
        try:
            island.actors("orders", Order, hosts=1)
            problem(wrong.post("/a/add", json=ROPE), 503)
            assert right.post("/a/add", json=ROPE).is_success
            assert right.get("/a/count").json() == count
        finally:
            island.shutdown()


WITH_LIFESPAN = """
import sys
from contextlib import asynccontextmanager
from fastapi import FastAPI
from fastapi.testclient import TestClient
import paxos_ray
from paxos_ray.http import router

class Counter:
    count = 0

    def add(self) -> int:
        self.count += 1
        return self.count

@asynccontextmanager
async def lifespan(app):
    island = paxos_ray.embed("shop", storage="state")
    island.actors("counters", Counter)
    yield
    island.shutdown()

app = FastAPI(lifespan=lifespan)
app.include_router(router("counters", Counter, island="shop", methods=["add"]))
assert TestClient(app).post("/a/add").status_code == 503
for count in (1, 2):
    with TestClient(app) as client:
        assert client.post("/a/add").json() == count
assert "ray" not in sys.modules
"""


@pytest.mark.slow
def test_an_island_of_the_lifespan_needs_no_ray(tmp_path: Path) -> None:
    (tmp_path / "server.py").write_text(WITH_LIFESPAN)
    subprocess.run([sys.executable, "server.py"], cwd=tmp_path, check=True, timeout=2 * SOON_S)


def test_mistakes_are_found_without_an_island() -> None:
    for options, why in (
        ({"island": None}, "needs the name of its island"),
        ({"island": 5}, "island"),
        ({"secret": "short"}, "at least 16 bytes"),
        ({"methods": ["ad"]}, "not among the methods"),
        ({"methods": ["__init__"]}, "not among the methods"),
        ({"methods": ["add"]}, "need a workflow"),
    ):
        with pytest.raises(paxos_ray.InvalidArgument, match=why):
            application(**options)
