"""Requests and checks that the tests of the router share."""

from typing import Any

from tests.http.shop import SECRET

ROPE = {"line": {"article": "rope"}}
JSON = {"Content-Type": "application/json"}
KEY = {"Idempotency-Key": "k"}


def problem(response: Any, status: int) -> dict[str, Any]:
    assert response.status_code == status, response.text
    assert response.headers["content-type"] == "application/problem+json"
    assert ("retry-after" in response.headers) == (status in (429, 503, 504, 507))
    assert SECRET not in response.text and "Traceback" not in response.text
    assert response.json()["status"] == status
    return response.json()


def start(web: Any, signal: str = "", article: str = "rope") -> str:
    body = {"line": {"article": article}, "signal": signal}
    assert web.post("/a/place", json=body, headers=KEY).status_code == 202
    return "/a/runs/k"
