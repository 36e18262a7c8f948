"""Tracks attempts that were stopped after they started. This is a pure object.

A stopped attempt may still complete its work, so the host tracks it until it ends and records its
outcome in the journal: the rule "late outcomes". For up to `grace_s`, the attempt holds up a
handover, a retry of its run and, under the rule "cleanup waits", the run's next steps. After that
it is *abandoned*. Only an undo waits until the attempt actually ends: the rule "undo waits".
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from paxos_ray.durable.host.slots import Actor
from paxos_ray.durable.host.turns.turn_control import TurnControl
from paxos_ray.durable.workflows.journal import ABANDONED, RESULT, Entry
from paxos_ray.durable.workflows.steps import Attempt, late_entry


@dataclass(slots=True)
class _Run:
    """One run's stopped attempts, and the work that is waiting for them."""

    followed: dict[Attempt, None] = field(default_factory=dict)
    in_grace: dict[Attempt, None] = field(default_factory=dict)
    to_clean_up: dict[Attempt, None] = field(default_factory=dict)
    ray_tasks: dict[str, Attempt] = field(default_factory=dict)  # keyed by step key
    postponed: list[Attempt] = field(default_factory=list)  # until nothing is left to clean up
    successors: dict[Attempt, Attempt] = field(default_factory=dict)  # each Ray task's next attempt
    retried: Actor | None = None
    to_undo: dict[Attempt, None] = field(default_factory=dict)  # all except undo attempts
    undos: dict[Attempt, dict[Attempt, None]] = field(default_factory=dict)  # with what each awaits
    to_overtake: dict[Attempt, None] = field(default_factory=dict)  # no `overtaker` yet


