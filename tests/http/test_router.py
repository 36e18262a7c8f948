"""The router, under uvicorn and on a test island."""

import asyncio
import json
from dataclasses import replace
from datetime import timedelta
from typing import Annotated, Any
from urllib.parse import quote

import pytest

import paxos_ray
from paxos_ray.client.flow_control import in_event_loop
from paxos_ray.durable.calling import descriptions
from paxos_ray.machines.actors.runs import journals
from tests.http.answers import JSON, KEY, ROPE, problem, start
from tests.http.shop import SECRET, Line, Order
from tests.support.soon import until


def events(response: Any) -> list[tuple[str, str, Any]]:
    blocks = [block.splitlines() for block in response.text.split("\n\n") if block[:3] == "id:"]
    fields = [[line.partition(": ")[2] for line in block] for block in blocks]
    return [(id, name, json.loads(data)) for id, name, data in fields]


def test_an_actor_that_must_be_created_first_is_not_found(web: Any, paxos_island: Any) -> None:
    orders = paxos_island.actors("orders", Order, auto_create=False)
    assert problem(web.post("/a/add", json=ROPE), 404)["code"] == "UnknownActor"
    orders.create("a")
    web.post("/a/add", json=ROPE).raise_for_status()


def test_calls_and_queries(web: Any, orders: Any) -> None:
    assert problem(web.get("/a/count"), 404)["code"] == "UnknownActor"
    assert list(orders) == []
    line = web.post("/a/add", json=ROPE).json()
    assert web.get("/a/count").json() == web.post("/a/count").json() == 1
    assert web.post("/a/find").json() == [line]
    assert web.post("/a/find", json={"article": "sail"}, headers=KEY).json() == []
    assert web.post("/a/echo", json={"json": 1, "timeout_s": 2}).json() == [1, 2, 3]
    assert web.post("/a/row").json().keys() == {"id", "article", "count"}
    orders.delete("a")
    problem(web.get("/a/count"), 404)
    assert list(orders) == []


@pytest.mark.slow
def test_a_class_of_ray_keeps_its_parameters() -> None:
    import ray

    from paxos_ray.http.signatures import Signature

    @ray.remote
    class Account:
        def deposit(self, amount: int) -> None:
            pass

    assert Signature(Account, "deposit").arguments.__annotations__ == {"amount": int}


def test_bad_requests_change_nothing(serve: Any, orders: Any) -> None:
    web = serve(max_body_bytes=10_000)
    for note in (b"[" * 64 + b"]" * 64, b"[" * 9_000, b"NaN", b"1e999", b'"\\ud800"', b"\x80"):
        body = b'{"line": {"article": ""}, "note": %s}' % note
        problem(web.post("/a/add", content=body, headers=JSON), 400)
    for body in (b" " * 10_001, iter([b" " * 6_000] * 2)):
        problem(web.post("/a/add", content=body, headers=JSON), 413)
    for body in (None, [], {}, {**ROPE, "more": 1}, {"line": {"article": "", "count": SECRET}}):
        assert problem(web.post("/a/add", json=body), 422)["fields"]
    for key in ("", "..", "k" * 256):
        problem(web.post("/a/place", json=ROPE, headers={"Idempotency-Key": key}), 422)
    for name in ("hidden", "ad", "__init__", "<delete>", "add%0A"):
        problem(web.post(f"/a/{name}", json=ROPE), 404)
    problem(web.post(f"/{'a' * 257}/add", json=ROPE), 422)
    problem(web.post("/a/add", content=json.dumps(ROPE)), 415)
    problem(web.post("/a/row", headers={"Origin": "null"}), 415)
    problem(web.get("/a/add"), 405)
    assert "query.note" in problem(web.post("/a/add?note=gift", json=ROPE), 422)["fields"]
    problem(web.post("/a/place?signal=go", json=ROPE), 422)
    problem(web.post("/m%FCller/add", json=ROPE), 400)  # it would be the same key as m%F6ller
    assert list(orders) == []


