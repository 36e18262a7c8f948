"""Decides when each step attempt may start on a host, and delivers its outcome to its run.

An attempt arrives once the activation that requested it is committed. It may then have to wait for
a thread (`step_threads`), for its run's stopped attempts (`stopped_attempts`), for a handover to
end, or for space on the island. The host's driver calls the step's function. The outcome becomes a
run event, which the next activation adds to the journal.
"""

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from math import inf
from typing import Final

from paxos_ray.durable.host.slots import ActiveRun, Actor
from paxos_ray.durable.host.steps.step_threads import StepThreads, StepTimes
from paxos_ray.durable.host.steps.stopped_attempts import StoppedAttempts
from paxos_ray.durable.host.turns.turn_control import TurnControl
from paxos_ray.durable.workflows.journal import (
    FAILED_ATTEMPT,
    PROGRESS,
    PUT_BACK,
    RESULT,
    STARTED,
    Entry,
    PackedProcess,
)
from paxos_ray.durable.workflows.steps import Attempt, Event, error_entry, late_entry
from paxos_ray.machines.errors import TurnCancelled
from paxos_ray.wire.errors import TimedOut

OUTAGE_S = 3.0
"""How long a host can go without a response about a detached attempt before assuming an outage.

The attempt's process may have been unable to reach the island too, so its no-progress timer
restarts.
"""

MANY_STEPS: Final = 100
"""The number of in-progress steps at which a run batches their results until the next tick.

Otherwise each result would cost an activation and a commit. Results are not batched if the run
keeps starting new steps, the step has a limit, or the slot is about to move. If the host dies in
the meantime, the step runs again, as with any uncommitted result.
"""

_RAY_TASK_ADVICE: Final = (
    ". That includes any time in which Ray has waited for resources, or for a busy actor. To limit "
    "only the running time, use step.options(detached=True, ray_options=...) with a plain function"
)


