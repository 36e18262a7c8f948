"""A client that answers the calls of handles by a script."""

import asyncio
import threading
from types import SimpleNamespace
from typing import Any

from paxos_ray import Overloaded
from paxos_ray.client.home import IslandId
from paxos_ray.client.response import Response
from paxos_ray.client.session import ClientSession
from paxos_ray.core.position import Position
from paxos_ray.handles.locks import Lock
from paxos_ray.machines.level import LEVEL
from paxos_ray.transport import object_refs


class Island:
    """Answers calls by a script: pairs of a method and its result, in order. An exception is
    raised, and None leaves the call unanswered."""

    island = "scripted"
    island_id = IslandId(island)
    seen = Position(1, 1)
    level = LEVEL
    closed_by = None
    link: Any = SimpleNamespace(references=object_refs, has_real_time=False)

    def __init__(self, *script: tuple[str, Any]) -> None:
        self.core = self
        self.session: Any = ClientSession(Position(1, 0))
        self.script = list(script)
        self.has_capacity = True
        self.refusals = 0
        self.called: list[tuple[str, tuple[Any, ...]]] = []
        self.done = threading.Event()
        self.responses: list[Response[Any]] = []

    def write(
        self, operation: Any, patience_s: float | None = None, consistency: str = "linearizable"
    ) -> Response[Any]:
        assert consistency == "linearizable"
        if self.refusals:
            self.refusals -= 1
            raise Overloaded("no majority")
        _, method, arguments = operation
        scripted = self.script.pop(0)
        assert scripted[0] == method.partition(".")[2]
        self.called.append((scripted[0], arguments))
        response: Response[Any] = Response()
        self.responses.append(response)
        if isinstance(scripted[1], Exception):
            response.set_error(scripted[1])
        elif scripted[1] is not None:
            response.set_result(scripted[1])
        if not self.script:
            self.done.set()
        return response

    read = write

    async def write_async(self, operation: Any, patience_s: float | None = None) -> Response[Any]:
        if not self.has_capacity:
            self.has_capacity = True
            raise asyncio.CancelledError
        return self.write(operation)


def lock(island: Island) -> Lock:
    return Lock(island, "x")  # type: ignore[arg-type]
