"""Tells the deputy when to act for the coordinator, without waiting for Ray's health checks.

The deputy keeps one request open to the coordinator, which responds twice a second with a
*briefing*. If the briefings stop, the deputy finds out why:

* If a majority of the voters cannot reach the coordinator's node, the coordinator is lost.
* If the node responds, Ray is probably restarting the coordinator, so it gets more time.
* If only the deputy cannot reach the node, the coordinator is still doing its job. The deputy stays
  idle, because the two would otherwise remove each other's hosts and depose each other's leader.
"""

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable
from typing import Any

from ray.exceptions import RayError

from paxos_ray.client.event_loop import in_thread
from paxos_ray.client.interfaces import ProcessEnded
from paxos_ray.coordinator.relaying.witnesses import Verdict
from paxos_ray.retry import spawn
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.probes import PROCESS_TIMEOUT_S, process_answers, raylet_address
from paxos_ray.transport.ray_calls import find_named
from paxos_ray.transport.ray_internals import actor_record
from paxos_ray.transport.rpc import translate_error
from paxos_ray.wire import calls
from paxos_ray.wire.errors import NotAdmitted
from paxos_ray.wire.reports import RayAddress
from paxos_ray.wire.requests import (
    BRIEFING_INTERVAL_S,
    REQUEST,
    AskDeputy,
    BriefDeputy,
    Briefing,
    parse_request,
)
from paxos_ray.wire.settings import COORDINATOR
from paxos_ray.wire.signing import Credentials

SILENCE_S = 2 * BRIEFING_INTERVAL_S
"""How long after the last briefing the deputy investigates."""

RESTART_S = 10.0
"""How long a coordinator can be silent on a node that responds."""

MAX_RETRANSMISSION_S = 120.0
"""The longest that TCP waits before resending. Its backoff grows with the length of an outage."""

CHECK_INTERVAL_S = 0.5
_MIN_BRIEFING_INTERVAL_S = 0.05  # a changing island would otherwise send them continuously
_URGENT_INTERVAL_S = 0.01


