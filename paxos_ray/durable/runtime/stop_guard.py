"""A host's role in stopping an embedded island: holding failures and draining work.

`program_stop` explains why failures are held. A held step still counts as running. A held message
pauses its actor's later messages, as any failed message does, while calls continue. For calls, see
`held_calls`.

While the host drains, it keeps its slots, but postpones steps, messages, and calls that might not
finish. It also leaves idle runs alone, because an activation could start a timeout that expires
before the restart. Hints from `host.turns.awaited` exempt the actors that running work or the
program itself is waiting for. A run whose timeout is already ticking keeps starting steps. See
`StepQueue.has_deadline`.
"""

import time
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain
from math import inf
from typing import Final

from paxos_ray.durable.data.protocol import ActorName
from paxos_ray.durable.host.slots import ActiveRun, Actor, Turn
from paxos_ray.durable.host.turns.turn_results import Outcome, TurnKind
from paxos_ray.durable.runtime.detached.attempt_watch import name_of
from paxos_ray.durable.runtime.detached.process_waits import awaited_runs_of
from paxos_ray.durable.runtime.held_calls import HeldCalls
from paxos_ray.durable.runtime.program_stop import NOTICE_DELAY_S, ProgramStop, describe
from paxos_ray.durable.runtime.shared_host import SharedHost
from paxos_ray.durable.workflows.journal import CANCEL, ERROR, NEXT_ATTEMPT, TIMER, Entry
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.system import real_time

_METHODS: Final = TurnKind.CALL, TurnKind.MESSAGE
_MESSAGES: Final = TurnKind.MESSAGE, TurnKind.START_BY_MESSAGE


@dataclass(slots=True)
class _HeldStep:
    entry: Entry
    failed_at: float
    is_logged: bool = False


@dataclass(slots=True)
class _HeldMessage:
    outcome: Outcome
    failed_at: float


