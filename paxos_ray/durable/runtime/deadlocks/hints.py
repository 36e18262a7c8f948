"""Tells hosts which of their actors this host is waiting for. See `host.turns.awaited`."""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from paxos_ray.client.client import Client
from paxos_ray.durable.calling.port import call_store_async
from paxos_ray.durable.data.protocol import ActorName
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.errors import format_error
from paxos_ray.retry import spawn
from paxos_ray.wire.errors import PaxosError

INTERVAL_S: Final = 0.1
"""The minimum delay between rounds of hints."""


class Hints:
    """Sends hints to other hosts. Use only in the host's event loop.

    `awaited` returns the actors to prioritize, each with its depth.
    """

    def __init__(
        self,
        client: Client,
        awaited: Callable[[], Mapping[ActorName, int]],
        warn: Callable[[str], None],
    ) -> None:
        self._client = client
        self._awaited = awaited
        self._warn = warn
        self._round: asyncio.Task[None] | None = None
        self._unanswered: set[str] = set()  # keeps hints from piling up at a frozen host

    def tick(self) -> None:
        """Start a round if there are hints to send and the previous round has finished."""
        if (self._round is None or self._round.done()) and (awaited := self._awaited()):
            self._round = spawn(self._send_round(awaited))

    def close(self) -> None:
        """Cancel the current round."""
        if self._round is not None:
            self._round.cancel()

    async def _send_round(self, awaited: Mapping[ActorName, int]) -> None:
        by_group: dict[str, dict[str, int]] = {}
        for (group, key), depth in awaited.items():
            by_group.setdefault(group, {})[key] = depth
        for group, depths in by_group.items():
            try:
                await self._send(group, depths)
            except PaxosError:  # for example, an outage or a deleted group
                pass
            except Exception as error:  # noqa: BLE001 - other groups still need their hints
                self._warn(
                    f"a host cannot send priority hints to the actors {group!r}: "
                    f"{format_error(error)}"
                )
        await asyncio.sleep(INTERVAL_S)

    async def _send(self, group: str, depths: Mapping[str, int]) -> None:
        routes = await call_store_async(self._client, query_of(group, Store.routes))
        by_host: dict[str, dict[str, int]] = {}
        for key, depth in depths.items():
            by_host.setdefault(routes[slot_of(key)], {})[key] = depth
        for host, part in by_host.items():
            if host and host not in self._unanswered:
                self._client.link.hosts.ask(host, "hurry", (part,), partial(self._on_answer, host))
                self._unanswered.add(host)

    def _on_answer(self, host: str, _result: None, _error: Exception | None) -> None:
        """Record the host's response. Errors are ignored: the next round repeats the hint."""
        self._unanswered.discard(host)
