"""When a client opens and closes its line to the coordinator, or to the deputy."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray.client.interfaces import ProcessEnded
from paxos_ray.lines.line import Line, connect
from paxos_ray.lines.server import LineServer, Respond
from paxos_ray.transport import relay_lines
from paxos_ray.transport.line_rpc import ECHO, line_methods
from paxos_ray.transport.link import RayLink
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.relay_lines import RelayLines
from paxos_ray.wire.reports import DeputyReport, LineAddress
from paxos_ray.wire.signing import NO_SECRET
from tests.support.soon import until_async

SOON_S = 30.0


class Relay(Peer):
    """A relay that reports by Ray that it accepts lines at `address`. If it `echoes`, the
    echo comes before the report."""

    def __init__(self, id: str) -> None:
        super().__init__(SimpleNamespace(_actor_id=id.encode()), NO_SECRET)
        self.address: LineAddress | None = None
        self.asked: list[str] = []
        self.echoes = True
        self.progress = SimpleNamespace(remote=lambda: self._report("progress"))

    def request(self, request: Any) -> Any:
        return self._report(type(request).__name__)

    async def _report(self, method: str) -> DeputyReport:
        await until_async(lambda: not (self.echoes and self.line and self.line.busy))
        self.asked.append(method)
        return DeputyReport((), self.address)


@pytest.fixture(autouse=True)
def _soon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ray.is_initialized", lambda: True)
    monkeypatch.setattr(relay_lines, "ECHO_GRACE_S", 0.1)


@pytest.mark.parametrize("to", ["coordinator", "deputy"])
@pytest.mark.parametrize("fault", ["none", "late echo", "silent", "elsewhere"])
def test_a_line_is_closed_if_it_is_silent_or_leads_to_another_process(
    to: str, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_broken = fault in ("silent", "elsewhere")
    echoes = fault in ("none", "elsewhere")
    monkeypatch.setattr(Line, "silent_s", relay_lines.CHECK_AFTER_S if fault == "silent" else 0.0)

    def echo(argument: bytes, answer: Respond) -> None:
        if echoes:
            answer(argument, None)

    async def scenario() -> None:
        server = LineServer({ECHO: echo})
        coordinator, deputy = Relay("coordinator"), Relay("deputy")
        link = RayLink("rome", coordinator)
        relay = coordinator if to == "coordinator" else deputy
        link.failover.deputies, link.failover.relay = {"deputy": deputy}, relay
        link.failover.choose_relay = lambda *_: False  # type: ignore[method-assign]
        relay.line = line = await connect(await server.listen("127.0.0.1"), SOON_S)
        relay.address = line.address if fault != "elsewhere" else ("127.0.0.1", 1, b"another")
        relay.echoes = echoes
        link.fail_over(relay_lines.CHECK_AFTER_S, lost=False)
        await until_async(lambda: relay.asked)
        # The timers of an event loop run in order, however late they are.
        limit_s = SOON_S if is_broken else 2 * relay_lines.ECHO_GRACE_S
        await asyncio.wait((line.closed,), timeout=limit_s)
        assert line.closed.done() == is_broken
        assert relay.asked == ["progress" if to == "coordinator" else "ReportDeputy"]
        server.close()
        await until_async(lambda: line.closed.done() and not server.lines)

    asyncio.run(scenario())


class ServingRelay(Peer):
    """A relay with a real port. By Ray it reports the port's address, unless it has `ended`."""

    def __init__(self) -> None:
        super().__init__(SimpleNamespace(), NO_SECRET)
        self.ended = False
        self.progress = SimpleNamespace(remote=self._report)

    def request(self, request: Any) -> Any:
        return self._report()

    async def start(self) -> ServingRelay:
        self.server = LineServer(line_methods(NO_SECRET, {}))
        self.address = await self.server.listen("127.0.0.1")
        return self

    async def _report(self) -> DeputyReport:
        if self.ended:
            raise ProcessEnded
        return DeputyReport((), self.address)


def test_the_line_to_a_new_deputy_opens_without_waiting_for_a_poll(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(relay_lines, "POLL_INTERVAL_S", 3_600.0)

    async def scenario() -> None:
        coordinator, deputy = [await ServingRelay().start() for _ in range(2)]
        failover: Any = SimpleNamespace(coordinator=coordinator, relay=coordinator, deputies={})
        lines = RelayLines(lambda: failover, lambda: True)
        keeping = asyncio.create_task(lines.keep(lambda: None))
        await until_async(lambda: coordinator.line)
        failover.deputies = {"deputy": deputy}
        lines.check(0.0)
        await until_async(lambda: deputy.line)
        keeping.cancel()
        await until_async(lambda: not coordinator.server.lines and not deputy.server.lines)
        coordinator.server.close()
        deputy.server.close()

    asyncio.run(scenario())


def test_lines_follow_the_relays_and_a_lost_coordinator_is_reported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(relay_lines, "POLL_INTERVAL_S", 0.01)
    losses: list[None] = []

    async def scenario() -> None:
        first, successor, deputy = [await ServingRelay().start() for _ in range(3)]
        failover: Any = SimpleNamespace(coordinator=first, relay=first, deputies={})
        lines = RelayLines(lambda: failover, lambda: True)
        keeping = asyncio.create_task(lines.keep(lambda: losses.append(None)))
        await until_async(lambda: first.line)
        failover.deputies = {"deputy": deputy}
        await until_async(lambda: deputy.line)

        cut = {first.line, deputy.line}
        for line in (*first.server.lines, *deputy.server.lines):
            line.close()
        await until_async(lambda: {first.line, deputy.line}.isdisjoint({None, *cut}))
        assert not losses, "only the lines were lost"

        first.server.close()
        await until_async(lambda: losses)
        await first.start()  # Ray has restarted it, on another port
        await until_async(lambda: first.line and first.line.address == first.address)

        first.ended = True
        first.server.close()
        await until_async(lambda: len(losses) == 2)
        failover.coordinator = successor
        await until_async(lambda: successor.line)

        keeping.cancel()
        await until_async(lambda: not successor.server.lines and not deputy.server.lines)
        assert (successor.line, deputy.line) == (None, None)
        successor.server.close()
        deputy.server.close()

    asyncio.run(scenario())
