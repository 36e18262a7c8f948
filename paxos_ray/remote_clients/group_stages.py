"""Asks an island's owner whether it runs the groups that a client or a command uses."""

import asyncio
import pickle
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from paxos_ray.client.event_loop import set_outcome
from paxos_ray.client.interfaces import ConnectionLost
from paxos_ray.embedding.command_calls import GROUP_STAGE, Stage
from paxos_ray.lines.line import Line
from paxos_ray.retry import spawn
from paxos_ray.system import real_time

SILENCE_S: Final = 2.5
"""How long a starting owner can be silent before its group counts as unchanged."""

_POLL_INTERVALS_S: Final = {Stage.EXPECTED: 0.02, Stage.DORMANT: 0.25}


class GroupStages:
    """Follows groups on each connection until they are `READY`. Runs in the event loop.

    Args:
        report: Called periodically with a group and its stage.
    """

    def __init__(self, report: Callable[[str, Stage], None]) -> None:
        self.unready_since: dict[str, float] = {}
        """When each group that is not known to be `READY` became unavailable."""
        self._report = report
        self._groups: set[str] = set()
        self._line: Line | None = None
        self._tasks: list[asyncio.Task[None]] = []

    def add(self, group: str) -> None:
        """Follow a group from now on."""
        if group not in self._groups:
            self._groups.add(group)
            self.unready_since[group] = real_time.monotonic()
            if self._line is not None:
                self._tasks.append(spawn(self._follow(self._line, group)))

    def connect(self, line: Line) -> None:
        """Ask a new owner about all groups."""
        if GROUP_STAGE in line.methods:
            self._line = line
            self._tasks = [spawn(self._follow(line, group)) for group in self._groups]

    def disconnect(self) -> None:
        """Stop asking, since the owner is gone."""
        self._line = None
        while self._tasks:
            self._tasks.pop().cancel()
        for group in self._groups:
            self.unready_since.setdefault(group, real_time.monotonic())

    async def _follow(self, line: Line, group: str) -> None:
        stage = None
        while stage is not Stage.READY:
            response = asyncio.get_running_loop().create_future()
            line.call(GROUP_STAGE, pickle.dumps(group), partial(_set_response, response))
            await asyncio.wait([response], timeout=SILENCE_S)
            while stage is not None and not response.done():
                self._report(group, stage)
                await asyncio.wait([response], timeout=_POLL_INTERVALS_S[stage])
            encoded = await response
            stage = Stage.READY if encoded is None else Stage(encoded)
            self._report(group, stage)
            if stage is not Stage.READY:
                await asyncio.sleep(_POLL_INTERVALS_S[stage])
        del self.unready_since[group]


def _set_response(response: asyncio.Future[Any], result: Any, error: Exception | None) -> None:
    if not isinstance(error, ConnectionLost):  # `disconnect` follows
        set_outcome(response, result, None)