class StopGuard:
    """Applies the shutdown state `stop` to one host. The methods acquire its lock themselves."""

    def __init__(self, stop: ProgramStop[StopGuard], shared: SharedHost) -> None:
        self.stop = stop
        self.released: dict[Turn, Outcome] = {}
        """Messages whose next turn returns their held outcome instead of calling the method."""
        self._group = shared.runner.name
        self._host = shared.host
        self._lock = shared.lock
        self._targets_of = shared.awaited_by
        self._turns = shared.host.turns
        self._steps = shared.host.turns.runs.steps
        self._held_steps: dict[Attempt, _HeldStep] = {}
        self._held_messages: dict[Turn, _HeldMessage] = {}
        self._awaited_turns: set[Turn] = set()  # by the grace period
        self._calls = HeldCalls(
            stop,
            shared,
            is_serving=lambda: self in stop.guards,
            is_awaited=lambda turn: turn in self._awaited_turns,
        )
        self._at_handover: list[Attempt | Turn] = []

    # -- failures, in any thread ----------------------------------------------------------------

    def hold_step(self, attempt: Attempt, entry: Entry) -> bool:
        """Hold a step's failure, or return False if the caller must report it immediately."""
        ran_here = not (attempt.is_detached or attempt.step.target.is_repeatable)
        needs_delay = entry.kind == ERROR and ran_here
        is_stopping = self.stop.holds_failures
        if attempt.is_over or not (is_stopping or needs_delay):
            return False
        if is_stopping:
            with self._lock:  # a timeout may fire before the next tick
                self._turns.runs.defers_mail = self._defers_mail
            self.stop.log_held(describe(self._group, attempt), entry.error)
        with self._lock:
            self._steps.suspend(attempt)
            self._held_steps[attempt] = _HeldStep(entry, real_time.monotonic(), is_stopping)
        return True

    def hold_turn(self, turn: Turn, outcome: Outcome) -> Outcome:
        """Hold a turn's outcome if needed and return it. Call in the turn's thread."""
        if turn.is_call and not self._calls.is_own(turn):
            return self._calls.hold(turn, outcome)
        if turn.kind not in _MESSAGES or outcome.error is None:
            return outcome
        if delay_s := self.stop.await_notice(turn):
            time.sleep(delay_s)
        if not self.stop.holds_failures or turn.is_cancelled:
            return outcome
        if self in self.stop.guards:
            self.stop.log_held(describe(self._group, turn), outcome.error)
        if turn.blame.counted:  # without a recorded outcome, it would count as a crash
            return outcome._replace(retry=True)
        with self._lock:
            held = outcome._replace(cause=outcome.cause or turn.cause)
            self._held_messages[turn] = _HeldMessage(held, real_time.monotonic())
        return outcome._replace(is_held=True)

    # -- in the event loop ----------------------------------------------------------------------

    def tick(self) -> None:
        """Bring the host in line with the shutdown state."""
        is_stopping = self.stop.holds_failures
        awaited = self.stop.awaited_by_program() if is_stopping else {}
        with self._lock:
            self._steps.defers_timeouts = is_stopping
            self._turns.holds_failures = is_stopping
            if self.stop.is_draining != self._steps.is_draining:
                self._set_draining(self.stop.is_draining)
            holds_s = {actor: awaited[name] for name in awaited if (actor := self._actor(name))}
            self._steps.awaited_by_program = set(holds_s)
            for actor in self._steps.awaited_by_program:
                self._host.awaited.hurry(actor, 1)
            self._release_steps(is_stopping, holds_s)  # they precede the deferred timers
            self._release_messages(is_stopping, holds_s)
            self._release_runs(is_stopping)
            if not is_stopping:
                self._calls.resume()
                return
            unlogged = [item for item in self._held_steps.items() if not item[1].is_logged]
        for attempt, held in unlogged:
            held.is_logged = True
            self.stop.log_held(describe(self._group, attempt), held.entry.error)

    def count_running(self) -> int:
        """Count the steps and turns that the grace period waits for.

        Later calls count only after `await_running_turns`, so busy clients cannot prolong it.
        """
        with self._lock:
            return self._steps.startable + len(self._working_steps()) + len(self._working_turns())

    def await_running_turns(self) -> None:
        """Make the grace period also wait for the turns that have started since it did."""
        with self._lock:
            self._awaited_turns.update(self._turns.scheduler.running)

    def is_recording(self) -> bool:
        """Return whether a step that finished during the drain has an uncommitted result."""
        with self._lock:
            finished = self._steps.finished_in_drain
            for actor in [actor for actor in finished if not _has_unrecorded_steps(actor)]:
                # Later calls to the actor must not change which commit is awaited.
                commit = finished[actor] = finished[actor] or actor.commit
                if actor.slot.forgotten or commit <= actor.slot.committed:
                    del finished[actor]
            return bool(finished)

    def has_open_run(self, name: ActorName) -> bool:
        """Return whether a run occupies the named actor in this host."""
        actor = self._actor(name)
        return actor is not None and actor.run is not None

    def awaited_by(self, name: ActorName) -> list[ActorName]:
        """Return the actors that the named actor is waiting for, if it is in this host."""
        with self._lock:
            actor = self._actor(name)
            if actor is None:
                return []
            if actor.run is not None and actor.run.is_blocked and actor.waits_for is None:
                # It waits for `max_runs`, so any other run may make space for it.
                slots = self._host.slots.values()
                others = (other for slot in slots for other in slot.actors.values() if other.run)
                return [ActorName(self._group, other.key) for other in others]
            work = [actor.turn] if actor.run is None else list(actor.run.attempts)
        return [target for each in work if each is not None for target in self._targets_of(each)]

    def _actor(self, name: ActorName) -> Actor | None:
        return self._host.actor(name.key) if name.group == self._group else None

    def longest_s(self, group: str, method: str) -> float:
        """Return the duration of a method's longest turn in this host, or 0. Needs no lock."""
        totals = self._turns.totals.get(method) if group == self._group else None
        return 0.0 if totals is None else totals.longest_s

    def is_committing(self) -> bool:
        """Return whether the host is awaiting a commit, after which it may report a failure."""
        with self._lock:
            return self._host.store.is_writing

    def awaited_by_steps(self) -> Iterator[ActorName]:
        """Yield the actors that running steps are waiting for."""
        with self._lock:
            attempts = self._working_steps()
        for attempt in attempts:
            yield from awaited_runs_of(attempt)

    def awaited_turns(self) -> list[Turn]:
        """Return the turns that the grace period waits for."""
        with self._lock:
            return self._working_turns()

    def note_handover(self) -> None:
        """Remember the unfinished work, because the host forgets the slots that it releases."""
        with self._lock:
            self._at_handover = self._unfinished()

    def interrupted(self) -> tuple[list[str], list[str]]:
        """Describe the steps, and the messages and calls, that the handover left unfinished."""
        with self._lock:
            left = filter(_was_left, self._at_handover)
            unfinished = dict.fromkeys([*left, *self._unfinished()])
        steps = [describe(self._group, work) for work in unfinished if isinstance(work, Attempt)]
        turns = [describe(self._group, work) for work in unfinished if isinstance(work, Turn)]
        return steps, turns

    # -- with the lock held ---------------------------------------------------------------------

    def _set_draining(self, is_draining: bool) -> None:
        self._steps.is_draining = is_draining
        self._steps.restart_ms = self.stop.restart_ms if is_draining else 0
        self._turns.postpones = self._postpones if is_draining else None
        self._awaited_turns = set(self._turns.scheduler.running if is_draining else ())
        slots = self._host.slots.values() if is_draining else ()
        actors = (actor for slot in slots for actor in slot.actors.values() if actor.run)
        self._steps.finished_in_drain = dict.fromkeys(actors, 0)

    def _postpones(self, turn: Turn) -> bool:
        """Return whether a ready turn must wait for the next worker, while the host drains."""
        actor = turn.actor
        if turn.kind not in _METHODS or actor.depth or actor.nested or turn.origin is not None:
            return False
        if not (turn.is_call or actor.calls):
            return True
        if self._turns.is_query(turn):  # an interrupted query has no effects
            return False
        times_s = (guard.longest_s(self._group, turn.method) for guard in self.stop.guards.copy())
        if self.stop.admits_call(max(times_s, default=0.0)):
            return False
        is_needed = any(map(self._calls.is_own, chain([turn], actor.queue)))
        return not (is_needed and self.stop.admits_own_calls())

    def _release_steps(self, is_stopping: bool, holds_s: dict[Actor, float]) -> None:
        for attempt, held in list(self._held_steps.items()):
            entry = self._entry_to_report(attempt, held, is_stopping, holds_s.get(attempt.actor))
            if entry is not None:
                del self._held_steps[attempt]
                if not attempt.is_left:
                    self._steps.report(attempt, entry)

    def _entry_to_report(
        self, attempt: Attempt, held: _HeldStep, is_stopping: bool, hold_s: float | None
    ) -> Entry | None:
        """Return None to keep holding a failure. `hold_s` is set if the program waits for it."""
        if attempt.is_over:
            return held.entry
        if not is_stopping:
            return held.entry if real_time.monotonic() - held.failed_at >= NOTICE_DELAY_S else None
        if hold_s is None:
            return None
        if attempt.is_detached:  # its own thread has already held it
            return held.entry
        return self.stop.awaited_entry(held.entry, attempt.began, held.failed_at, hold_s)

    def _release_runs(self, is_stopping: bool) -> None:
        runs = self._turns.runs
        runs.defers_mail = self._defers_mail if is_stopping else None
        deferred, runs.deferred = runs.deferred, {}
        for actor in deferred:
            if not actor.slot.forgotten:
                self._turns.advance(actor)

    def _defers_mail(self, actor: Actor, run: ActiveRun) -> bool:
        kinds = [turn.delivery.entry and turn.delivery.entry.kind for turn in run.mail]
        if CANCEL in kinds:
            return False
        if not (run.attempts or run.events):
            return self._steps.is_draining and not (actor.depth or NEXT_ATTEMPT in kinds)
        # A timeout must not replace a held failure, including a child's.
        if kinds[0] != TIMER:
            return False
        if actor in self._steps.awaited_by_program:
            return any(map(self._is_held, run.attempts))
        return self.stop.has_held_failures

    def _is_held(self, attempt: Attempt) -> bool:
        if attempt in self._held_steps:
            return True
        return attempt.is_detached and name_of(attempt) in self.stop.held_detached

    def _release_messages(self, is_stopping: bool, holds_s: dict[Actor, float]) -> None:
        for turn, held in list(self._held_messages.items()):
            is_needed = real_time.monotonic() - held.failed_at >= holds_s.get(turn.actor, inf)
            if turn.actor.turn is turn or (is_stopping and not is_needed):
                continue
            del self._held_messages[turn]
            if not turn.actor.slot.forgotten and turn in (turn.actor.paused or ()):
                self.released[turn] = held.outcome
                self._turns.resume_messages(turn.actor)

    def _working_steps(self) -> list[Attempt]:
        """Return the steps that are worth waiting for.

        A step that only waits for a call or a run loses nothing but time in a restart.
        """
        return [
            attempt
            for attempt in (*self._steps.running, *self._steps.stopped.deadlines)
            if not attempt.step.target.is_repeatable or self._steps.has_deadline(attempt.actor)
            if not self._is_held(attempt)
        ]

    def _working_turns(self) -> list[Turn]:
        running = self._turns.scheduler.running
        return [turn for turn in self._awaited_turns - self._calls.blocked if turn in running]

    def _unfinished(self) -> list[Attempt | Turn]:
        steps = (step for step in self._steps.running if not step.step.target.is_repeatable)
        turns = (turn for turn in self._turns.scheduler.running if turn.run is None)
        return [*steps, *turns, *self._calls.late_turns(), *self._held_messages]


def _has_unrecorded_steps(actor: Actor) -> bool:
    return actor.run is not None and bool(actor.run.unrecorded) and not actor.slot.forgotten


def _was_left(work: Attempt | Turn) -> bool:
    return work.is_left if isinstance(work, Attempt) else work.is_cancelled
