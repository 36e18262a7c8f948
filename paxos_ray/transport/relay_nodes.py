"""Tells a client soon that its coordinator's node is cut off, while the deputy's is not."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from weakref import WeakKeyDictionary

from paxos_ray.lines.line import Line
from paxos_ray.transport.line_rpc import ECHO
from paxos_ray.transport.node_check import Port, measure_port, silent_ports

SILENCE_S = 0.02
"""After this time without an answer, the coordinator is asked for an echo. Its node is checked if
that takes as long again. In seconds."""

AGAIN_S = 0.2
"""The pause after a check, in seconds."""


class RelayNodes:
    """Used in the clients' event loop. `lost` is called when the node is cut off."""

    def __init__(self) -> None:
        self.lost: Callable[[], None] = lambda: None
        self._ports: WeakKeyDictionary[Line, Port | None] = WeakKeyDictionary()
        self._checking: asyncio.Task[None] | None = None

    async def meet(self, line: Line) -> None:
        """Measure how soon the node at the end of a new line answers."""
        self._ports[line] = await measure_port(line.address[:2])

    def look(self, coordinator: Line | None, deputy: Line | None) -> None:
        """Begin a check if the line to the coordinator is silent."""
        if coordinator is None or deputy is None or coordinator.silent_s < SILENCE_S:
            return
        port, other = self._ports.get(coordinator), self._ports.get(deputy)
        apart = coordinator.address[0] != deputy.address[0]
        if port and other and apart and (self._checking is None or self._checking.done()):
            self._checking = asyncio.create_task(self._check(coordinator, port, other))

    async def _check(self, line: Line, port: Port, other: Port) -> None:
        echoes: list[object] = []
        line.call(ECHO, b"", lambda *echo: echoes.append(echo))
        await asyncio.sleep(SILENCE_S)
        if not echoes and port in await silent_ports((port, other)) and not echoes:
            self.lost()
        await asyncio.sleep(AGAIN_S)
