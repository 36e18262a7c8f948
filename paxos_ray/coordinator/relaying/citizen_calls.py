"""Calls to an island's citizens, each with a timeout, and timers that adapt to the network."""

import asyncio
from collections import deque
from collections.abc import Awaitable
from typing import Any

from paxos_ray.coordinator.relaying.discovery import Discovery
from paxos_ray.coordinator.relaying.members import (
    LOST,
    CallLost,
    Done,
    FailureListener,
    Member,
    PendingAnswer,
)
from paxos_ray.core.patience import Patience
from paxos_ray.retry import spawn
from paxos_ray.transport.peer import forward_outcome

HUNG_TIMEOUT_S = 0.1
"""The timeout for a request to a hung citizen, in seconds."""

HUNG_REQUEST_INTERVAL_S = 1.0
"""The minimum time between requests to a hung citizen."""

MIN_BYTES_PER_S = 200_000
MAX_TRANSFER_S = 5.0
"""The slowest expected transfer rate, and the longest time allowed for a transfer.

After packet loss, a working connection can be this slow. A citizen that responds to probes is given
enough time to receive a pulse at this rate, up to the maximum.
"""

SAMPLES = 8
"""The round trip is the fastest of this many recent pulses, so a single pause does not count."""

MIN_ANNOUNCE_DELAY_S = 0.008
ANNOUNCE_ROUND_TRIPS = 2.5
"""A client's next write arrives one round trip after a commit, or two if it goes through a host."""

MIN_BUSY_S = 0.05
BUSY_ROUND_TRIPS = 4
"""The busy period must outlast the round in flight and the call's own round."""

TRANSFER_S = 0.2
"""How long a large pulse may take. The failure detector must not mistake it for a broken line."""


class PulseTimes:
    """Measures how long the leader's pulses take, so that a relay can adapt to the network.

    Only one round is in flight, so a pulse that merely announces a commit delays the next write by
    up to a round trip. The relay therefore waits for that write, which announces the commit too. On
    a slow network it has to wait longer, and each pulse has to carry more.

    `max_delay_s` limits `announce_delay_s`.
    """

    def __init__(self, max_delay_s: float) -> None:
        self._max_delay_s = max_delay_s
        self._recent_s = deque([0.0], maxlen=SAMPLES)
        self.announce_delay_s = MIN_ANNOUNCE_DELAY_S
        """How long to wait for another call before announcing a commit in an empty pulse."""
        self.busy_s = MIN_BUSY_S
        """How long after a client's call more calls are expected."""
        self.capacity_bytes = 0
        """How much the network delivers in `TRANSFER_S`, at the rate of the last pulse."""

    def note(self, took_s: float, size: int) -> None:
        """Record that a pulse of `size` bytes received all of its replies in `took_s` seconds."""
        self._recent_s.append(took_s)
        round_trip_s = min(self._recent_s)
        delay_s = min(ANNOUNCE_ROUND_TRIPS * round_trip_s, self._max_delay_s)
        self.announce_delay_s = max(MIN_ANNOUNCE_DELAY_S, delay_s)
        self.busy_s = max(MIN_BUSY_S, BUSY_ROUND_TRIPS * round_trip_s)
        # Some event loops count whole milliseconds.
        self.capacity_bytes = int(size * TRANSFER_S / max(took_s, 0.001))


class CitizenCalls:
    """Calls the citizens in `members` and any that `discovery` finds.

    `failures` is notified of calls without a result. The timeout is `limit_s` seconds, scaled by
    `patience`.
    """

    def __init__(
        self,
        members: dict[str, Member],
        discovery: Discovery,
        failures: FailureListener,
        limit_s: float,
    ) -> None:
        self._members = members
        self._discovery = discovery
        self._failures = failures
        self._limit_s = limit_s
        self.patience = Patience(limit_s)
        self._loop = asyncio.get_running_loop()

    def deliver(self, id: str, request: bytes, done: Done, is_urgent: bool = False) -> None:
        """Send a request to citizen `id`, and call `done` with its reply or `LOST`.

        An urgent request, such as a candidate's, never waits for a hung citizen. During that wait,
        a relay at the other end of a broken link would take the candidate's next pulse, and each
        relay would lose the one that only the other can deliver.
        """
        member = self._members.get(id)
        if member is None:
            spawn(self._find_and_deliver(id, request, done))
        elif is_urgent and member.hung_at is not None:
            done(LOST)
        else:
            self._deliver(member, request, done)

    async def _find_and_deliver(self, id: str, request: bytes, done: Done) -> None:
        self._deliver(await self._discovery.find(id), request, done)

    def _deliver(self, member: Member | None, request: bytes, done: Done) -> None:
        now = self._loop.time()
        if member is None or member.dead or member.stopped or now < member.bypassed_until:
            done(LOST)
            return
        if member.hung_at is not None:
            # Unanswered requests stay in memory, and grow with the citizen's backlog.
            if member.disk_hangs or now - member.probed_at < HUNG_REQUEST_INTERVAL_S:
                done(LOST)
                return
            member.probed_at, limit_s = now, HUNG_TIMEOUT_S
        else:
            size = len(request)
            self.patience.expect(size, now)
            member.transfer_until = now + min(size / MIN_BYTES_PER_S, MAX_TRANSFER_S)
            limit_s = self._limit_s * self.patience.stretch
        answer = PendingAnswer(member, done, self._failures, now, limit_s)
        member.citizen.submit("receive", (request,), answer.answered)

    def send(self, member: Member, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        """Call a citizen's method, over its line if possible.

        Calls `done` with the result or `LOST`.
        """
        limit_s = self._limit_s * self.patience.stretch
        answer = PendingAnswer(member, done, self._failures, self._loop.time(), limit_s)
        member.citizen.submit(method, arguments, answer.answered)

    async def by_line(self, member: Member, method: str, *arguments: Any) -> Any:
        """Call a method whose signature exists only on the citizen's line.

        Raises `CallLost` if there is no result or no line that serves the method.
        """
        if not member.on_line(method):
            raise CallLost
        results: asyncio.Queue[Any] = asyncio.Queue()
        self.send(member, method, arguments, results.put_nowait)
        if (result := await results.get()) is LOST:
            raise CallLost
        return result

    async def call[T](
        self,
        member: Member,
        awaitable: Awaitable[T],
        limit_s: float | None = None,
        owed: bool = True,
    ) -> T:
        """Await a call to a citizen for up to `limit_s` seconds and return its result.

        Raises `CallLost` if there is no result. If the citizen is dead, the others are notified. If
        it times out, it is marked as hung. Pass `owed=False` to prevent that when the timeout is
        shorter than the citizen promises.
        """
        future: asyncio.Future[Any] = self._loop.create_future()

        def done(result: Any) -> None:
            if not future.done():
                future.set_result(result)

        now = self._loop.time()
        limit_s = limit_s or self._limit_s * self.patience.stretch
        answer = PendingAnswer(member, done, self._failures, now, limit_s, owed)
        spawn(forward_outcome(awaitable, answer.answered))
        try:
            result: T = await future
        finally:
            answer.drop()
        if result is LOST:
            raise CallLost
        return result

    async def attempt[T](
        self, member: Member, awaitable: Awaitable[T], limit_s: float | None = None
    ) -> T | None:
        """Await a call to a citizen, returning None where `call` would raise `CallLost`.

        Exceeding an explicit `limit_s` does not mark the citizen as hung.
        """
        try:
            return await self.call(member, awaitable, limit_s, owed=limit_s is None)
        except CallLost:
            return None
