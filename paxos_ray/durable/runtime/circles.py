"""Finds durable actors that wait for each other's results, and breaks the circle.

A circle has a call that waits in the queue of an actor whose method waits, too. The host of that
actor follows who waits for whom, from host to host. If it comes back twice by the same turns, the
circle is real, and the waiting call fails without having run.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterable
from functools import partial
from typing import Final

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import set_outcome
from paxos_ray.durable.protocol import ActorName, Awaited, Origin
from paxos_ray.machines.actors.keys import decode_key, slot_of
from paxos_ray.machines.errors import CircularCall
from paxos_ray.machines.values.paged_snapshot import Fields

SUSPECT_AFTER_S: Final = 0.2
"""A method that has waited for another actor for this time is checked, and again at doubling
intervals."""

MAX_ACTORS: Final = 1_000
"""The most actors that one search visits."""

_TIMEOUT_S: Final = 5.0


async def find_circle(client: Client, start: ActorName, origins: Iterable[Origin]) -> list[Origin]:
    """The turns in a circle from `start` to one of the `origins` of its waiting calls. Empty if
    there is none, or if a host does not answer."""
    wanted = frozenset(origins)
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            circle = await _search(client, start, wanted)
            if not circle:
                return []
            # The hosts answer at different times, so one search may join waits that never met.
            second_circle = await _search(client, start, wanted)
            return circle if circle == second_circle else []
    except Exception:  # noqa: BLE001 - it is checked again later
        return []


def circle_error(circle: list[Origin]) -> CircularCall:
    """The error for the call that closes a circle."""
    names = " -> ".join(f"{group}[{decode_key(key)!r}]" for group, key, _ in (*circle, circle[0]))
    return CircularCall(
        f"the call was not run, because these actors wait for each other: {names}. Let one of them "
        "use send instead"
    )


async def _search(client: Client, start: ActorName, origins: frozenset[Origin]) -> list[Origin]:
    """Search breadth first along the waits. `paths` has the turns that lead to each actor."""
    routes: dict[str, list[str]] = {}
    paths: dict[ActorName, list[Origin]] = {start: []}
    queue = deque([start])
    while queue and len(paths) <= MAX_ACTORS:
        actor = queue.popleft()
        group, key = actor
        if group not in routes:
            response = await client.read_async((group, "actors.routes", ()))
            routes[group] = await response
        host = routes[group][slot_of(key)]
        answer: asyncio.Future[Fields] = asyncio.Future()
        client.link.hosts.ask(host, "waits_for", (key,), partial(set_outcome, answer))
        turn_id, targets = Awaited.parse(await answer)
        turn = Origin(group, key, turn_id)
        path = [*paths[actor], turn]
        if start in targets and turn in origins:
            return path
        for target in targets:
            if target not in paths:
                paths[target] = path
                queue.append(target)
    return []
