"""With `if_open`, a start over HTTP returns the actor's open run."""

from typing import Any

import pytest

import paxos_ray
from tests.http.answers import ROPE, problem
from tests.http.shop import Order

pytestmark = pytest.mark.slow

WAITING = {**ROPE, "signal": "approval"}
JOIN = {"place": "join"}


@pytest.fixture
def orders(paxos_island: Any) -> Any:
    return paxos_island.actors("orders", Order, hosts=1, max_waiting=16)


def place(web: Any, key: str = "", tenant: str = "acme", actor: str = "a", **body: Any) -> Any:
    headers = {"Idempotency-Key": key} if key else {}
    params = {"company": tenant}
    return web.post(f"/{actor}/place", json=WAITING | body, params=params, headers=headers)


def test_a_repeated_request_gets_the_run_that_it_joined(serve: Any, orders: Any) -> None:
    web = serve(if_open=JOIN)
    started = place(web).json()
    joined = place(web, "click")
    assert (joined.status_code, joined.json()) == (202, started)
    assert joined.headers["Location"] == started["url"]

    run = orders.run("a", started["id"])
    run.signal("approval", True)
    run.result()
    run.delete()
    assert place(web, "next").json()["id"] == "next"
    assert place(web, "click").json() == started
    problem(place(web, "click", signal="go"), 422)
    orders.erase("a")
    problem(place(web, "click"), 410)


def test_a_request_can_be_repeated_after_the_option_is_added(serve: Any) -> None:
    assert place(serve(), "click").json() == place(serve(if_open=JOIN), "click").json()


def test_a_tenant_joins_only_its_own_run_even_without_capacity(
    serve: Any, orders: Any, paxos_island: Any
) -> None:
    web = serve(if_open=JOIN, tenant=lambda company: company)
    queueing = serve(tenant=lambda company: company)
    place(queueing, actor="running")
    while place(queueing).is_success:
        paxos_island.advance(0)
    problem(place(web, actor="b"), 429)
    queued_only = serve(if_open={"place": "join_queued"}, tenant=lambda company: company)
    problem(place(queued_only, actor="running"), 429)
    assert place(queued_only).status_code == 202
    assert place(web).json()["id"] == orders.inspect("acme/a").run_id
    assert place(web, "own", tenant="bolt").json()["id"] == "own"


@pytest.mark.parametrize("if_open", ["join", {"add": "join"}, {"place": "skip"}])
def test_a_wrong_option_is_rejected(serve: Any, if_open: Any) -> None:
    with pytest.raises(paxos_ray.InvalidArgument, match="if_open"):
        serve(if_open=if_open)


@pytest.mark.parametrize(
    ("option", "expected"), [("--join", ["a", "a", "a"]), ("--join-queued", ["a", "b", "b"])]
)
def test_the_command_has_the_option(
    orders: Any,
    paxos_island: Any,
    listen: Any,
    monkeypatch: pytest.MonkeyPatch,
    option: str,
    expected: list[str],
) -> None:
    from paxos_ray.cli.app import app

    def serve(name: str, api: Any, *_: Any) -> None:
        _, make_app = api.load(is_embedded=True)
        web = listen(make_app(paxos_island, None))
        for key in "abc":
            ids.append(place(web, key).json()["id"])
            paxos_island.advance(0)

    ids = []
    monkeypatch.setattr("paxos_ray.cli.commands.http._serve_embedded", serve)
    words = "http shop orders tests.http.shop:Order --method=place --port=0 --embed=x"
    with pytest.raises(SystemExit, match="0"):
        app(args=[*words.split(), f"{option}=place"])
    assert ids == expected