class StoppedAttempts:
    """A host's stopped attempts.

    Args:
        note: Adds an entry to the journal of an attempt's run.
        release: Called with postponed attempts that may now start.
    """

    def __init__(
        self,
        turns: TurnControl,
        note: Callable[[Attempt, Entry], None],
        release: Callable[[list[Attempt]], None],
    ) -> None:
        self._turns = turns
        self._note = note
        self._release = release
        self._runs: dict[tuple[str, str], _Run] = {}  # keyed by actor key and run ID
        self.deadlines: dict[Attempt, float] = {}
        """When each attempt's grace period ends."""

    def add(self, attempt: Attempt, now: float) -> None:
        """Stop an attempt that is running."""
        run = self._runs.setdefault(_name_of(attempt), _Run())
        run.followed[attempt] = None
        run.in_grace[attempt] = None
        if not attempt.step.options.undo:
            run.to_undo[attempt] = None
            attempt.overtaker = attempt.step.overtaker
            if not attempt.overtaker:
                run.to_overtake[attempt] = None
        if attempt.is_cleaned_up:
            run.to_clean_up[attempt] = None
        if attempt.is_detached:
            attempt.began = now  # a handover does not wait for an attempt beyond a certain age
        if attempt.is_ray_task or attempt.is_detached:
            run.ray_tasks[attempt.step.key] = attempt
        attempt.actor.slot.steps[attempt] = None
        self.deadlines[attempt] = now + attempt.step.options.grace_s
        self._turns.code.interrupt_step(attempt)

    def clean_up(self, attempt: Attempt) -> None:
        """Make the next steps wait for an attempt that timed out just before it was cancelled."""
        run = self._runs.get(_name_of(attempt))
        if run is not None and attempt in run.in_grace:
            run.to_clean_up[attempt] = None

    def end(self, attempt: Attempt, outcome: Entry) -> None:
        """Handle the end of a stopped attempt."""
        run = self._runs.get(_name_of(attempt))
        if run is None or attempt not in run.followed:
            return
        del run.followed[attempt]
        if not run.followed:
            del self._runs[_name_of(attempt)]
        # A step that returns after noticing its cancellation may have done only part of its work.
        if not attempt.has_noticed:
            self._note(attempt, late_entry(outcome))
        if run.ray_tasks.get(attempt.step.key) is attempt:
            del run.ray_tasks[attempt.step.key]
        if (successor := run.successors.pop(attempt, None)) is not None:
            self._release([successor])
        run.to_overtake.pop(attempt, None)
        self._stop_awaiting(run, attempt)
        has_completed = outcome.kind == RESULT or attempt.has_late_thread
        if has_completed and attempt.overtaker:
            self._turns.code.report_overtaken(attempt, attempt.overtaker)
        self._end_grace(run, attempt)

    def abandon(self, attempt: Attempt) -> None:
        """End an attempt's grace period."""
        attempt.is_abandoned = True
        self._note(attempt, Entry(ABANDONED))
        self._turns.code.interrupt_step(attempt)
        self._end_grace(self._runs[_name_of(attempt)], attempt)

    def tick(self, now: float) -> None:
        """Abandon the attempts whose grace period has expired."""
        for attempt in [each for each, due in self.deadlines.items() if due <= now]:
            self.abandon(attempt)

    def hold(self, attempt: Attempt) -> bool:
        """Return whether a new attempt must wait. If so, it is released later."""
        run = self._runs.get(_name_of(attempt)) if self._runs else None
        if run is None:
            return False
        awaited = []
        if attempt.step.options.undo and not attempt.has_waited:
            awaited = [each for each in run.to_undo if not each.is_released_by(attempt)]
        if awaited:
            run.undos[attempt] = dict.fromkeys(awaited)
            # It checks these again afterward.
            attempt.follows_process |= bool(attempt.step.overdue) or attempt.watches
            for earlier in awaited:
                earlier.overtaker = ""
                run.to_overtake.pop(earlier, None)
                earlier.actor.slot.steps[earlier] = None  # so a handover waits, too
        elif run.to_clean_up:
            run.postponed.append(attempt)
        elif (former := run.ray_tasks.get(attempt.step.key)) is not None:
            run.successors[former] = attempt
        else:
            if attempt.number == 1 and not attempt.step.options.undo:
                _overtake(run, attempt)
            return False
        return True

    def let_undo_begin(self, undo: Attempt) -> None:
        """Stop all undos from waiting for the attempts that this undo is waiting for."""
        run = self._runs[_name_of(undo)]
        for earlier in list(run.undos[undo]):
            earlier.overtaker = undo.method
            self._stop_awaiting(run, earlier)
            if earlier.is_abandoned:
                earlier.actor.slot.steps.pop(earlier, None)

    def waiting_undos(self) -> Iterator[tuple[Attempt, Attempt]]:
        """Yield each waiting undo together with the first attempt that it is waiting for."""
        for run in self._runs.values():
            for undo, earlier in run.undos.items():
                if not undo.is_over:
                    yield undo, next(iter(earlier))

    def hold_retry(self, actor: Actor, run_id: str) -> bool:
        """Return whether a retry must wait for late outcomes. If so, advance its actor later."""
        run = self._runs.get((actor.key, run_id))
        if run is None or not run.in_grace:
            return False
        run.retried = actor
        return True

    def disown(self, actor: Actor, run_id: str) -> None:
        """Keep a deleted run's attempts out of the journal of a new run with the same ID."""
        run = self._runs.get((actor.key, run_id))
        if run is not None:
            for attempt in run.followed:
                attempt.number = 0
            run.to_clean_up.clear()
            run.ray_tasks.clear()
            run.to_undo.clear()
            run.to_overtake.clear()

    def of_actor(self, key: str) -> Iterator[Attempt]:
        """Yield the stopped attempts of all of an actor's runs."""
        for (actor_key, _), run in self._runs.items():
            if actor_key == key:
                yield from run.followed

    def awaited(self) -> Iterator[Attempt]:
        """Yield the attempts that steps or retries are currently waiting for."""
        for run in self._runs.values():
            if run.retried is not None:
                yield from run.in_grace
            elif run.postponed:
                yield from run.to_clean_up
            yield from run.successors
            for undo, earlier in run.undos.items():
                if not undo.is_over:
                    yield from earlier

    def _stop_awaiting(self, run: _Run, attempt: Attempt) -> None:
        run.to_undo.pop(attempt, None)
        for undo, earlier in list(run.undos.items()):
            if attempt in earlier and undo.actor.slot.forgotten:  # another host started the undo
                attempt.overtaker = undo.method
            earlier.pop(attempt, None)
            if not earlier:
                del run.undos[undo]
                undo.has_waited = True
                if not undo.is_detached and undo.awaited_callee:  # a callee was added meanwhile
                    undo.follows_process = True
                self._release([undo])

    def _end_grace(self, run: _Run, attempt: Attempt) -> None:
        self.deadlines.pop(attempt, None)
        run.in_grace.pop(attempt, None)
        run.to_clean_up.pop(attempt, None)
        if not any(attempt in earlier for earlier in run.undos.values()):
            attempt.actor.slot.steps.pop(attempt, None)
        if run.postponed and not run.to_clean_up:
            postponed = run.postponed
            run.postponed = []
            self._release(postponed)
        if run.retried is not None and not run.in_grace:
            actor = run.retried
            run.retried = None
            if not actor.slot.forgotten:
                self._turns.advance(actor)


def _overtake(run: _Run, attempt: Attempt) -> None:
    """Record that a starting step overtakes the attempts of steps that the method gave up on."""
    for earlier in [each for each in run.to_overtake if each.step.future.done()]:
        earlier.overtaker = attempt.method
        del run.to_overtake[earlier]


def _name_of(attempt: Attempt) -> tuple[str, str]:
    return attempt.actor.key, attempt.run_id