class CoordinatorWatch:
    """Follows the coordinator of an island from its deputy.

    `ask_voters` has the voters probe an address. `on_briefing` is called after each briefing.
    """

    def __init__(
        self,
        island: str,
        credentials: Credentials,
        ask_voters: Callable[[RayAddress], Awaitable[Verdict]],
        on_briefing: Callable[[Briefing], None],
    ) -> None:
        self.briefing = Briefing(news=-1, node="", voters=(), hosts={})
        """The latest briefing."""
        self.must_notice_end: Callable[[], bool] = lambda: False
        """Returns whether `listen` must return within milliseconds of the coordinator's end."""
        self._island = island
        self._credentials = credentials
        self._ask_voters = ask_voters
        self._on_briefing = on_briefing
        self._heard = asyncio.Event()  # set by each briefing
        self._heard_at = -math.inf
        self._has_ended = False
        self._is_starting = False  # whether Ray is still creating the island's first coordinator
        self._coordinator: Any = None
        self._node = ""
        self._raylet: RayAddress | None = None  # the address of the coordinator's node
        self._locating: asyncio.Task[None] | None = None

    async def listen(self) -> None:
        """Receive briefings until the coordinator has exited permanently."""
        while not self._has_ended:
            try:
                await self._receive_briefing()
            except (RayError, NotAdmitted, OSError, RuntimeError) as error:
                cause = translate_error(error)
                self._has_ended = isinstance(cause, ProcessEnded | NotAdmitted)
                if not self._has_ended:
                    await self._pause(CHECK_INTERVAL_S)

    async def _pause(self, seconds: float) -> None:
        """Wait before the next request. Only a pending request reveals the coordinator's end."""
        await asyncio.sleep(_URGENT_INTERVAL_S if self.must_notice_end() else seconds)

    async def _receive_briefing(self) -> None:
        if self._coordinator is None:
            actor = await in_thread(find_named, COORDINATOR, self._island)
            if actor is None:  # the island is being shut down or recovered
                self._has_ended = True
                return
            self._coordinator = Peer(actor, self._credentials)
        self.briefing = await self._coordinator.request(BriefDeputy(news=self.briefing["news"]))
        self._is_starting = False
        self._heard_at = asyncio.get_running_loop().time()
        self._heard.set()
        self._on_briefing(self.briefing)
        if self.briefing["node"] != self._node:
            self._locate(self.briefing["node"])
        await self._pause(_MIN_BRIEFING_INTERVAL_S)

    async def forward(self, query: AskDeputy) -> Any:
        """Return the coordinator's response to a cheap query that changes nothing, or None.

        The client that asked may be behind a broken link. Gives up if the briefings stop.
        """
        if self._is_silent:
            return None
        request = parse_request(*query.arguments) if query.method == REQUEST else None
        if query.method == calls.survey.name and not query.arguments[0]:  # without digests
            call = self._coordinator.survey.remote(*query.arguments)
        elif request is not None and request.has_deputy:
            call = self._coordinator.request(request)
        else:
            return None
        response = asyncio.ensure_future(call)
        try:
            while not (response.done() or self._is_silent):
                await asyncio.wait([response], timeout=CHECK_INTERVAL_S)
            return response.result() if response.done() and not response.exception() else None
        finally:
            response.cancel()

    @property
    def _is_silent(self) -> bool:
        return asyncio.get_running_loop().time() - self._heard_at > SILENCE_S

    async def await_loss(self) -> dict[str, RayAddress]:
        """Wait until the coordinator is lost. Returns the hosts that have just ignored a probe."""
        clock = asyncio.get_running_loop().time
        while True:
            self._heard.clear()
            if await self._hears_within(SILENCE_S):
                continue
            silent_since = unexplained_since = clock()
            while not self._heard.is_set():
                verdict, suspects = await asyncio.gather(self._judge_node(), self._silent_hosts())
                if verdict is not None and verdict is not Verdict.LOST:
                    # Once the link works again, probes succeed long before a briefing arrives.
                    backoff_s = min(clock() - silent_since, MAX_RETRANSMISSION_S)
                    unexplained_since = clock() + backoff_s
                elif self._is_starting:
                    unexplained_since = clock()
                is_lost = verdict is Verdict.LOST or clock() - unexplained_since >= RESTART_S
                if is_lost and not self._heard.is_set():
                    return suspects
                await self._hears_within(CHECK_INTERVAL_S)

    async def await_return(self) -> None:
        """After `await_loss`, wait until the coordinator is back."""
        while not await self._hears_within(CHECK_INTERVAL_S):
            if await self._judge_node() is Verdict.REACHABLE:
                return

    async def _hears_within(self, limit_s: float) -> bool:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                await self._heard.wait()
        return self._heard.is_set()

    async def _judge_node(self) -> Verdict | None:
        """Return the voters' verdict on the coordinator's node, or None if it responds here."""
        self._locate()  # Ray may have restarted the coordinator elsewhere
        if self._raylet is None:
            return None
        asking = asyncio.ensure_future(self._ask_voters(self._raylet))
        try:
            return None if await process_answers(self._raylet, PROCESS_TIMEOUT_S) else await asking
        finally:
            asking.cancel()

    async def _silent_hosts(self) -> dict[str, RayAddress]:
        hosts = self.briefing["hosts"]
        probes = (process_answers(address, PROCESS_TIMEOUT_S) for address in hosts.values())
        answers = await asyncio.gather(*probes)
        return {id: hosts[id] for id, answer in zip(hosts, answers, strict=True) if not answer}

    def _locate(self, node: str = "") -> None:
        """Look up the address of the coordinator's node. Without `node`, ask Ray which it is.

        This runs in the background, because Ray's control service may be down too.
        """

        async def look_up() -> None:
            with contextlib.suppress(RayError, KeyError, OSError, RuntimeError):
                found = node
                if not found:
                    record = await actor_record(self._coordinator.actor)
                    found = record.node
                    self._is_starting = record.is_pending
                if found != self._node and (address := await raylet_address(found)):
                    self._node = found
                    self._raylet = address

        if self._coordinator is not None and (self._locating is None or self._locating.done()):
            self._locating = spawn(look_up())
