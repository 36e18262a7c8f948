"""Where the citizens of an island are, for readers that use one citizen at a time and change to
another when that one does not answer or has trimmed what comes next."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable, Sequence
from typing import Any

from paxos_ray.client.event_loop import in_thread
from paxos_ray.client.interfaces import Link, ProcessLost
from paxos_ray.client.response import Response
from paxos_ray.core.position import Position

AVOIDED_S = 2.0
"""A citizen that did not answer is not called again for this time, in seconds."""

PATIENCE_S = 5.0
"""If some citizens do not say whether they have the next entries, a search for them lasts at least
this long, in seconds."""

_PAUSE_S = 0.02
_PAUSE_MOST_S = 0.5


async def result_of(process: Any, method: str, *arguments: Any, limit_s: float) -> Any:
    """Call a method of a process of the island, and wait for its result. Raises the errors of
    `link.Call`, and `TimeoutError` after `limit_s` seconds."""
    response: Response[Any] = Response()

    def done(result: Any, error: Exception | None) -> None:
        if error is None:
            response.set_result(result)
        else:
            response.set_error(error)

    process.ask(method, arguments, done)
    async with asyncio.timeout(limit_s):
        return await response


class CitizenDirectory:
    """The citizens' processes by id, and which citizens have not answered lately. Used in an event
    loop."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._processes: dict[str, Any] = {}
        self._avoided: dict[str, float] = {}  # id -> until when (monotonic time, s)

    async def ids(self) -> tuple[str, ...]:
        """The ids of all citizens; empty if they cannot be found out now."""
        return await in_thread(self._link.citizens)

    async def result_of(self, id: str, method: str, *arguments: Any, limit_s: float) -> Any:
        """Call a method of the citizen `id`, see `result_of`. Also raises `ProcessLost` if there is
        none, or it cannot be found out now."""
        if id not in self._processes:
            process = await in_thread(self._link.citizen, id)
            if process is None:
                raise ProcessLost(f"citizen {id} cannot be found")
            self._processes[id] = process
        return await result_of(self._processes[id], method, *arguments, limit_s=limit_s)

    def avoid(self, id: str) -> None:
        """The citizen `id` did not answer: do not call it for a while, then look it up again."""
        self._avoided[id] = time.monotonic() + AVOIDED_S
        self._processes.pop(id, None)

    def able(self, ids: Iterable[str]) -> list[str]:
        """Those of `ids` that can be called now."""
        now = time.monotonic()
        return [id for id in ids if self._avoided.get(id, 0.0) <= now]


class TrimSearch:
    """A search for a citizen that still has the next entries, after one has trimmed them."""

    def __init__(self) -> None:
        self._gone: dict[str, Position] = {}  # id -> the earliest position it can continue from
        self._since = 0.0

    @property
    def on(self) -> bool:
        """Whether a search is in progress."""
        return bool(self._gone)

    @property
    def earliest(self) -> Position:
        """The earliest position from which any citizen asked so far can continue."""
        return min(self._gone.values())

    def gone(self, id: str, earliest: Position) -> None:
        """The citizen `id` has trimmed the entries, and can only continue from `earliest`."""
        if not self._gone:
            self._since = time.monotonic()
        self._gone[id] = earliest

    def found(self) -> None:
        """End the search."""
        self._gone.clear()

    def left(self, ids: Iterable[str]) -> list[str]:
        """Those of `ids` that have not said that they trimmed the entries."""
        return [id for id in ids if id not in self._gone]

    def in_vain(self, all_ids: Sequence[str]) -> bool:
        """Whether to give up: all citizens have trimmed the entries, or some have not answered for
        long. `all_ids` is empty if the citizens cannot be found out now."""
        if all_ids and not self.left(all_ids):
            return True
        return time.monotonic() - self._since > PATIENCE_S


class Pause:
    """The pause between two attempts. It doubles each time until one succeeds."""

    def __init__(self) -> None:
        self._next_s = _PAUSE_S

    def next_s(self) -> float:
        """The length of the next pause in seconds."""
        now_s, self._next_s = self._next_s, min(2 * self._next_s, _PAUSE_MOST_S)
        return now_s

    def over(self) -> None:
        """An attempt succeeded: start again with the shortest pause."""
        self._next_s = _PAUSE_S
