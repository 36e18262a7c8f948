"""Holds the failures of other processes' calls, which their clients resend to the next worker.

`program_stop` explains why failures are held, and why they may wait for `NOTICE_DELAY_S`. During
that delay a failure is *late*: its actor moves on to other clients' calls, because a failed call
changes nothing. If the program turns out to be stopping, the call runs again on the next start, so
its own client's later calls must not have started. They wait in `Turns`, as do all messages.

Once the program is stopping, a held call keeps its actor busy.
"""

import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from paxos_ray.client.event_loop import shared_loop
from paxos_ray.durable.host.slots import Actor, Turn
from paxos_ray.durable.host.turns.turn_results import Outcome, TurnKind
from paxos_ray.durable.runtime import program_stop
from paxos_ray.durable.runtime.program_stop import ProgramStop, describe
from paxos_ray.durable.runtime.shared_host import SharedHost
from paxos_ray.system import real_time

CALL_HOLD_S: Final = 5.0
"""The limit on the total time an actor's failed calls are held, since clients are waiting."""

_POLL_INTERVAL_S: Final = 0.02


@dataclass(slots=True)
class _LateCall:
    turn: Turn
    outcome: Outcome
    due: float
    is_logged: bool = False


class HeldCalls:
    """The held calls of one host.

    `is_serving` returns whether the host is still running, and `is_awaited` whether the grace
    period waits for a turn.
    """

    def __init__(
        self,
        stop: ProgramStop[Any],
        shared: SharedHost,
        is_serving: Callable[[], bool],
        is_awaited: Callable[[Turn], bool],
    ) -> None:
        self.blocked: set[Turn] = set()
        """The turns whose methods have returned, and whose threads are waiting here."""
        self._stop = stop
        self._shared = shared
        self._group = shared.runner.name
        self._is_serving = is_serving
        self._is_awaited = is_awaited
        self._late: dict[Actor, deque[_LateCall]] = {}
        self._held_since: dict[str, float] = {}  # keyed by actor key

    def is_own(self, turn: Turn) -> bool:
        """Return whether a turn is a call from this program, or from its methods and steps."""
        if turn.stream is None:
            return False
        is_nested = turn.origin is not None
        return is_nested or self._stop.is_own_caller(self._group, turn.stream.caller.id)

    def late_turns(self) -> Iterator[Turn]:
        """Yield the calls whose failures are late. Requires the lock."""
        return (late.turn for calls in self._late.values() for late in calls)

    def resume(self) -> None:
        """Reset `CALL_HOLD_S`, because the program is not stopping. Requires the lock."""
        self._held_since.clear()

    # -- in the turn's thread -------------------------------------------------------------------

    def hold(self, turn: Turn, outcome: Outcome) -> Outcome:
        """Return the failure of another process's call once it is safe to pass it to the host."""
        delay_s = self._stop.await_notice(turn)
        with self._shared.lock:
            if delay_s and _can_be_late(turn, outcome) and not self._stop.holds_failures:
                self._add(_LateCall(turn, outcome, real_time.monotonic() + delay_s))
                return outcome._replace(is_held=True)
            self.blocked.add(turn)
        try:
            if delay_s and not self._stop.holds_failures:
                time.sleep(delay_s)
            if self._must_hold(turn):
                self._stop.log_held(describe(self._group, turn), outcome.error or "")
                while self._must_hold(turn):
                    time.sleep(_POLL_INTERVAL_S)
        finally:
            with self._shared.lock:
                self.blocked.discard(turn)
        return outcome

    def _add(self, late: _LateCall) -> None:
        actor = late.turn.actor
        self._late.setdefault(actor, deque()).append(late)
        if not actor.late_streams:
            shared_loop().call_soon_threadsafe(self._release, actor)
        actor.late_streams += (late.turn.stream,)

    def _must_hold(self, turn: Turn) -> bool:
        stop = self._stop
        if turn.is_cancelled or not (stop.holds_failures and self._is_serving()):
            return False
        if stop.is_certain:
            return True
        actor = turn.actor
        now = real_time.monotonic()
        with self._shared.lock:
            held_s = now - self._held_since.setdefault(actor.key, now)
            if actor.depth or any(map(self.is_own, actor.queue)):
                return False
            if actor.calls:
                return held_s < program_stop.BRIEF_HOLD_S
            return held_s < CALL_HOLD_S or self._is_awaited(turn)

    # -- in the event loop ----------------------------------------------------------------------

    def _release(self, actor: Actor) -> None:
        """Record an actor's late failures in order, and come back for those that must wait."""
        calls = self._late[actor]
        has_more = True
        while has_more:
            late = calls[0]
            if wait_s := self._wait_s(late):
                shared_loop().call_later(wait_s, self._release, actor)
                return
            with self._shared.changing() as host:
                calls.popleft()
                actor.late_streams = actor.late_streams[1:]
                has_more = bool(calls)
                if not has_more:
                    del self._late[actor]
                if not late.turn.is_cancelled:  # otherwise it already has an outcome
                    host.turns.end(late.turn, late.outcome)
                elif not actor.slot.forgotten:
                    host.turns.advance(actor)

    def _wait_s(self, late: _LateCall) -> float:
        """Return when to look at a late call again, or 0 if its failure can be recorded."""
        turn = late.turn
        delay_s = late.due - real_time.monotonic()
        if delay_s > 0:
            return delay_s
        if turn.actor.turn is turn and not turn.is_cancelled:  # its thread has yet to finish it
            return _POLL_INTERVAL_S
        if not self._must_hold(turn):
            return 0.0
        if not late.is_logged:
            late.is_logged = True
            self._stop.log_held(describe(self._group, turn), late.outcome.error or "")
        return _POLL_INTERVAL_S


def _can_be_late(turn: Turn, outcome: Outcome) -> bool:
    """Return whether only its caller needs a failed turn's outcome."""
    is_plain = turn.kind is TurnKind.CALL and not (turn.actor.is_copy or turn.blame.counted)
    return is_plain and outcome.state is None
