"""Lets `paxos-ray http` go on when its island is launched again or restored.

The command must not exit instead. A supervisor would restart it, and it would then launch an empty
island under the name that an operator is about to restore.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from starlette.types import ASGIApp, Receive, Scope, Send

import paxos_ray
from paxos_ray.cli import secret
from paxos_ray.cli.output.render import say

POLL_INTERVAL_S = 2.0


@contextmanager
def reattaching(
    island: paxos_ray.Island, make_app: Callable[[paxos_ray.Island], ASGIApp]
) -> Iterator[ASGIApp]:
    """A context with an application that serves `island`, and then each later island of its name.
    It neither launches an island nor deploys a group."""
    app = make_app(island)
    stopped = threading.Event()

    async def serve(scope: Scope, receive: Receive, send: Send) -> None:
        await app(scope, receive, send)

    def poll() -> None:
        nonlocal island, app
        last_error = None
        while not stopped.wait(POLL_INTERVAL_S):
            if not _has_ended(island) or stopped.is_set():
                continue
            try:
                successor = secret.attach(island.name)
                app = make_app(successor)
            except paxos_ray.PaxosError as error:
                if str(error) != last_error:
                    say(f"Requests get 503 until the island is back: {error}", style="yellow")
                last_error = str(error)
            else:
                island = successor
                last_error = None
                say(f"The island {island.name} is served again.")

    threading.Thread(target=poll, name="paxos-ray reattach", daemon=True).start()
    try:
        yield serve
    finally:
        stopped.set()


def _has_ended(island: paxos_ray.Island) -> bool:
    try:
        island.objects()
    except paxos_ray.PaxosError as error:
        return isinstance(error, paxos_ray.IslandShutDown)
    return False
