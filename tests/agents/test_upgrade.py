"""A stored island of the oldest served release is upgraded while an application from source is in
use: with pinned runs of two versions, an agent that awaits approval, and HTTP request keys."""

import json
import shutil
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

import paxos_ray
from tests.agents.application import source
from tests.released.installed import LIMIT_S, SERVED, Packages, old_and_new
from tests.support.soon import until

pytestmark = [pytest.mark.slow, pytest.mark.ray]

PROGRAM = Path(__file__).with_name("desk_program.py")
DESK = """
    from desk import prices

    agent.instructions(lambda: f"A rope costs {prices.ROPE}")

    def charge(ropes):
        context().island.counter("charged").increment(ropes * prices.ROPE)
        return [ropes * prices.ROPE, paxos_ray.__version__]

    class Desk:
        def __init__(self):
            self.ropes = 0

        def add(self, ropes: int) -> int:
            self.ropes += ropes
            return self.ropes

        @paxos_ray.workflow(pinned=True)
        async def bill(self, ropes: int) -> list:
            charges = [await step(charge, ropes)]
            for _ in range(2):
                charges.append(await step(charge, await context().receive("more")))
            return charges

        @paxos_ray.workflow(pinned=True)
        async def ask(self, prompt: str) -> str:
            return await answer(prompt)
"""


def request(port, path, body=None, key=None):
    """The status and the JSON of the response to a POST, or to a GET if there is no body."""
    headers = {"Content-Type": "application/json"} | ({"Idempotency-Key": key} if key else {})
    with closing(HTTPConnection("127.0.0.1", port, timeout=LIMIT_S)) as connection:
        if body is None:
            connection.request("GET", path)
        else:
            connection.request("POST", path, json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, json.loads(response.read() or "null")


def test_an_application_continues_through_a_live_upgrade(tmp_path, provider):
    def load(client, price):
        package = tmp_path / "checkouts" / str(price) / "desk"
        package.mkdir(parents=True)
        (package / "__init__.py").write_text("")
        (package / "prices.py").write_text(f"ROPE = {price}")
        (package / "chat.py").write_text(source(DESK))
        client.ask(f"str(Desk := load({str(package.parent)!r}))")

    def post(path, body, key):
        status, value = request(old_port, path, body, key)
        assert status < 300, value
        sent.append(((path, body, key), (status, value)))

    def result(port, actor):
        status, run = request(port, f"/{actor}/runs/open?wait_s=60")
        assert (status, run["state"]) == (200, "completed"), run
        return run["result"]

    sent = []
    deploy = "str(group := island.actors('desks', Desk, source=True, hosts=1))"
    charged = "island.counter('charged').value()"
    packages = Packages(tmp_path, SERVED)
    with old_and_new(packages) as (old, new):
        for client in (old, new):
            client.ask(f"globals().update(runpy.run_path({str(PROGRAM)!r}))")
        storage = str(tmp_path / "storage")
        old.ask(f"str(island := paxos_ray.launch('shop', 3, storage={storage!r}, progress=False))")
        load(old, 10)
        old.ask(deploy)
        old_port = old.ask("serve(group, Desk)")
        post("/cart/add", {"ropes": 2}, "first")
        post("/ann/bill", {"ropes": 1}, "open")
        post("/ann/runs/open/signals/more", 2, "more")
        post("/chat/ask", {"prompt": "refund"}, "open")
        approval = old.ask(
            "next(item.value['id'] for item in group.run('chat', 'open').follow(timeout_s=LIMIT_S)"
            " if not item.is_reset and item.value['type'] == 'approval')"
        )
        until(lambda: old.ask(charged) == 30)
        load(old, 100)
        old.ask(deploy)
        post("/bob/bill", {"ropes": 1}, "open")
        post("/bob/runs/open/signals/more", 2, "more")
        until(lambda: old.ask(charged) == 330)

        packages.upgrade()
        shutil.rmtree(tmp_path / "checkouts")
        new.ask("str(island := paxos_ray.attach('shop'))")
        new.ask("str(island.renew(timeout_s=LIMIT_S, progress=False))")
        load(new, 1_000)
        check = "paxos_ray.check_runs(island.actors('desks'), Desk, source=True)"
        assert new.ask(f"{check}.has_passed")
        new.ask(deploy)
        new_port = new.ask("serve(group, Desk)")

        for port in (new_port, old_port):
            for arguments, answer in sent:
                assert request(port, *arguments) == answer, arguments
            assert request(port, "/cart/add", {"ropes": 3}, "first")[0] == 422
        assert request(new_port, "/cart/add", {"ropes": 1}, "second") == (200, 3)

        for actor, price, port in (("ann", 10, new_port), ("bob", 100, old_port)):
            assert request(port, f"/{actor}/runs/open/signals/more", 3, "last")[0] == 204
            assert result(port, actor) == [
                [price, SERVED],
                [2 * price, SERVED],
                [3 * price, paxos_ray.__version__],
            ]
        assert new.ask(charged) == 660
        request(new_port, "/cy/bill", {"ropes": 1}, "open")
        until(lambda: new.ask(charged) == 1_660)

        approved = {"id": approval, "approved": True}
        assert request(new_port, "/chat/runs/open/signals/approval", approved)[0] == 204
        assert result(new_port, "chat") == "Done: paid"
        assert old.ask("island.counter('refunded').value()") == provider.integer
        instructions = [each["messages"][0]["content"] for each in provider.requests]
        assert instructions == ["A rope costs 10"] * 2
