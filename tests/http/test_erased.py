"""A request that is repeated after an erasure has no effect, and shows nothing."""

import json
from typing import Any

import pytest

LINE = {"article": "a rope for Elm Street 7"}


def test_a_repeated_request_is_gone(serve: Any, orders: Any) -> None:
    web = serve()
    requests = [
        ("/ann/add", {"line": LINE}, "call"),
        ("/ann/place", {"line": LINE, "signal": "go"}, "start"),
        ("/ann/runs/start/signals/approval", True, "signal"),
    ]
    for path, body, key in requests:
        web.post(path, json=body, headers={"Idempotency-Key": key}).raise_for_status()
    orders.erase("ann")
    for path, body, key in requests:
        response = web.post(path, json=body, headers={"Idempotency-Key": key})
        assert "Elm Street" not in response.text
        assert (response.status_code, response.json()["code"]) == (410, "ActorErased")
    assert "ann" not in orders and orders.runs() == []


@pytest.mark.slow
def test_an_event_stream_says_that_the_run_is_gone(web: Any, orders: Any) -> None:
    body = {"line": LINE, "signal": "go"}
    web.post("/ann/place", json=body, headers={"Idempotency-Key": "start"}).raise_for_status()
    with web.stream("GET", "/ann/runs/start/events") as response:
        orders.erase("ann")
        *_, event, data = filter(None, response.iter_lines())
    assert event == "event: gone"
    assert json.loads(data.removeprefix("data: "))["code"] == "UnknownRun"
    assert web.get("/ann/runs/start/events").status_code == 404
