"""Detects and breaks cycles of durable actors that wait for each other's results.

Every cycle includes a call that is queued on an actor whose method is itself waiting. That actor's
host follows the wait-for graph from host to host. If two searches lead back through the same turns,
the cycle is real, and the queued call fails without running.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from contextlib import aclosing
from functools import partial
from typing import Final

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import set_outcome
from paxos_ray.durable.calling.port import call_store_async
from paxos_ray.durable.data.protocol import ActorName, Awaited, Origin
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.keys import decode_key, slot_of
from paxos_ray.machines.errors import CircularCall
from paxos_ray.wire import calls
from paxos_ray.wire.calls import Call
from paxos_ray.wire.requests import ReportWaits, Request

SUSPECT_AFTER_S: Final = 0.2
"""How long a method waits for another actor before the first check. The interval then doubles."""

MAX_ACTORS: Final = 1_000
"""The maximum number of actors that one search visits."""

_TIMEOUT_S: Final = 5.0


async def find_circle(client: Client, start: ActorName, origins: Iterable[Origin]) -> list[Origin]:
    """Return the turns in a cycle from `start` to the origin of one of its queued calls.

    `origins` lists where those calls came from. The result is empty if there is no cycle or a host
    does not respond.
    """
    return await _confirmed(partial(_search, client, start, frozenset(origins)))


async def is_waiting_for(client: Client, waiting: ActorName, awaited: ActorName) -> bool:
    """Return whether one actor's work waits in any way for another's, directly or indirectly.

    The runs of an actor wait for its current run. Returns False if a host does not respond.
    """

    async def search() -> list[Origin]:
        async with aclosing(follow_waits(client, [waiting], is_complete=True)) as waits:
            async for path, targets in waits:
                if awaited in targets:
                    return path
        return []

    return waiting == awaited or bool(await _confirmed(search))


async def _confirmed(search: Callable[[], Awaitable[list[Origin]]]) -> list[Origin]:
    """Return the path that two consecutive searches find, or an empty list."""
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            path = await search()
            # Hosts respond at different times, so one search may link waits that never overlapped.
            return path if path and path == await search() else []
    except Exception:  # noqa: BLE001 - the check is repeated later
        return []


def circle_error(circle: list[Origin]) -> CircularCall:
    """Return the error for the call that closes a cycle."""
    names = " -> ".join(f"{group}[{decode_key(key)!r}]" for group, key, _ in (*circle, circle[0]))
    return CircularCall(
        f"the call was not run because these actors wait for each other: {names}. Change one of "
        "them to use send instead"
    )


class HostFinder:
    """Calls actors' hosts, reading each group's routes only once."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._routes: dict[str, list[str]] = {}

    async def ask[A](self, actor: ActorName, call: Call[A]) -> A:
        """Call a method of the actor's host."""
        group, key = actor
        if group not in self._routes:
            self._routes[group] = await call_store_async(
                self._client, query_of(group, Store.routes)
            )
        host = self._routes[group][slot_of(key)]
        answer: asyncio.Future[A] = asyncio.Future()
        self._client.link.hosts.ask(host, *call, partial(set_outcome, answer))
        return await answer

    async def request[A](self, actor: ActorName, request: Request[A]) -> A:
        """Send a request to the actor's host and return the response."""
        answer: A = await self.ask(actor, calls.request(*request.plain()))
        return answer


async def follow_waits(
    client: Client, starts: Iterable[ActorName], is_complete: bool = False
) -> AsyncGenerator[tuple[list[Origin], list[ActorName]]]:
    """Search the wait-for graph breadth first.

    For each actor, yields the path of turns that leads to it, ending with its own turn, and the
    actors that this turn is waiting for. See `ReportWaits` for `is_complete`.
    """
    hosts = HostFinder(client)
    paths: dict[ActorName, list[Origin]] = {start: [] for start in starts}
    queue = deque(paths)
    while queue and len(paths) <= MAX_ACTORS:
        actor = queue.popleft()
        request = ReportWaits(key=actor.key, is_complete=is_complete)
        turn_id, targets = Awaited.parse(await hosts.request(actor, request))
        path = [*paths[actor], Origin(*actor, turn_id)]
        yield path, targets
        for target in targets:
            if target not in paths:
                paths[target] = path
                queue.append(target)


async def _search(client: Client, start: ActorName, origins: frozenset[Origin]) -> list[Origin]:
    async with aclosing(follow_waits(client, [start])) as waits:
        async for path, targets in waits:
            if start in targets and path[-1] in origins:
                return path
    return []