class StepQueue:
    """The queue of step attempts that a host's driver executes.

    Take an attempt with `next` and call its function in a thread. Then call `finish` and, if there
    is something to await, call `report` later. See `StoppedAttempts` for `note`.
    """

    def __init__(self, turns: TurnControl, note: Callable[..., None]) -> None:
        self._code = turns.code
        self._permits = turns.store.permits
        self._advance = turns.advance
        self._handovers = turns.handovers
        self._note = note
        self.stopped = StoppedAttempts(turns, note, self.add)
        self.now = 0.0
        self.is_island_full = False
        self.is_draining = False
        """Whether an embedded island is in its grace period, in which only awaited work starts."""
        self.defers_timeouts = False
        """Whether the embedding program is stopping, which may be why steps and messages hang."""
        self.awaited_by_program: set[Actor] = set()
        """The actors that the stopping program waits for. Their steps still time out."""
        self.restart_ms = 0.0
        """While draining, the time by which the island is expected to be running again."""
        self.finished_in_drain: dict[Actor, int] = {}
        """Actors with results to commit before the stop, each with its batch number once known."""
        self.running: dict[Attempt, None] = {}
        self.postponed: list[Attempt] = []
        """The attempts that cannot start yet.

        Either their slot or run is moving, or the island is full or draining.
        """
        self.abandoned: set[Attempt] = set()
        """The attempts that were stopped but still occupy a thread."""
        self.collecting: dict[Actor, None] = {}
        """The actors whose runs have batched, undelivered results. See `MANY_STEPS`."""
        self.behind_callees: dict[Attempt, float] = {}
        """The undos that may have an `awaited_callee`, and when each started waiting."""
        self.reading_callees: dict[Attempt, None] = {}
        """The undos that are reading their `detached_callees`, or are waiting for them."""
        self.threads = StepThreads()
        self.times = StepTimes()
        # Attempts that need a thread only briefly, or have already reserved one. See `_note_start`.
        self._brief: deque[Attempt] = deque()
        self._limited: dict[Attempt, None] = {}  # the running attempts that have a timeout

    @property
    def startable(self) -> int:
        """The approximate number of attempts that can start now. Zero only if none can."""
        threads_for_brief = 1 if self._brief else 0
        return threads_for_brief + self.threads.startable

    @property
    def needs_ticks(self) -> bool:
        """Whether `tick` has, or may soon have, something to do."""
        is_waiting = self.startable or self.postponed or self.collecting or self.stopped.deadlines
        return bool(self.running or is_waiting or self.behind_callees)

    def add(self, attempts: Iterable[Attempt]) -> None:
        """Queue attempts once the activation that requested them is committed."""
        for attempt in attempts:
            attempt.is_following = attempt.follows_process
            if attempt.awaited and not attempt.is_over:
                self.behind_callees.setdefault(attempt, self.now)
                self.reading_callees.pop(attempt, None)
            if attempt.refusal is not None:
                if not attempt.is_over:
                    self.report(attempt, attempt.refusal)
            elif attempt.follows_process:
                attempt.follows_process = False
                self._code.await_processes(attempt)
            elif attempt.step.blocks and not attempt.is_detached:
                self.threads.add(attempt, attempt.actor.depth)
            else:
                self._brief.append(attempt)

    def release_permit(self, attempt: Attempt) -> None:
        """Let others use the permit of an attempt that must wait. It is put back afterward."""
        if attempt.permit:
            self._permits.give_back(attempt)
            attempt.refusal = Entry(PUT_BACK, attempt.step.key)

    def adopt(self, attempt: Attempt) -> None:
        """Track a detached attempt from before a replay.

        The attempt may already be running, so it is never held back.
        """
        if attempt.awaited:
            self.behind_callees[attempt] = self.now
        self._begin(attempt)
        self._brief.append(attempt)

    def next(self) -> Attempt | None:
        """Return the next attempt to start, or None."""
        while self.startable:
            attempt = self._brief.popleft() if self._brief else self.threads.take()
            if attempt.is_adopted:
                return attempt
            if not self._admit(attempt):
                self.threads.remove(attempt)
                continue
            if attempt.step.notes_start:
                self._note_start(attempt)
                continue
            self._begin(attempt)
            return attempt
        return None

    def finish(self, attempt: Attempt, entry: Entry | None, time_s: float = 0.0) -> None:
        """Release an attempt's thread. `entry` is the outcome, or None if it is still pending."""
        self.threads.remove(attempt)
        self.abandoned.discard(attempt)
        if entry is not None:
            self.report(attempt, entry)

    def report(self, attempt: Attempt, entry: Entry) -> None:
        """Deliver an attempt's outcome, or part of its output, to its run."""
        can_wait = entry.kind == RESULT and not attempt.permit
        if attempt.permit and entry.kind not in PROGRESS:
            self._permits.give_back(attempt)
        if attempt.is_over:  # it was stopped, or has timed out
            if entry.kind not in PROGRESS:
                self.stopped.end(attempt, entry)
            return
        attempt.last_progress = self.now
        attempt.reports += 1
        if entry.kind == RESULT and not attempt.is_detached:
            self.times.add(attempt.method, self.now - attempt.began)
        if entry.kind == RESULT and (overtaker := attempt.step.overtaker):
            self._code.report_overtaken(attempt, overtaker)
        run = attempt.actor.run
        run.events.append(Event(entry, attempt))
        if entry.kind not in PROGRESS:
            if attempt.refusal is None:  # a rejected attempt never ran, so has no late outcome
                run.unrecorded[attempt] = entry
                if self.is_draining:
                    self.finished_in_drain[attempt.actor] = 0
            self._remove(attempt)
        if can_wait and len(run.attempts) >= MANY_STEPS and not run.has_begun_steps:
            self.collecting[attempt.actor] = None
        else:
            self.collecting.pop(attempt.actor, None)
            self._advance(attempt.actor)

    def suspend(self, attempt: Attempt) -> None:
        """Free the permit and cancel the timeouts of an attempt whose failure is reported later."""
        self._limited.pop(attempt, None)
        if attempt.permit:
            self._permits.give_back(attempt)

    def has_deadline(self, actor: Actor) -> bool:
        """Return whether the actor's run could time out if its steps waited for the restart."""
        return actor.run is not None and 0 < actor.run.wake_ms <= self.restart_ms

    def pass_on_results(self) -> None:
        """Deliver batched results by advancing the actors in `collecting`."""
        while self.collecting:
            actor, _ = self.collecting.popitem()
            if not actor.slot.forgotten:
                self._advance(actor)

    def note_saved(self, attempt: Attempt) -> None:
        """Record that an attempt's checkpoint was committed."""
        attempt.last_progress = self.now
        attempt.note_saved()

    def observe(self, attempt: Attempt, reports: int, age_s: float) -> None:
        """Update a detached attempt from the store's response.

        The function has run for `age_s` seconds, and `reports` counts its reports. A detached
        attempt can time out only on the basis of such a response.
        """
        if attempt.is_over:
            return
        if attempt.reports < 0:
            attempt.began = self.now - age_s
        if reports != attempt.reports or self.now - attempt.observed > OUTAGE_S:
            attempt.last_progress = self.now
        attempt.reports = reports
        attempt.observed = self.now

    def note_process(self, attempt: Attempt, process: PackedProcess) -> None:
        """Record the process that has claimed a detached attempt."""
        if not attempt.is_left:
            self._note(attempt, Entry(STARTED, process=process))

    def stop(self, run: ActiveRun, attempt: Attempt) -> None:
        """Stop an attempt, because the run's method no longer wants its outcome."""
        if not attempt.is_over:
            has_begun = attempt in self.running
            self._remove(attempt)
            if has_begun:
                self.stopped.add(attempt, self.now)  # it keeps its permit until it has ended
            elif attempt.permit:
                self._permits.give_back(attempt)
            return
        if attempt.is_cleaned_up:
            self.stopped.clean_up(attempt)
        if (outcome := run.unrecorded.pop(attempt, None)) is not None:
            self._note(attempt, late_entry(outcome))

    def stop_all(self, run: ActiveRun, continues: bool) -> None:
        """Stop all of a run's attempts.

        If `continues` is true, a replay will restart them, or adopt the detached ones.
        """
        for attempt in (*run.unrecorded, *run.attempts):
            if attempt.span is not None:
                attempt.span.leave(continues)
            if continues and attempt.is_detached:
                attempt.is_left = True
                self._remove(attempt)
            else:
                attempt.is_replaced = continues
                self.stop(run, attempt)

    def restart(self, run: ActiveRun, name: str) -> int:
        """Start another attempt of the running step with this name or key.

        If the step is an undo that is waiting for earlier work, let it start instead. Returns the
        number of matching steps, and does nothing unless exactly one matches.
        """
        undos = dict(self.stopped.waiting_undos())
        behind = {each for each in self.behind_callees if each.awaited_callee}
        waiting = undos.keys() | behind
        running = (each for each in run.attempts if each in self.running or each in waiting)
        chosen = [each for each in running if name in (each.method, each.step.key)]
        if len(chosen) == 1 and chosen[0] in behind:
            for callees in chosen[0].awaited:
                callees.clear()
            if chosen[0].watched is not None:
                chosen[0].watched.clear()
        elif len(chosen) == 1 and chosen[0] in undos:
            self.stopped.let_undo_begin(chosen[0])
        elif len(chosen) == 1:
            (attempt,) = chosen
            attempt.is_replaced = True
            entry = Entry(
                FAILED_ATTEMPT, attempt.step.key, error="it was restarted", is_restart=True
            )
            self._fail(attempt, entry)
        return len(chosen)

    def tick(self, now: float) -> None:
        """Fail the attempts that timed out, and release those that no longer need to wait."""
        self.now = now
        for attempt in list(self._limited):
            if self.defers_timeouts and attempt.actor not in self.awaited_by_program:
                continue
            if self.is_island_full:  # the attempt may be silent because it is waiting for space
                attempt.last_progress = now
            if attempt in self._limited and (limit := _exceeded_limit(attempt, now)):
                why = f"the step {attempt.method} was cancelled after {limit}"
                error = TimedOut(why + _RAY_TASK_ADVICE if attempt.is_ray_task else why)
                self._fail(attempt, error_entry(attempt.step, error))
        self.pass_on_results()
        self.stopped.tick(now)
        self._permits.tick(now)
        postponed = [each for each in self.postponed if not each.is_over]
        self.postponed = []
        for attempt in postponed:
            if self._must_wait(attempt):
                self.postponed.append(attempt)
            else:
                self.add([attempt])

    def _begin(self, attempt: Attempt) -> None:
        attempt.began = attempt.last_progress = self.now
        self.running[attempt] = None
        if attempt.permit:
            self._permits.note_begun(attempt, self.now)
        if attempt.is_detached:
            attempt.observed = self.now
        else:
            self.threads.taken.setdefault(attempt, 0)
            if not attempt.step.target.is_repeatable:  # so a handover waits for it
                attempt.actor.slot.steps[attempt] = None
        options = attempt.step.options
        if options.timeout_s < inf or options.silence_s < inf:
            self._limited[attempt] = None

    def _admit(self, attempt: Attempt) -> bool:
        """Return whether an attempt may start. If not, postpone, reject or drop it."""
        if attempt.is_over:  # it was stopped while it waited
            return False
        if self._must_wait(attempt):
            self.release_permit(attempt)  # a handover can take minutes
            self.postponed.append(attempt)
            return False
        if self.stopped.hold(attempt):
            return False
        if attempt.detached_callees and not (attempt.is_detached or attempt.reads_callees):
            # Only now are the earlier processes unable to record more callees.
            attempt.reads_callees = True
            self.reading_callees[attempt] = None
            self._code.await_processes(attempt)
            return False
        if self.threads.is_overdrawn and attempt in self.threads.taken:
            error = TurnCancelled(
                f"the step {attempt.method} was not run: {len(self.threads.taken) - 1:,} steps "
                "wait or run in its host, which has no more threads. Wait for other runs with "
                "step(other.method), which needs no thread"
            )
            self.report(attempt, error_entry(attempt.step, error))
            return False
        return True

    def _fail(self, attempt: Attempt, entry: Entry) -> None:
        """Stop a running attempt and deliver this entry to its run instead of the outcome."""
        run = attempt.actor.run
        self.stop(run, attempt)
        run.events.append(Event(entry, attempt))
        self._advance(attempt.actor)

    def _note_start(self, attempt: Attempt) -> None:
        """Record an attempt's start, so the journal shows that it ran even if it kills the host.

        The attempt keeps its thread reservation in the meantime.
        """
        attempt.step.notes_start = False
        self._note(attempt, Entry(STARTED), partial(self._brief.append, attempt))

    def _must_wait(self, attempt: Attempt) -> bool:
        """Return whether an attempt must be postponed.

        A departing slot starts a step only if the turns or steps that it is waiting for may need
        that step.
        """
        actor: Actor = attempt.actor
        if self.is_island_full or (actor.run is not None and actor.run.moves):
            return True
        if self.is_draining and not (actor.depth or self.has_deadline(actor)):
            return True
        handover = self._handovers.get(actor.slot)
        if handover is None:
            return False
        is_needed = actor.nested or actor.depth or (actor.run is not None and actor.run.is_nested)
        return handover.is_paused or not (is_needed and handover.serves_nested)

    def _remove(self, attempt: Attempt) -> None:
        attempt.is_over = True
        if attempt.awaited:
            self.behind_callees.pop(attempt, None)
            self.reading_callees.pop(attempt, None)
        actor = attempt.actor
        if attempt in self.threads.taken and attempt in self.running:
            self.abandoned.add(attempt)  # the thread cannot be killed, so exclude it from the limit
        self.threads.remove(attempt)
        for attempts in (actor.run.attempts, actor.slot.steps, self.running, self._limited):
            attempts.pop(attempt, None)


def _exceeded_limit(attempt: Attempt, now: float) -> str:
    """Describe the timeout that an attempt exceeded, or return an empty string."""
    options = attempt.step.options
    known_until = min(now, attempt.observed)
    if known_until - attempt.began > options.timeout_s:
        return f"{options.timeout_s:g} s"
    if known_until - attempt.last_progress > options.silence_s and attempt.on_saved is None:
        return f"{options.silence_s:g} s without a checkpoint or output"
    return ""
