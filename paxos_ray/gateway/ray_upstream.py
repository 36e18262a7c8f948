"""Finds an island on Ray, and keeps checking that the gateway can reach it."""

import asyncio
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any, override

from ray.exceptions import RayError

from paxos_ray.client.event_loop import in_thread, set_outcome
from paxos_ray.client.interfaces import CallFailed, ProcessLost
from paxos_ray.core.log import NOTHING
from paxos_ray.embedding.command_calls import Request
from paxos_ray.gateway.ray_channel import RayChannel
from paxos_ray.gateway.upstream import Channel, Upstream
from paxos_ray.machines.actors.calls import ALL_SUMMARIES
from paxos_ray.machines.actors.schema.answers import hosts_in
from paxos_ray.machines.level import OLDEST_SERVED
from paxos_ray.machines.replies import decode_replies
from paxos_ray.retry import spawn, within
from paxos_ray.transport.large_values import put_piece
from paxos_ray.transport.link import RayLink
from paxos_ray.transport.lookup import NoCoordinator, coordinator_of, identified
from paxos_ray.transport.older_releases import refuse_older_island
from paxos_ray.transport.ray_calls import unknown
from paxos_ray.wire import calls
from paxos_ray.wire.calls import Call
from paxos_ray.wire.codec import seal, unseal
from paxos_ray.wire.errors import (
    NotAdmitted,
    PaxosError,
    RayNotInitialised,
    StorageError,
    UpgradeNeeded,
    WrongSecret,
)
from paxos_ray.wire.reports import Progress
from paxos_ray.wire.requests import ReportActivity
from paxos_ray.wire.signing import NO_SECRET, Credentials

CHECK_INTERVAL_S = 1.0

UNREACHABLE_AFTER_S = 6.0
"""How long no call can succeed before the gateway sends its clients to other gateways."""

_NODE_CHECK_INTERVAL_S = 3.0
_EMPTY_READ = seal((NOTHING, 0.0, 0, seal([])))  # see `ReplicaReads`


class RayUpstream(Upstream):
    """The island on the cluster that this process is connected to.

    The gateway has a link but no `Client`, so it has no session that could end with its process.
    """

    def __init__(self, name: str, credentials: Credentials) -> None:
        super().__init__(name)
        self._credentials = credentials
        self._channel: RayChannel | None = None
        self._takes_clients = False
        self._known: set[str] = set()  # the citizens and hosts that have responded

    @override
    async def run(self) -> None:
        tasks = [asyncio.create_task(work) for work in (self._follow_island(), _watch_node())]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()

    async def _follow_island(self) -> None:
        while True:
            try:
                await self._serve(await in_thread(self._find))
            except RayNotInitialised:
                raise
            except (PaxosError, RayError, OSError, RuntimeError, ValueError) as error:
                if isinstance(error, NotAdmitted | UpgradeNeeded) and not self.is_checked.is_set():
                    raise
                self._report(str(error))
                await asyncio.sleep(CHECK_INTERVAL_S)

    @override
    async def open_channel(self) -> Channel:
        if self._channel is None or not self._takes_clients:
            raise ProcessLost(self.problem)
        return self._channel

    def _find(self) -> RayLink:
        try:
            coordinator = coordinator_of(self.name)
            try:
                peer = identified(self.name, coordinator, self._credentials)
            except WrongSecret:  # the island may have none
                peer = identified(self.name, coordinator, NO_SECRET)
                if not peer.credentials.root:
                    raise
        except NoCoordinator:
            raise unknown(self.name) from None
        link = RayLink(self.name, peer)
        refuse_older_island(link)
        return link

    async def _serve(self, link: RayLink) -> None:
        """Serve one incarnation of the island, and raise the reason why it has ended."""
        channel = self._channel = RayChannel(link)
        self._known = set()
        tasks = spawn(channel.relay.run()), spawn(self._check(channel))
        try:
            raise await channel.ended
        finally:
            self._channel = None
            self._takes_clients = False
            set_outcome(channel.closed, None, None)
            for task in tasks:
                task.cancel()

    async def _check(self, channel: RayChannel) -> None:
        loop = asyncio.get_running_loop()
        has_level = False  # clients assume `OLDEST_SERVED`. See `Client._check_level`
        progressed_at = loop.time()
        dismissed_at = -inf
        while True:
            sealed, progress = await asyncio.gather(
                _result(channel, calls.read(seal([ALL_SUMMARIES]))),
                _result(channel, calls.progress()),
            )
            if sealed is not None:
                answer = unseal(sealed)
                has_level = answer.level >= OLDEST_SERVED
                self._meet_hosts(channel, decode_replies(answer.replies)[0].value)
            if progress is not None:
                progressed_at = loop.time()
                self._meet_citizens(channel, progress)
            silent_s = loop.time() - max(progressed_at, channel.relay.answered_at)
            self._takes_clients = has_level and silent_s < UNREACHABLE_AFTER_S
            if not self._takes_clients:
                self._report(f"island {self.name!r} is not responding")
                _dismiss_clients(channel)
            elif loop.time() - channel.relay.succeeded_at < UNREACHABLE_AFTER_S:
                self._report(None)
            else:
                # This may be the minority's side of a partition. If no other gateway is better off,
                # the clients come back, so that they still receive `NoQuorum`.
                self._report(f"a majority of island {self.name!r} cannot be reached from here")
                if loop.time() - dismissed_at >= UNREACHABLE_AFTER_S:
                    dismissed_at = loop.time()
                    _dismiss_clients(channel)
            await asyncio.sleep(CHECK_INTERVAL_S)

    def _meet_hosts(self, channel: RayChannel, summaries: Any) -> None:
        if isinstance(summaries, dict):  # otherwise it describes an error
            for summary in summaries.values():
                for host in hosts_in(summary):
                    self._meet(channel, host.id, calls.request(*ReportActivity().plain()))

    def _meet_citizens(self, channel: RayChannel, progress: Progress) -> None:
        for id in progress.living:
            self._meet(channel, id, calls.look(_EMPTY_READ))

    def _meet(self, channel: RayChannel, id: str, call: Call[Any]) -> None:
        """Call a new process once, since Ray cannot look it up later if its head is down."""

        def done(_: Any, error: Exception | None) -> None:
            if isinstance(error, ProcessLost):
                self._known.discard(id)

        if id not in self._known:
            self._known.add(id)
            channel.send(Request.of(call, id), done)


async def _watch_node() -> None:
    """Use the node regularly, since a driver learns only then that its node has stopped.

    Ray usually terminates the process at that point. Otherwise, this raises `RayNotInitialised`.
    """
    while True:
        await asyncio.sleep(_NODE_CHECK_INTERVAL_S)
        try:
            await in_thread(put_piece, b"")
        except StorageError:
            pass  # the object store is full, so it is running
        except (RayError, OSError) as error:
            raise RayNotInitialised(
                f"this gateway's Ray node has stopped ({error}): start the gateway again once the "
                "node has rejoined the cluster"
            ) from None


def _dismiss_clients(channel: Channel) -> None:
    """Close the current connections. Their clients try the other gateways first."""
    set_outcome(channel.closed, None, None)
    channel.closed = asyncio.get_running_loop().create_future()


async def _result[R](channel: Channel, call: Call[R]) -> R | None:
    """Return a call's result, or None if it fails or is slow."""
    response: asyncio.Future[R] = asyncio.get_running_loop().create_future()
    channel.send(Request.of(call), partial(set_outcome, response))
    with suppress(CallFailed, PaxosError, TimeoutError):
        return await within(response, UNREACHABLE_AFTER_S / 2)
    return None
