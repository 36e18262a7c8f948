"""A client's lines to its island's relays: the coordinator and its deputies.

A deputy is called only while the coordinator is unavailable, but it is then needed immediately,
so its line is opened in advance.
"""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from typing import Any

from paxos_ray.client.interfaces import ProcessEnded
from paxos_ray.core.position import Position
from paxos_ray.lines.line import Line
from paxos_ray.retry import Backoff, spawn, within
from paxos_ray.transport.failover import Failover
from paxos_ray.transport.line_rpc import WATCH, call_by_line, send_echo
from paxos_ray.transport.peer import Peer, forward_outcome, try_connect
from paxos_ray.transport.probes import RelayNodeProbe
from paxos_ray.transport.rpc import translate_error
from paxos_ray.transport.worker_process import process_tree
from paxos_ray.wire.reports import DeputyReport, Progress
from paxos_ray.wire.requests import ReportDeputy
from paxos_ray.wire.settings import DEPUTIES, DEPUTY

CHECK_AFTER_S = 0.5
"""How long to wait for a response before checking a line, and the interval between checks."""

ECHO_GRACE_S = 0.05
"""How much longer than a Ray call an echo may take."""

POLL_INTERVAL_S = 1.0
"""How often to check whether the deputy, or a dead coordinator's successor, has been found."""

REPLACED_CHECK_INTERVAL_S = 5.0

RECONNECT_DELAY_S = 0.1
MAX_RECONNECT_DELAY_S = 30.0
"""The backoff range after a failed attempt to open a line to the coordinator."""

MAX_RESTART_DELAY_S = 0.3
"""The maximum backoff once a line has been open, since a lost coordinator is back in a second."""

FIRST_LINE_TIMEOUT_S = 0.5
"""How long a worker's first session waits for the line. Without it, nobody watches the worker."""

_AskReport = Callable[[Peer], Awaitable[Progress | DeputyReport]]
"""Asks a relay, through Ray, for the report that contains its line address."""


async def _coordinator_report(coordinator: Peer) -> Progress:
    progress: Progress = await coordinator.progress.remote()
    return progress


async def _deputy_report(deputy: Peer) -> DeputyReport:
    return await deputy.request(ReportDeputy())


