"""Tells hosts which of their actors the work of this host waits for: see `host.awaited`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from paxos_ray.client.client import Client
from paxos_ray.durable.protocol import ActorName
from paxos_ray.machines.actors.keys import slot_of

INTERVAL_S: Final = 0.1
"""The pause between two rounds of hints."""


class Hints:
    """`awaited` returns the actors to hurry, each with its depth."""

    def __init__(self, client: Client, awaited: Callable[[], Mapping[ActorName, int]]) -> None:
        self._client = client
        self._awaited = awaited
        self._unanswered: set[str] = set()  # hints must not pile up at a host that is frozen

    async def run(self) -> None:
        """Send hints until this is cancelled."""
        while True:
            await asyncio.sleep(INTERVAL_S)
            by_group: dict[str, dict[str, int]] = {}
            for (group, key), depth in self._awaited().items():
                by_group.setdefault(group, {})[key] = depth
            for group, depths in by_group.items():
                with suppress(Exception):  # the next round tries again
                    await self._send(group, depths)

    async def _send(self, group: str, depths: Mapping[str, int]) -> None:
        response = await self._client.read_async((group, "actors.routes", ()))
        routes: list[str] = await response
        by_host: dict[str, dict[str, int]] = {}
        for key, depth in depths.items():
            by_host.setdefault(routes[slot_of(key)], {})[key] = depth
        for host, part in by_host.items():
            if host and host not in self._unanswered:
                self._client.link.hosts.ask(host, "hurry", (part,), partial(self._on_answer, host))
                self._unanswered.add(host)

    def _on_answer(self, host: str, _result: None, _error: Exception | None) -> None:
        """Errors do not matter. The hosts of earlier releases lack the method."""
        self._unanswered.discard(host)
