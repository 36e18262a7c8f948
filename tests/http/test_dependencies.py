"""Dependencies with `yield`: they see how a request ends, and need not stay open while it waits."""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Annotated, Any

import pytest

from tests.http.answers import ROPE, problem, start
from tests.http.conftest import SERVED
from tests.http.shop import Order, SoldOut
from tests.support.soon import SOON_S, until

PLACES = ["application", "include", "router"]
SCOPES = ["request", "function"]


def depends(function: Any, scope: str) -> Any:
    from fastapi import Depends

    if scope == "request":
        return Depends(function)
    return Depends(function, scope=scope)


@pytest.fixture
def serve_with(orders: Any, listen: Any) -> Any:
    """A function that serves `orders` with dependencies in one of the `PLACES`."""
    from fastapi import FastAPI

    from paxos_ray.http import router

    def serve_with(place: str, *dependencies: Any, **options: Any) -> Any:
        given = {each: list(dependencies) if each == place else [] for each in PLACES}
        app = FastAPI(dependencies=given["application"])
        routes = router(orders, Order, dependencies=given["router"], **SERVED | options)
        app.include_router(routes, prefix="/orders", dependencies=given["include"])
        return listen(app)

    return serve_with


@pytest.mark.may_log("the request for .* failed")
@pytest.mark.parametrize("scope", SCOPES)
@pytest.mark.parametrize("place", PLACES)
def test_a_dependency_sees_each_error(
    serve_with: Any, paxos_island: Any, place: str, scope: str
) -> None:
    from fastapi import Depends, HTTPException

    def transaction() -> Iterator[None]:
        try:
            yield
        except Exception as error:
            ends.append(type(error).__name__)
            raise
        ends.append("commit")

    def allow(refuse: bool = False) -> None:
        if refuse:
            raise HTTPException(403, "No.", {"X-Why": "no"})

    def end_of(path: str, body: Any, status: int) -> str:
        problem(web.post(path, json=body), status)
        return ends.pop()

    ends: list[str] = []
    web = serve_with(place, depends(transaction, scope), Depends(allow))
    assert web.post("/a/add?refuse=1", json=ROPE).headers["x-why"] == "no"
    assert ends.pop() == end_of("/a/add?refuse=1", ROPE, 403) == "HTTPException"
    assert end_of("/a/add", {}, 422) == "RequestValidationError"
    assert end_of("/a/count", {}, 404) == "UnknownActor"
    assert end_of("/a/runs/none/cancel", {}, 404) == "UnknownRun"
    assert end_of("/a/fail", {"how": "sold"}, 409) == "SoldOut"
    assert end_of("/a/fail", {"how": "bug"}, 500) == "KeyError"
    assert end_of("/a/fail", {"how": "opaque"}, 500) == "NotJson"
    assert web.post("/a/add", json=ROPE).is_success
    assert until(lambda: ends and ends.pop()) == "commit"
    paxos_island.shutdown()
    assert end_of("/a/add", ROPE, 503) == "IslandShutDown"


@pytest.mark.parametrize("scope", SCOPES)
def test_what_a_dependency_raises_instead_counts(serve_with: Any, scope: str) -> None:
    from fastapi import FastAPI, HTTPException

    from paxos_ray import http

    async def translate(to: str) -> Any:
        try:
            yield
        except SoldOut as error:
            if to != "nothing":
                raise HTTPException(410) if to == "status" else PermissionError from error

    web = serve_with("include", depends(translate, scope))
    assert isinstance(web.app, FastAPI)
    web.app.add_exception_handler(PermissionError, lambda *_: http.problem(402, "Pay."))
    web.app.middleware_stack = web.app.build_middleware_stack()
    problem(web.post("/a/fail?to=status", json={"how": "sold"}), 410)
    problem(web.post("/a/fail?to=handled", json={"how": "sold"}), 402)
    problem(web.post("/a/fail?to=nothing", json={"how": "sold"}), 409)


def test_a_commit_that_fails_is_the_response(serve_with: Any) -> None:
    from fastapi import HTTPException

    def transaction() -> Iterator[None]:
        yield
        raise HTTPException(409)

    problem(serve_with("router", depends(transaction, "function")).post("/a/add", json=ROPE), 409)


