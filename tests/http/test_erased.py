"""A request that is repeated after an erasure has no effect, and shows nothing."""

from typing import Any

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