def test_keys_and_ids_have_any_characters(web: Any, orders: Any) -> None:
    keys = ["a/runs/b", "a%2Fruns%2Fb", "/", "船 ?#/events", "%"]
    for key in keys:
        headers = {"Idempotency-Key": key.encode()}
        started = web.post(f"/{quote(key, safe='')}/place", json=ROPE, headers=headers)
        assert started.json() == {"id": key, "url": started.headers["location"]}
        assert orders.run(key, key).result() == "placed"
        assert web.get(web.base_url.join(started.headers["location"])).json()["id"] == key
    assert list(orders) == sorted(keys)


def test_signals_and_cancellation(web: Any, orders: Any) -> None:
    run = start(web, "line 1/2")
    assert web.get("/a/count").json() == 0
    assert web.get(f"{run}?wait_s=0.01").json()["result"] is None
    problem(web.post(f"{run}/signals/aproval", json=True), 404)
    problem(web.post(f"{run}/signals/approval", json="perhaps"), 422)
    problem(web.post(f"{run}/signals/approval"), 422)
    assert web.post(f"{run}/signals/go").status_code == 204
    assert web.post(f"{run}/signals/line 1%2F2", json=ROPE["line"]).status_code == 204
    assert web.get(f"{run}?wait_s=60").json()["result"]["article"] == "rope"
    assert orders.run("a", "k").status().unread_signals == 1
    problem(web.post(f"{run}/signals/go"), 409)
    assert web.post(f"{run}/cancel").json() == {"cancelled": False}
    id = web.post("/a/place", json={**ROPE, "signal": "go"}).json()["id"]
    assert web.post(f"/a/runs/{id}/cancel").json() == {"cancelled": True}
    assert web.get(f"/a/runs/{id}?wait_s=60").json()["state"] == "cancelled"


def refusals_for(web: Any, run: str, status: int) -> list[Any]:
    responses = [web.get(run), web.get(f"{run}/events"), web.post(f"{run}/cancel")]
    responses += [web.post(f"{run}/signals/approval", json=True, headers=KEY)]
    return [problem(response, status) for response in responses]


def test_a_run_that_is_not_served_looks_like_none(web: Any, orders: Any) -> None:
    run = orders["a"].hidden.start()
    assert refusals_for(web, f"/a/runs/{run.id}", 404) == refusals_for(web, "/a/runs/none", 404)
    assert not run.wait(0.01).has_ended


def test_a_key_outlasts_its_run_its_actor_and_its_code(web: Any, paxos_island: Any) -> None:
    def send(line: str) -> list[tuple[int, str]]:
        requests = {
            "/b/add": f'{{"line": {line}}}',
            "/a/place": f'{{"line": {line}, "signal": "line 1"}}',
            "/a/runs/k/signals/line 1": line,
        }
        sent = [web.post(path, content=body, headers=JSON | KEY) for path, body in requests.items()]
        paxos_island.advance(0)
        return [(response.status_code, response.text) for response in sent]

    class Newer(Order):
        def add(self, gift: bool = False, line: Any = None) -> Any:
            return super().add(line)

    first = send('{"article": "rope", "count": 2}')
    assert [status for status, _ in first] == [200, 202, 204]
    assert send('{"count":2,\n"article":"\\u0072ope"}') == first
    orders = paxos_island.actors("orders", Newer, keep_idle_actors_s=timedelta(days=1))
    paxos_island.advance(timedelta(days=3, hours=23))
    assert send('{"count": 2, "article": "rope"}') == first
    assert [status for status, _ in send('{"article": "sail"}')] == [422] * 3
    assert list(orders) == orders.runs() == []
    paxos_island.advance(timedelta(hours=2))
    assert [status for status, _ in send('{"article": "sail"}')] == [200, 202, 204]


