"""Defers work while the import of an application module is slow or temporarily failing.

A waiting run is paused, so it raises an alarm, occupies no thread, and can be moved. Its host
resumes it periodically, just as the slot's next owner would. A waiting message stays in its
mailbox.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from math import inf
from typing import Final

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.durable.calling.port import ask_island
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.failures import paused, with_misfit
from paxos_ray.durable.host.turns.turn_results import CALLS, Outcome, TurnKind
from paxos_ray.durable.workflows.journal import Misfit
from paxos_ray.machines.actors.calls import Store, change_of
from paxos_ray.machines.actors.schema.run_rows import PAUSED, RunKey
from paxos_ray.retry import Backoff
from paxos_ray.system import real_time
from paxos_ray.wire.errors import PaxosError

FIRST_DELAY_S: Final = 1.0
MAX_DELAY_S: Final = 30.0
"""The cap on the backoff between import attempts, which doubles from `FIRST_DELAY_S`."""

_RUNS_PER_CALL: Final = 100


class ImportPending(Misfit):
    """The import of an earlier version failed or is still in progress."""


@contextmanager
def untimed(turn: Turn) -> Iterator[None]:
    """Exclude the time spent in the `with` block from the turn's timeout."""
    used_s = real_time.monotonic() - turn.timed_from
    turn.timed_from = inf
    try:
        yield
    finally:
        turn.timed_from = real_time.monotonic() - used_s


class ImportWaits:
    """The work that is waiting for imports in a host of the group `name`."""

    def __init__(self, client: Client, name: str, alarm: Callable[[str], None]) -> None:
        self._client = client
        self._name = name
        self._alarm = alarm
        self._runs = asyncio.Queue[RunKey]()

    def put_off(self, turn: Turn, outcome: Outcome, why: str) -> Outcome:
        """Return the outcome for a turn that was missing a module. Call in the turn's thread."""
        if turn.kind is TurnKind.ACTIVATION:
            shared_loop().call_soon_threadsafe(self._runs.put_nowait, (turn.actor.key, turn.run_id))
            is_paused = outcome.run is not None and outcome.run.state == PAUSED
            # The method may have received the error instead of a value, so record nothing.
            return outcome if is_paused else with_misfit(turn, paused(why))
        if outcome.error is None or turn.kind in (*CALLS, TurnKind.COPY):
            return outcome
        self._alarm(f"a message has had to wait: {why}")
        return outcome._replace(retry=True)

    async def resume_runs(self) -> None:
        """Keep resuming paused runs. A run whose module is still missing is queued again."""
        backoff = Backoff(FIRST_DELAY_S, MAX_DELAY_S)
        clock = asyncio.get_running_loop().time
        while True:
            idle_since = clock()
            runs = [await self._runs.get()]
            if clock() - idle_since > MAX_DELAY_S:
                backoff.reset()
            await asyncio.sleep(backoff.next_s())
            runs += [self._runs.get_nowait() for _ in range(self._runs.qsize())]
            runs = sorted(set(runs))
            for start in range(0, len(runs), _RUNS_PER_CALL):
                some = runs[start : start + _RUNS_PER_CALL]
                with suppress(PaxosError):  # the actors were retired, or the host is stopping
                    await ask_island(self._client, change_of(self._name, Store.resume_runs, some))
