"""`runs ask` prints a reply, and `runs show` lists requests with their responses."""

import json
from typing import Any

import pytest

import paxos_ray
from paxos_ray.cli.commands.http import _parse_request
from paxos_ray.cli.exit_codes import Exit

pytestmark = pytest.mark.slow


class Tally:
    @paxos_ray.workflow
    async def count(self) -> None:
        total = 0
        while True:
            request = await paxos_ray.context().request("add")
            try:
                total += request.value
            except TypeError as error:
                request.fail(error)
            else:
                request.reply(total)


def test_a_run_can_be_queried_and_shows_its_responses(shop: Any, program: Any) -> None:
    shop.actors("tallies", Tally, hosts=1)["a"].count.options(run_id="r").start()

    def command(name: str, *arguments: Any) -> Any:
        return program("runs", name, "shop", "tallies", "a", "r", *arguments)

    asking = "ask", "add", -2, "--exact", "--idempotency-key", "first"
    assert command(*asking)[:2] == (0, "-2\n")
    assert json.loads(command(*asking, "--json").out)["value"] == -2
    failed = command("ask", "add", 2)
    assert failed.code == Exit.REFUSED
    assert "--exact" in failed.err
    assert command("ask", "other", "--timeout", 0.1).code == Exit.TIMEOUT
    shown = command("show", "--all").out
    assert "reply to add, after 0 ms: -2" in shown
    assert "failed request add, after 0 ms: TypeError" in shown


def test_the_types_of_a_served_request_are_optional() -> None:
    assert _parse_request("add=str,int") == ("add", (str, int))
    assert _parse_request("add") == ("add", (Any, Any))
