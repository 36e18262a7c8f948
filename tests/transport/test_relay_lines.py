"""When a client closes its line to the coordinator, or to the deputy."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray.lines.line import connect
from paxos_ray.lines.server import LineServer, Respond
from paxos_ray.transport import relay_lines
from paxos_ray.transport.line_rpc import ECHO
from paxos_ray.transport.link import RayLink
from paxos_ray.transport.peer import Peer
from paxos_ray.wire.reports import DeputyReport, LineAddress
from paxos_ray.wire.signing import NO_SECRET

SOON_S = 30.0


class Relay(Peer):
    """A relay that reports by Ray that it accepts lines at `address`."""

    def __init__(self, id: str) -> None:
        super().__init__(SimpleNamespace(_actor_id=id.encode()), NO_SECRET)
        self.address: LineAddress | None = None
        self.asked: list[str] = []

    async def _by_ray(self, method: str, arguments: tuple[Any, ...]) -> DeputyReport:
        self.asked.append(method)
        return DeputyReport((), self.address)


@pytest.fixture(autouse=True)
def _soon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ray.is_initialized", lambda: True)
    monkeypatch.setattr(relay_lines, "ECHO_GRACE_S", 0.1)


@pytest.mark.parametrize("to", ["coordinator", "deputy"])
@pytest.mark.parametrize("fault", ["none", "silent", "elsewhere"])
def test_a_line_is_closed_if_it_is_silent_or_leads_to_another_process(to: str, fault: str) -> None:
    def echo(argument: bytes, answer: Respond) -> None:
        if fault != "silent":
            answer(argument, None)

    async def scenario() -> None:
        server = LineServer({ECHO: echo})
        coordinator, deputy = Relay("coordinator"), Relay("deputy")
        link = RayLink("rome", coordinator)
        relay = coordinator if to == "coordinator" else deputy
        link.failover.deputy, link.failover.relay = deputy, relay
        link.failover.choose_relay = lambda *_: False  # type: ignore[method-assign]
        relay.line = line = await connect(await server.listen("127.0.0.1"), SOON_S)
        relay.address = line.address if fault != "elsewhere" else ("127.0.0.1", 1, b"another")
        link.fail_over(relay_lines.CHECK_AFTER_S, lost=False)
        await asyncio.wait((line.closed,), timeout=0.5 if fault == "none" else SOON_S)
        assert line.closed.done() == (fault != "none")
        assert relay.asked == ["progress" if to == "coordinator" else "known"]
        server.close()
        while server.lines or not line.closed.done():  # noqa: ASYNC110 - there is no event for this
            await asyncio.sleep(0.001)

    asyncio.run(scenario())