class RelayLines:
    """Maintains and checks the lines. Used on the clients' event loop.

    `failover` returns the current relays, and `connected` returns whether this process can still
    call them.
    """

    def __init__(self, failover: Callable[[], Failover], connected: Callable[[], bool]) -> None:
        self._failover = failover
        self._connected = connected
        self.node_probe = RelayNodeProbe()
        self._checked_at = float("-inf")
        self._found = {name: asyncio.Event() for name in DEPUTIES}
        self.session: Position | None = None
        """The argument of the last `report_session` call."""
        self._reported: dict[Line, Position] = {}
        self.first_attempt = asyncio.Event()
        """Set once the first line is open, or is no longer expected."""

    async def keep(self, on_lost: Callable[[], None]) -> None:
        """Keep the lines open. Calls `on_lost` when the coordinator appears to have exited."""

        def on_cut_off() -> None:
            failover = self._failover()
            if failover.relay is failover.coordinator:
                on_lost()

        self.node_probe.on_cut_off = on_cut_off
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._keep_coordinator_line(on_lost))
            for name in DEPUTIES:
                tasks.create_task(self._keep_deputy_line(name))

    async def _keep_coordinator_line(self, on_lost: Callable[[], None]) -> None:
        backoff, ended = Backoff(RECONNECT_DELAY_S, MAX_RECONNECT_DELAY_S), None

        async def on_closed(line: Line) -> None:
            """Report the coordinator as lost if its port refuses a new line. Ray takes longer."""
            backoff.max_s = MAX_RESTART_DELAY_S
            probe = await try_connect(line.address)
            if probe is None:
                on_lost()
            else:
                probe.close()

        while self._connected():
            coordinator = self._failover().coordinator
            if coordinator is ended:
                await asyncio.sleep(POLL_INTERVAL_S)
                continue
            try:
                await self._keep_line(coordinator, _coordinator_report, backoff, on_closed)
            except ProcessEnded:
                ended = coordinator

    async def _keep_deputy_line(self, name: str) -> None:
        backoff, found = Backoff(2 * POLL_INTERVAL_S, MAX_RECONNECT_DELAY_S), self._found[name]

        async def on_closed(_: Line) -> None:
            await asyncio.sleep(POLL_INTERVAL_S)

        while self._connected():
            deputy = self._failover().deputies.get(name)
            if deputy is None:
                found.clear()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(POLL_INTERVAL_S if name == DEPUTY else None):
                        await found.wait()
                continue
            try:
                await self._keep_line(deputy, _deputy_report, backoff, on_closed)
            except ProcessEnded:
                self._failover().on_deputy_ended(deputy)
                await asyncio.sleep(backoff.next_s())

    async def _keep_line(
        self,
        relay: Peer,
        ask_report: _AskReport,
        backoff: Backoff,
        on_closed: Callable[[Line], Awaitable[None]],
    ) -> None:
        """Keep a line open while `relay` is in use. Raises `ProcessEnded` if it has exited."""
        while self._is_in_use(relay):
            line = await self._connect(relay, ask_report)
            if line is None:
                await asyncio.sleep(backoff.next_s())
                continue
            backoff.reset()
            with relay.using(line):
                self.report_session(self.session)
                await self.node_probe.measure(line)
                # A replaced deputy may be silent.
                while self._is_in_use(relay) and not line.closed.done():
                    await asyncio.wait([line.closed], timeout=REPLACED_CHECK_INTERVAL_S)
            await on_closed(line)

    async def _connect(self, relay: Peer, ask_report: _AskReport) -> Line | None:
        """Open a line. Fetches the address each time, since Ray may have restarted the relay."""
        try:
            report = await ask_report(relay)
        except Exception as error:  # noqa: BLE001 - calls fall back to Ray
            if isinstance(translated := translate_error(error), ProcessEnded):
                raise translated from None
            return None
        line = None if report.line is None else await try_connect(report.line)
        self.first_attempt.set()
        return line

    def _is_in_use(self, relay: Peer) -> bool:
        """Return whether `relay` is still the client's coordinator or deputy."""
        failover = self._failover()
        return self._connected() and relay in (failover.coordinator, *failover.deputies.values())

    def report_session(self, session: Position | None) -> None:
        """Have the current relay, and no other, watch this session. See `DeadClients`."""
        tree = process_tree()
        if tree is None:
            return
        self.session = session
        relay = self._failover().relay
        wanted: dict[Line, Position] = {}
        if session is not None and relay.line is not None and WATCH in relay.line.methods:
            wanted[relay.line] = session
        if wanted == self._reported:
            return
        for line in self._reported | wanted:
            if not line.closed.done():
                arguments = tuple(wanted[line]) if line in wanted else None, tuple(tree)
                call_by_line(line, relay.credentials, WATCH, arguments, lambda *_: None)
        self._reported = wanted

    def defer_until_line(self, callback: Callable[[], None]) -> bool:
        """See `Link.defer_until_line`."""

        async def call_later() -> None:
            with contextlib.suppress(TimeoutError):
                await within(self.first_attempt.wait(), FIRST_LINE_TIMEOUT_S)
            self.first_attempt.set()
            callback()

        if self.first_attempt.is_set() or process_tree() is None:
            return False
        spawn(call_later())
        return True

    def check(self, silent_s: float) -> None:
        """Check the current relay's line and the coordinator's node if calls are stalled.

        `silent_s` is how long the oldest call has been pending, in seconds.
        """
        failover = self._failover()
        at_coordinator = failover.relay is failover.coordinator
        if silent_s >= CHECK_AFTER_S and time.monotonic() - self._checked_at >= CHECK_AFTER_S:
            self._checked_at = time.monotonic()
            _check_line(failover.relay, _coordinator_report if at_coordinator else _deputy_report)
        self.node_probe.refresh(failover.relay.line)
        deputies = failover.deputies
        for name, deputy in deputies.items():
            if deputy.line is None:
                self._found[name].set()  # the node probe needs a line to a deputy
        if at_coordinator and deputies:
            lines = [deputy.line for deputy in deputies.values() if deputy.line is not None]
            self.node_probe.check(failover.coordinator.line, *lines)


def _check_line(relay: Peer, ask_report: _AskReport) -> None:
    """Close a relay's line if it is broken.

    A line is broken if nothing gets through although Ray calls do, or if it leads to a different
    process than Ray calls do. The latter happens when Ray loses a coordinator and starts another
    while the first is still running.
    """
    line = relay.line
    if line is None:
        return
    echoed = send_echo(line)

    def close_if_broken(report: Progress | DeputyReport) -> None:
        # Behind large writes, an echo is late although other responses keep arriving.
        is_silent = not echoed.is_set() and line.silent_s >= CHECK_AFTER_S
        if report.line != line.address or is_silent:
            line.close()

    def done(report: Any, error: Exception | None) -> None:
        if error is None:
            asyncio.get_running_loop().call_later(ECHO_GRACE_S, close_if_broken, report)

    spawn(forward_outcome(ask_report(relay), done))