@pytest.mark.slow
def test_a_key_holds_in_a_run_with_very_many_signals(
    web: Any, orders: Any, paxos_island: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(journals, "MAX_KEYS", 1)
    run = start(web, "approval")
    for key, days in (("a", 2), ("b", 0), ("a", 5), ("b", 0)):
        assert web.post(f"{run}/signals/go", headers={"Idempotency-Key": key}).status_code == 204
        paxos_island.advance(timedelta(days=days))
    assert orders.run("a", "k").status().unread_signals == 2


@pytest.mark.may_log("the request for .* failed")
@pytest.mark.slow
def test_clients_see_only_the_exceptions_that_are_named(web: Any) -> None:
    codes = dict.fromkeys(("bug", "timeout", "nested"), "Internal")
    for how, code in {**codes, "opaque": "NotJson", "sold": "SoldOut"}.items():
        shown = problem(web.post("/a/fail", json={"how": how}), 409 if how == "sold" else 500)
        assert shown["code"] == code
        web.post("/a/crash", json={"how": how}, headers={"Idempotency-Key": how})
        status = web.get(f"/a/runs/{how}?wait_s=60").json()
        assert status["error"] == shown
        assert events(web.get(f"/a/runs/{how}/events"))[-1][2] == status
    assert shown["detail"] == "no rope is left"
    unreadable, not_a_number, _ = events(web.get("/a/runs/opaque/events"))
    assert unreadable[1] == "unreadable" and not_a_number[2]["value"] is None


@pytest.mark.slow
def test_the_error_of_a_ray_task_has_no_traceback(serve: Any) -> None:
    failed = serve(errors={ValueError: 409}).post("/a/fail", json={"how": "task"})
    assert problem(failed, 409)["detail"] == "no rope is left"


def test_a_failed_run_does_not_ask_for_a_repetition(web: Any) -> None:
    web.post("/a/crash", json={"how": "late"}, headers=KEY)
    assert web.get("/a/runs/k?wait_s=60").json()["error"]["status"] == 500


def test_a_run_that_is_retried_during_a_request_is_shown_as_open(
    web: Any, orders: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = start(web, "go")
    earlier = [replace(orders.run("a", "k").status(), state="failed")]
    read = paxos_ray.Run.status_async

    async def status_async(run: Any, **options: Any) -> Any:
        return earlier.pop() if earlier else await read(run, **options)

    monkeypatch.setattr(paxos_ray.Run, "status_async", status_async)
    assert web.get(url).json().get("state") in ("queued", "running", "waiting")


def test_events_through_a_kill_and_after_the_end(web: Any, paxos_island: Any) -> None:
    text = "a\n\ndata: b\r\u2028c"
    with paxos_island.kill_at("say"):
        url = start(web, article=f"{text}|d") + "/events"
    *outputs, end = events(web.get(url))
    shown = []
    for _, name, data in outputs:
        shown = [] if name == "reset" else [*shown, data["value"]]
    assert shown == [text, "d"]
    assert end[2]["result"] == "placed"
    assert events(web.get(f"{url}?after=1")) == [*outputs[1:], end]
    assert events(web.get(f"{url}?after=1", headers={"Last-Event-ID": outputs[-1][0]})) == [end]
    assert web.get(url, headers={"Last-Event-ID": end[0]}).status_code == 204
    problem(web.get(f"{url}?after=99"), 409)
    problem(web.get(f"{url}?after=-1"), 422)


@pytest.mark.slow
def test_a_silent_stream_continues(web: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_ray.http.runs.PING_INTERVAL_S", 0.01)
    run = start(web, "go")
    with web.stream("GET", f"{run}/events") as stream:
        lines = stream.iter_lines()
        assert ": waiting" in lines
        web.post(f"{run}/signals/go")
        assert "event: end" in lines


@pytest.mark.slow
def test_clients_that_leave_cancel_their_requests(
    serve: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    import httpx

    monkeypatch.setattr("paxos_ray.http.runs.PING_INTERVAL_S", 1_000)
    monkeypatch.setattr("paxos_ray.http.builder.MAX_WAIT_S", 1_000)
    web = serve()
    run = start(web, "go")
    with pytest.raises(httpx.TimeoutException):
        web.get(f"{run}?wait_s=1000", timeout=0.1)
    with web.stream("GET", f"{run}/events") as stream:
        assert "event: output" in stream.iter_lines()
    until(lambda: not web.requests_in_server)


@pytest.mark.slow
def test_an_island_that_is_full_or_away(serve: Any, paxos_island: Any, caplog: Any) -> None:
    web = serve(errors={RuntimeError: 400})
    run = start(web, "go")
    paxos_island.advance(0)
    paxos_island.set_quota(1)
    paxos_island.advance(5_000)
    problem(web.post("/b/place", json=ROPE), 507)
    start(web, "go")
    paxos_island.shutdown()
    refusals_for(web, run, 503)
    assert caplog.text.count("failing with status 503") == 1
    assert web.get(f"{run}/events", headers={"Accept": "text/event-stream"}).text[:6] == "retry:"


def test_a_call_behind_an_approval_holds_up_nobody(serve: Any, web: Any, orders: Any) -> None:
    run = start(web, "go")
    until(lambda: not orders.waiting())  # the run has begun
    problem(serve(timeout_s=0.05).post("/a/add", json=ROPE, headers={"Idempotency-Key": "c"}), 504)
    later = web.post("/a/place", json=ROPE).json()["id"]
    assert orders.waiting() == 1, "the start, and no placeholder"
    assert web.get("/a/count").json() == 0
    web.post(f"{run}/signals/go")
    assert web.post("/a/add", json=ROPE, headers={"Idempotency-Key": "c"}).status_code == 200
    web.get(f"/a/runs/{later}?wait_s=60")
    assert web.get("/a/count").json() == 3


def test_a_start_does_not_wait_for_the_calls_of_the_servers_own_code(web: Any, orders: Any) -> None:
    start(web, "go")
    until(lambda: not orders.waiting())  # the run has begun
    orders["a"].add.remote(**ROPE)
    assert web.post("/a/place", json=ROPE).status_code == 202
    assert orders.waiting() == 1, "the start, and no placeholder"


def test_calls_beyond_the_capacity_are_rejected(
    serve: Any, web: Any, paxos_island: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = start(web, "go")
    paxos_island.advance(0)
    monkeypatch.setattr("paxos_ray.http.endpoints.CAPACITY_WAIT_S", 0.01)
    paxos_island._client.flow_control.set_limit(10_000)
    hasty = serve(timeout_s=0.05)
    problem(hasty.post("/a/add", json={**ROPE, "note": "x" * 10_000}), 504)
    problem(web.post("/a/add", json=ROPE), 429)
    assert web.post(f"{run}/signals/go").status_code == 204
    web.get(f"{run}?wait_s=60")
    assert web.get("/a/count").json() == 2


def test_a_method_that_is_gone_blocks_no_other_request(
    web: Any, paxos_island: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Newer:
        def other(self) -> None:
            pass

    def read_about(*args: Any) -> Any:
        assert not in_event_loop()
        return read(*args)

    paxos_island.actors("orders", Newer)
    read = descriptions.read_about
    monkeypatch.setattr(descriptions, "read_about", read_about)
    for name in ("add", "place"):
        assert problem(web.post(f"/a/{name}", json=ROPE), 404)["code"] == "UnknownMethod"


def test_dependencies_decide_on_every_route(serve: Any, orders: Any) -> None:
    from fastapi import Depends, FastAPI, HTTPException, Request

    from paxos_ray import http

    async def refuse(request: Request, wanted: Annotated[Any, Depends(http.action)]) -> None:
        seen.append((wanted.kind, wanted.key, wanted.name, wanted.run_id, await request.body()))
        raise PermissionError if wanted.kind == "query" else HTTPException(403)

    seen = []
    app = FastAPI(exception_handlers={PermissionError: lambda *_: http.problem(403, "No.")})
    web = serve(app, dependencies=[Depends(refuse)], key_type=int)
    for path in ("add", "count", "place"):
        problem(web.post(f"/07/{path}", content="{ }", headers=JSON), 403)
    refusals_for(web, "/7/runs/r", 403)
    problem(web.get("/seven/count"), 422)
    assert seen == [
        ("call", 7, "add", None, b"{ }"),
        ("query", 7, "count", None, b"{ }"),
        ("start", 7, "place", None, b"{ }"),
        *((kind, 7, None, "r", b"") for kind in ("status", "events", "cancel")),
        ("signal", 7, "approval", "r", b"true"),
    ]
    assert list(orders) == []
    app.post("/orders/{key}/invoice")(lambda key: "of the application")
    assert web.post("/7/invoice").json() == "of the application"


@pytest.mark.may_log("the request for .* failed")
def test_tenants_share_nothing(serve: Any, orders: Any) -> None:
    web = serve(tenant=lambda company=None: company)
    for params in ({}, {"company": ""}, {"company": "x" * 201}):
        problem(web.post("/a/add", json=ROPE, params=params), 500)
    for company, key in (("x", "y%2Fz"), ("x/y", "z"), ("x%2Fy", "z")):
        web.params = {"company": company}
        refusals_for(web, f"/{key}/runs/k", 404)
        problem(web.get(f"/{key}/count"), 404)
        web.post(f"/{key}/place", json={"line": {"article": company}}, headers=KEY)
        assert events(web.get(f"/{key}/runs/k/events"))[0][2]["value"] == company
    owners = {run.key: run.tenant for run in orders.runs()}
    assert owners == {"x/y/z": "x", "x%2Fy/z": "x/y", "x%252Fy/z": "x%2Fy"}


def test_application_mistakes_are_detected_immediately(serve: Any) -> None:
    for options, why in (
        ({"methods": ["ad"]}, "not among the methods"),
        ({"methods": "add"}, "a list of names"),
        ({"methods": ["add"]}, "need a workflow"),
        ({"methods": ["spread"]}, "not passed by name"),
        ({"methods": ["explain"]}, "cannot express the arguments"),
        ({"signals": {"*-*": int}}, "not a valid signal name"),
        ({"key_type": float}, "key_type"),
        ({"errors": {KeyError: 200}}, "400 to 599"),
    ):
        with pytest.raises(paxos_ray.InvalidArgument, match=why):
            serve(**options)


def test_the_options_behind_the_router_are_checked(orders: Any) -> None:
    with pytest.raises(paxos_ray.InvalidArgument, match="for queries"):
        orders["a"].add.options(create=False)
    assert orders["a"].count.options(create=False).options(create=True)() == 0
    place = orders["a"].place.options(idempotency_key="k")
    line = Line(article="rope")
    assert place.options(run_id="one").start(line).wait().state == "completed"
    with pytest.raises(paxos_ray.IdempotencyConflict):
        place.options(run_id="two").start(line)


def test_the_guard_of_the_command(web: Any, listen: Any, orders: Any) -> None:
    from paxos_ray.cli.http_middleware import Guard

    local = listen(Guard(web.app, None))
    for header in (
        {"Host": "localhost.example:8000"},
        {"Origin": "http://127.0.0.1:1"},
        {"Origin": "null"},
        {"Sec-Fetch-Site": "same-site"},
    ):
        problem(local.post("/a/add", json=ROPE, headers=header), 403)
    public = listen(Guard(web.app, b"token"))
    for wrong in (b"", b"Bearer", b"Bearer \xff", b"Basic token"):
        problem(public.post("/a/add", json=ROPE, headers={"Authorization": wrong}), 401)
    assert list(orders) == []
    own = {"Host": "[::1]:9000", "Origin": "http://[::1]:9000"}
    assert local.post("/a/add", json=ROPE, headers=own).status_code == 200
    allowed = {"Host": "shop.example", "Authorization": "bearer token"}
    assert public.get("/a/count", headers=allowed).json() == 1


@pytest.mark.slow
def test_a_request_that_the_command_gives_up_can_be_repeated(listen: Any) -> None:
    from paxos_ray.cli.http_middleware import ending_cleanly

    async def cancelled(scope: Any, *_: Any) -> None:
        if scope["type"] == "http":
            raise asyncio.CancelledError

    problem(listen(ending_cleanly(cancelled)).post("/a/add"), 503)