@pytest.fixture
def database(tmp_path: Any) -> Iterator[Any]:
    """An engine whose pool has one connection."""
    from sqlalchemy import create_engine

    url = f"sqlite:///{tmp_path / 'users'}"
    engine = create_engine(url, pool_size=1, max_overflow=0, pool_timeout=SOON_S)
    yield engine
    engine.dispose()


def login_of(database: Any, scope: str, logins: list[int]) -> Any:
    from fastapi import Depends, Response
    from sqlalchemy import text
    from sqlalchemy.orm import Session

    def open_session() -> Iterator[Session]:
        with Session(database) as session:
            yield session

    def login(
        session: Annotated[Session, depends(open_session, scope)], response: Response
    ) -> None:
        logins.append(session.scalar(text("select 1")))
        response.headers["X-User"] = "ann"

    return Depends(login)


@pytest.mark.parametrize("place", PLACES)
def test_requests_that_wait_hold_no_connection(
    serve_with: Any, database: Any, place: str, monkeypatch: pytest.MonkeyPatch, caplog: Any
) -> None:
    def send_and_await_release(*request: Any, **options: Any) -> Any:
        before = len(logins)
        response = pool.submit(web.request, *request, **options)
        until(lambda: len(logins) > before and database.pool.checkedout() == 0)
        assert not response.done()
        return response

    logins: list[int] = []
    monkeypatch.setattr("paxos_ray.http.builder.MAX_WAIT_S", 1_000)
    web = serve_with(place, login_of(database, "function", logins), timeout_s=1_000)
    run = start(web, "go")
    with ThreadPoolExecutor(4) as pool:
        try:
            stream = send_and_await_release("GET", f"{run}/events")
            wait = send_and_await_release("GET", f"{run}?wait_s=1000")
        finally:
            web.post(f"{run}/signals/go")
    assert "event: end" in stream.result().text
    assert wait.result().json()["state"] == "completed"
    assert [each.result().headers["x-user"] for each in (stream, wait)] == ["ann"] * 2
    assert "open_session" not in caplog.text


@pytest.mark.parametrize("path", ["?wait_s=0.01", "/events"])
@pytest.mark.parametrize("place", PLACES)
def test_a_login_that_stays_open_gets_one_warning(
    serve_with: Any, database: Any, place: str, path: str, caplog: Any
) -> None:
    web = serve_with(place, login_of(database, "request", []))
    assert ("open_session" in caplog.text) == (place == "router")
    run = start(web, "go")
    for _ in range(2):
        with web.stream("GET", run + path) as response:
            assert response.is_success
    assert caplog.text.count("open_session") == 1
    assert 'scope="function"' in caplog.text


@pytest.mark.parametrize("scope", SCOPES)
def test_a_dependency_sees_the_error_of_a_call_that_has_waited(serve_with: Any, scope: str) -> None:
    def transaction(watched: bool = False) -> Iterator[None]:
        if watched:
            seen.append("begun")
        try:
            yield
        except SoldOut:
            seen.append("rolled back")
            raise

    seen: list[str] = []
    web = serve_with("application", depends(transaction, scope), timeout_s=1_000)
    run = start(web, "go")
    with ThreadPoolExecutor(1) as pool:
        failure = pool.submit(web.post, "/a/fail?watched=1", json={"how": "sold"})
        try:
            until(lambda: seen)
            time.sleep(1.2)
        finally:
            web.post(f"{run}/signals/go")
    problem(failure.result(), 409)
    assert seen == ["begun", "rolled back"]


def test_a_login_that_stays_open_until_a_timeout_gets_a_warning(
    serve_with: Any, database: Any, caplog: Any
) -> None:
    start(serve_with("router"), "go")
    web = serve_with("router", login_of(database, "function", []), timeout_s=0.05)
    for _ in range(2):
        problem(web.post("/a/add", json=ROPE), 504)
    assert caplog.text.count("open_session stayed open until a request timed out") == 1
