"""Calls a host through a relay while the network between the caller and the host is broken.

Only calls that would go through Ray take the detour, so a working line costs nothing more. A broken
line is closed within about a second, and its calls then come here. If Ray leaves them unanswered,
the caller probes the host's process, which responds however busy it is. A host that ignores the
probe but responds to a relay is behind a broken link. If that link separates the relays, none of
them reaches both the caller and the host, so a citizen serves as the relay until one does.

A relay forwards each call unchanged. Calls may reach the host by both paths and in any order. That
is safe, because actor calls carry the caller's ID and sequence numbers, and a host's other methods
can be repeated.

After the repair, TCP's backoff can keep Ray's connection silent for minutes. The caller therefore
opens a new line as soon as a probe gets through. Only the methods that lines do not serve stay on
the detour until Ray responds.
"""

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple, override

from ray.exceptions import RayError

from paxos_ray.client.event_loop import in_thread, set_outcome
from paxos_ray.client.interfaces import CallFailed, ProcessLost
from paxos_ray.retry import Deadline, spawn, within
from paxos_ray.system.logs import log
from paxos_ray.transport.citizens import CitizenPeer, HostPeer
from paxos_ray.transport.line_rpc import ASK_HOST, Done
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.probes import PROCESS_TIMEOUT_S, own_ip_toward, process_answers
from paxos_ray.transport.ray_internals import actor_record, has_ray_client
from paxos_ray.wire.errors import PaxosError
from paxos_ray.wire.reports import RayAddress
from paxos_ray.wire.requests import ProbeProcess
from paxos_ray.wire.signing import Credentials

SILENCE_S = 1.5
"""How long Ray calls can go unanswered before the host is probed. A host holds them for 1 s."""

CHECK_INTERVAL_S = 0.5
"""The pause between checks of the paths to an unreachable host."""

ASK_CITIZENS_AFTER_S = 4.0
"""Citizens probe a host only if it is still being called this long after it fell silent.

A lost host is usually replaced by then, so its many callers do not keep the citizens busy.
"""

HEAD_START_S = 0.25
"""How long the relays are tried alone. A citizen has more urgent work than forwarding calls."""

_CITIZEN_TIMEOUT_S = 2 * PROCESS_TIMEOUT_S
_LINE_POLL_INTERVAL_S = 0.02


class Helpers(NamedTuple):
    """The processes that may reach a host when the caller cannot.

    Attributes:
        coordinator: Returns the coordinator.
        relays: Returns the relays that may forward calls, with the preferred one first.
        citizens: Returns a few citizens that may reach the host. It blocks while the head is down.
    """

    coordinator: Callable[[], Peer]
    relays: Callable[[], Sequence[Peer]]
    citizens: Callable[[], Sequence[CitizenPeer]]


@dataclass(eq=False)
class _Call:
    method: str
    arguments: tuple[Any, ...]
    done: Done
    relay: Peer | None  # None if it went through Ray


