"""Keeps one actor's CUDA error from failing the other actors in its process.

After an error such as a device-side assertion, every CUDA call in the process fails until it exits.
The first failure is recorded as usual, or its work would break one host after another. A host with
its own process withholds later failures, hands over its slots and exits. Unlike a crash, a handover
blames none of the work that runs again. A host in the user's process can only hold back messages.
"""

import asyncio
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import Final

from paxos_ray.client.event_loop import shared_loop
from paxos_ray.durable.host.handover import QUICK_S
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.turn_results import Outcome, TurnKind
from paxos_ray.durable.runtime.program_stop import describe
from paxos_ray.durable.runtime.shared_host import SharedHost
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.schema.run_rows import PAUSED

LEAVE_S: Final = 10.0
"""How long a host may take to hand over. Then it exits anyway, which counts as a crash."""

_MESSAGES: Final = TurnKind.MESSAGE, TurnKind.START_BY_MESSAGE
_POLL_INTERVAL_S: Final = 0.02

_failures = count()  # numbers the failures with a broken context, across the process's hosts


def is_cuda_broken() -> bool:
    """Return whether this process can no longer use CUDA. Never imports or initializes it."""
    cuda = sys.modules.get("torch.cuda")
    if cuda is None or not hasattr(cuda, "synchronize") or not cuda.is_initialized():
        return False
    try:
        cuda.synchronize()
    except Exception:  # noqa: BLE001 - the type depends on torch's version
        return True
    return False


class CudaGuard:
    """Checks the failures in one host. Call the methods without the host's lock.

    `can_exit` says whether the host has its own process.
    """

    def __init__(self, shared: SharedHost) -> None:
        self.can_exit = False
        self._shared = shared
        self._host = shared.host
        self._culprits: list[Turn | Attempt] = []  # the first to fail, and its possible callers

    def check_turn(self, turn: Turn, outcome: Outcome) -> Outcome:
        """Return the outcome to record, or block the turn's thread until the process exits."""
        has_failed = outcome.error is not None or (outcome.run and outcome.run.state == PAUSED)
        if not (has_failed and self._is_victim(turn)):
            return outcome
        if self.can_exit:
            threading.Event().wait()
        if turn.kind not in _MESSAGES:
            return outcome
        # Without a recorded outcome, a counted start would look like a crash.
        return outcome._replace(retry=True, is_held=not turn.blame.counted)

    def withholds(self, attempt: Attempt) -> bool:
        """Return whether a failed attempt must be left unreported, for the next host to repeat."""
        is_elsewhere = attempt.is_detached or attempt.step.target.is_remote
        if is_elsewhere or not self._is_victim(attempt) or attempt.is_over or not self.can_exit:
            return False
        with self._shared.lock:
            self._host.turns.runs.steps.suspend(attempt)
        return True

    def _is_victim(self, work: Turn | Attempt) -> bool:
        """Return whether other work broke CUDA before this failed. If this did, start leaving."""
        if not is_cuda_broken():
            return False
        if next(_failures) > 0:
            if isinstance(work, Turn) and work.kind is TurnKind.ACTIVATION:  # it records steps
                return not any(c.actor is work.actor and _is_open(c) for c in self._culprits)
            return work not in self._culprits
        self._culprits = [work]
        if isinstance(work, Turn) and work.origin is not None:
            with self._shared.lock:  # if its caller ran again, it would repeat the call
                running: list[Turn | Attempt] = [
                    *self._host.turns.scheduler.running,
                    *self._host.turns.runs.steps.running,
                ]
            self._culprits += [each for each in running if self._shared.awaited_by(each)]
        advice = "Restart the program. Until then, messages that fail will wait"
        if self.can_exit:
            advice = "The host is being replaced, and other work that fails will run again"
            asyncio.run_coroutine_threadsafe(self._leave(), shared_loop())
        runner = self._shared.runner
        runner.warn(f"CUDA is unusable since {describe(runner.name, work)} failed. {advice}")
        return False

    async def _leave(self) -> None:
        """Let the culprits finish, release all slots, and end the host."""
        with suppress(TimeoutError):
            async with asyncio.timeout(LEAVE_S):
                await self._until(lambda: not any(map(_is_open, self._culprits)))
                await asyncio.sleep(QUICK_S)  # a query's reply is lost with its slot
                with self._shared.changing() as host:
                    host.stop(drain_s=QUICK_S)
                await self._until(lambda: self._host.has_released_all)
        self._host.ended = RuntimeError("CUDA is unusable")
        self._shared.wake()

    async def _until(self, condition: Callable[[], bool]) -> None:
        while True:
            with self._shared.lock:
                if condition():
                    return
            await asyncio.sleep(_POLL_INTERVAL_S)


def _is_open(work: Turn | Attempt) -> bool:
    """Return whether the outcome of a turn or attempt has yet to be added to a commit."""
    if isinstance(work, Turn):
        return work in work.actor.slot.running
    run = work.actor.run
    return not work.is_over or (run is not None and work in run.unrecorded)
