"""Adds a host's checks for workflow mistakes to its activations."""

import sys
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import cast, override

from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.turn_results import Outcome
from paxos_ray.durable.runtime.activations import Activations
from paxos_ray.durable.runtime.diagnostics.effect_watch import EffectWatch
from paxos_ray.durable.runtime.diagnostics.snapshots import Role
from paxos_ray.durable.runtime.diagnostics.step_changes import StepWatch, may_share
from paxos_ray.durable.runtime.interfaces import WorkflowRunner
from paxos_ray.durable.runtime.loaded_run import LoadedRun
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.workflows.activation.effects import Effects
from paxos_ray.durable.workflows.journal import Version
from paxos_ray.machines.actors.schema.run_rows import RUNNING
from paxos_ray.wire.errors import NotDeterministic


class WatchedActivations(Activations):
    """Detects mutations by a workflow's steps, and warns about side effects in its first runs."""

    _runner: Runner

    def __init__(
        self, runner: Runner, runner_of: Callable[[int], Runner], cache_bytes: int
    ) -> None:
        super().__init__(runner, runner_of, cache_bytes)
        self._warned: set[str] = set()  # the workflows whose steps have changed a value
        self._effect_watches = defaultdict[str, EffectWatch](EffectWatch)

    @override
    def _activate(self, turn: Turn, runner: WorkflowRunner) -> Outcome:
        guard = cast(Runner, runner).code.shared
        if not guard.watches:
            return self._activate_watched(turn, runner)
        guard.enter(turn)
        try:
            outcome = self._activate_watched(turn, runner)
            guard.check(turn)  # this pauses the run, because another turn may be at fault
        finally:
            for text in guard.leave(turn):
                self._runner.alarm_soon(text)
        return outcome

    def _activate_watched(self, turn: Turn, runner: WorkflowRunner) -> Outcome:
        if turn.instance is not None and turn.instance.loaded.step_watch is not None:
            turn.instance.loaded.step_watch.pause()
        watch = self._effect_watches[turn.method]
        run = turn.actor.key, turn.run_id
        is_watched = watch.events_left > 0 and (watch.runs_left > 0 or run in watch.runs)
        if is_watched and sys.getprofile() is None:  # a thread can have only one profiler
            with watch.watching(run, self._runner.package) as findings:
                outcome = super()._activate(turn, runner)
            for finding in findings:
                # Include the method name so that another workflow's warning cannot suppress this
                # one.
                text = f"has an effect outside the steps of {turn.method}: {{}}"
                self._runner.report_mistake(*run, text, finding)
        else:
            outcome = super()._activate(turn, runner)
        self._watch_steps(turn, outcome)
        return outcome

    @override
    def _check(self, turn: Turn, loaded: LoadedRun, effects: Effects) -> None:
        if loaded.step_watch is not None and loaded.step_watch.mistake:
            raise not_deterministic(turn, loaded.step_watch.mistake)

    def _watch_steps(self, turn: Turn, outcome: Outcome) -> None:
        """Watch the steps that run after an activation, if any of them can change a value."""
        assert outcome.run is not None
        loaded: LoadedRun = turn.instance.loaded
        is_open = outcome.run.state == RUNNING
        new = list(filter(may_share, outcome.run.effects.begin)) if is_open else []
        if new and loaded.step_watch is None:
            loaded.step_watch = self._new_step_watch(turn, loaded)
        if loaded.step_watch is not None:
            loaded.step_watch.resume(new)

    def _new_step_watch(self, turn: Turn, loaded: LoadedRun) -> StepWatch:
        """Return a run's watch. A test island returns a stricter one."""
        is_strict = loaded.execution.version >= Version.UNCHANGED_ACTORS
        warn = partial(self._warn_of_change, turn.actor.key, turn.run_id, turn.method)
        return StepWatch(loaded.instance.object, [Role.STATE] if is_strict else [], warn)

    def _warn_of_change(self, key: str, run_id: str, method: str, change: str) -> None:
        if method not in self._warned:
            self._warned.add(method)
            self._runner.report_mistake(key, run_id, "is not deterministic: {}", change)


def not_deterministic(turn: Turn, mistake: str) -> NotDeterministic:
    """Return the error that fails the run of an activation."""
    return NotDeterministic(f"the workflow {turn.method} is not deterministic: {mistake}")