class DetouringPeer(HostPeer):
    """A caller's proxy for the host `id`. Used on the clients' event loop."""

    def __init__(self, id: str, actor: Any, credentials: Credentials, helpers: Helpers) -> None:
        super().__init__(actor, credentials)
        self.relay: Peer | None = None
        """The relay or citizen that forwards the calls, during a detour."""
        self._id = id
        self._helpers = helpers
        self._clock = asyncio.get_running_loop().time
        self._pending: dict[_Call, None] = {}  # the calls that did not take the line, oldest first
        self._called_at = 0.0  # when the latest of them was made
        self._has_answered = False  # whether Ray has delivered a response since the last check
        self._has_warned = False
        self._has_news = asyncio.Event()  # set by such a call, and when Ray reaches the host again
        self._watching: asyncio.Task[None] | None = None
        self._witnessing: asyncio.Task[None] | None = None

    @override
    def close(self) -> None:
        super().close()
        for task in filter(None, (self._watching, self._witnessing)):
            task.cancel()

    @override
    def _submit_without_line(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        relay = self.relay if self.relay and _forwards(self.relay) else None
        call = _Call(method, arguments, done, relay)

        def answered(result: Any, error: Exception | None) -> None:
            if relay is None and error is None:
                self._has_answered = True
            elif relay is not None and isinstance(error, CallFailed):  # the relay may have failed
                error = ProcessLost(str(error))
            if call in self._pending:  # otherwise it was resent
                del self._pending[call]
                done(result, error)

        self._pending[call] = None
        self._called_at = self._clock()
        self._has_news.set()
        if self._watching is None:
            self._watching = spawn(self._watch())
        if relay is None:
            super()._submit_without_line(method, arguments, answered)
        else:
            relay.ask(ASK_HOST, (self._id, method, arguments), answered)

    def _resend(self, calls: Sequence[_Call]) -> None:
        """Send pending calls again by the best path, and ignore their earlier copies' responses."""
        for call in calls:
            del self._pending[call]
            self.submit(call.method, call.arguments, call.done)

    async def _watch(self) -> None:
        """Check the host whenever Ray is silent, until no calls are pending."""
        if has_ray_client():  # the calls leave from the head, so a probe from here proves nothing
            return
        while True:
            self._has_answered, since = False, self._clock()
            await asyncio.sleep(SILENCE_S)
            if not self._has_answered and (address := await self._find_address()):
                if not await process_answers(address, PROCESS_TIMEOUT_S):
                    await self._bypass(address, since)
            if not self._pending:
                self._watching = None
                return

    async def _find_address(self) -> RayAddress | None:
        if self.introduction is not None:
            address: RayAddress | None = self.introduction.ray_address
            return address
        with contextlib.suppress(RayError, KeyError, OSError, RuntimeError):  # the head is down
            return (await actor_record(self.actor)).address
        return None

    async def _bypass(self, address: RayAddress, silent_since: float) -> None:
        """Keep the calls on a working path, if there is one, until Ray reaches the host again."""
        asking = spawn(self._ask_directly())
        searching, searched_at = spawn(self._try_citizens()), self._clock()
        witness_after = silent_since + ASK_CITIZENS_AFTER_S
        try:
            while not self._has_answered:
                self._has_news.clear()
                if searching.done() and self._called_at > searched_at:  # a lost host gets no calls
                    searching, searched_at = spawn(self._try_citizens()), self._clock()
                if asking.done():
                    asking = spawn(self._ask_directly())
                await self._check_paths(address)
                is_free = self._witnessing is None or self._witnessing.done()
                is_explained = self._has_warned or self.relay is not None
                if is_free and self._called_at >= witness_after and not is_explained:
                    witness_after = self._clock() + ASK_CITIZENS_AFTER_S
                    self._witnessing = spawn(self._ask_witnesses(address))
                await asyncio.sleep(CHECK_INTERVAL_S)
                if not (self._pending or self._has_answered):
                    await self._has_news.wait()
        finally:
            asking.cancel()
            searching.cancel()
        if self._has_warned:
            log.info("this process can reach host %s at %s again", self._id, address[0])
        had_detour, self.relay, self._has_warned = self.relay is not None, None, False
        if had_detour:  # the relay's node may be the next to fail
            self._resend(list(self._pending))

    async def _ask_directly(self) -> None:
        with contextlib.suppress(RayError, PaxosError):
            await self.introduce.remote()
            self._has_answered = True
            self._has_news.set()

    async def _check_paths(self, address: RayAddress) -> None:
        """Move the pending calls to a new line, or else to a relay that reaches the host."""
        if self.line is not None:
            self._resend([call for call in self._pending if call.method in self.line.methods])
        for relay in sorted(self._helpers.relays(), key=lambda relay: relay is not self.relay):
            if await self._reaches_host(relay, PROCESS_TIMEOUT_S):
                self._use(relay)
                break
        has_detour = self.relay is not None
        # This probe follows the relay's response, so a host that was merely frozen passes it.
        if await process_answers(address, PROCESS_TIMEOUT_S):
            self.open_line()
        elif has_detour:
            self._warn(address, "Its calls go through a relay until the link is repaired")

    async def _try_citizens(self) -> None:
        """Move the pending calls to a citizen that reaches the host, unless their path works."""
        await asyncio.sleep(HEAD_START_S)
        current = self.relay

        async def try_citizen(citizen: CitizenPeer) -> None:
            citizen.ask("introduce", (), lambda *_: None)  # any call opens the line
            deadline = Deadline(_CITIZEN_TIMEOUT_S)
            while citizen.line is None and not deadline.expired:  # noqa: ASYNC110
                await asyncio.sleep(_LINE_POLL_INTERVAL_S)
            if await self._reaches_host(citizen, _CITIZEN_TIMEOUT_S) and self.relay is current:
                self._use(citizen)

        if current is None or not await self._reaches_host(current, PROCESS_TIMEOUT_S):
            await asyncio.gather(*map(try_citizen, await in_thread(self._helpers.citizens)))
        elif self.relay is current:
            self._use(current)

    async def _reaches_host(self, relay: Peer, limit_s: float) -> bool:
        """Return whether the host responds to a call that `relay` forwards."""
        if not _forwards(relay):
            return False
        answer: asyncio.Future[Any] = asyncio.Future()
        relay.ask(ASK_HOST, (self._id, "introduce", ()), partial(set_outcome, answer))
        with contextlib.suppress(CallFailed, PaxosError, TimeoutError):
            self.introduction = await within(answer, limit_s)
            return True
        return False

    def _use(self, relay: Peer) -> None:
        self.relay = relay
        # Even the current relay missed the calls that were made while it had no line.
        self._resend([call for call in self._pending if call.relay is not relay])

    async def _ask_witnesses(self, address: RayAddress) -> None:
        """Warn if the host is alive although no relay forwards calls to it."""
        citizens = await in_thread(self._helpers.citizens)
        is_alive = False
        for probe in asyncio.as_completed([_probe_from(each, address) for each in citizens]):
            if is_alive := await probe:
                break
        if is_alive and not await process_answers(address, PROCESS_TIMEOUT_S):
            self._warn(address, "No relay can forward its calls, so they wait for the repair")

    def _warn(self, address: RayAddress, effect: str) -> None:
        if not (self._has_warned or self._has_answered):
            self._has_warned = True
            log.warning(
                "this process on the node at %s cannot reach host %s on the node at %s, although "
                "other nodes can. %s. Check the network between these two nodes",
                own_ip_toward(address),
                self._id,
                address[0],
                effect,
            )


def _forwards(relay: Peer) -> bool:
    """Return whether there is an open line over which a relay forwards calls to hosts."""
    return relay.line is not None and ASK_HOST in relay.line.methods


async def _probe_from(citizen: Peer, address: RayAddress) -> bool:
    """Return whether a citizen reaches the process at `address`. False if it cannot tell."""
    try:
        async with asyncio.timeout(_CITIZEN_TIMEOUT_S):
            return await citizen.request(ProbeProcess(address=address))
    except RayError, PaxosError, TimeoutError:
        return False
