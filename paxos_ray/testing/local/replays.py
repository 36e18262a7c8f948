"""Replays each run on a test island and fails the run if the replay differs."""

# ruff: noqa: SLF001 - inspects `Execution` internals that real hosts do not need

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import zip_longest
from typing import Any, Final, override

from paxos_ray.client.home import HomeClientScope
from paxos_ray.durable.data.effects import Outgoing
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.turn_kinds import TurnKind
from paxos_ray.durable.host.turns.turn_results import Outcome
from paxos_ray.durable.runtime.activations import Activations
from paxos_ray.durable.runtime.diagnostics.snapshots import Role
from paxos_ray.durable.runtime.diagnostics.step_changes import StepWatch
from paxos_ray.durable.runtime.diagnostics.watched_activations import (
    WatchedActivations,
    not_deterministic,
)
from paxos_ray.durable.runtime.loaded_run import LoadedRun
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.states.state_pickling import attributes_of
from paxos_ray.durable.workflows.activation.effects import Effects
from paxos_ray.durable.workflows.activation.reaction import Answer
from paxos_ray.durable.workflows.execution import Misfit
from paxos_ray.durable.workflows.journal import Entry, ends_with_retry
from paxos_ray.durable.workflows.replay.history import History
from paxos_ray.durable.workflows.replay.replay import Replay
from paxos_ray.machines.actors.schema.run_rows import RUNNING, WAITING
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.pickling.changed_classes import unpack_result
from paxos_ray.testing.determinism.diff import difference, digest, view
from paxos_ray.testing.local.clock_watch import ClockWatch
from paxos_ray.testing.local.plan import Plan
from paxos_ray.testing.local.stale_queries import StaleQueries

_ADVICE: Final = (
    "Between its steps, a method may only use its arguments, its actor, its context and the "
    "results of steps"
)


class _TracedRun(LoadedRun):
    """A run that records its journal in `rows` and everything it sends in `sent`."""

    runner: Runner

    def __init__(self, runner: Runner, turn: Turn, start: Entry) -> None:
        super().__init__(runner, turn, start)
        self.rows = list(turn.journal.rows) if turn.journal else []
        self.sent: list[tuple[str, Outgoing | Answer | bytes]] = []
        self.mistake = ""
        self.watch, self.harmless_findings = ClockWatch(runner.package), 0
        send, sent = self.execution.send, self.sent

        def traced(recipient: str, content: Outgoing | bytes) -> None:
            send(recipient, content)
            # Equal values can have pickles of different sizes.
            sent.append(
                (recipient, content if isinstance(content, bytes) else content._replace(size=0))
            )

        self.execution.send = traced  # type: ignore[method-assign]
        send_answer = self.execution.answer

        def traced_answer(answer: Answer) -> None:
            send_answer(answer)
            sent.append((f"the caller of a request:{answer.request_id}", answer))

        self.execution.answer = traced_answer  # type: ignore[method-assign]

    def ending(self) -> dict[str, Any]:
        """Return copies of the run's outcome and final state, keyed by description."""
        main, code = self.execution.main, self.runner.code
        if main is None or not main.done():
            return {"the run": "waiting"}
        if main.cancelled():
            return {"the run": "cancelled"}
        if (error := main.exception()) is not None:
            return {"the run": f"failed with {type(error).__name__}"}
        ending = {"the run": "completed", "the actor's timers": self.context._timer_orders}
        stored = attributes_of(self.instance.object).copy().items()
        attributes = [(f"self.{name}", it) for name, it in stored if name not in code.transients]
        for name, value in (("the result", main.result()), *attributes):
            with suppress(Exception):  # storing it will say why it cannot be pickled
                ending[name] = code.load_value(code.pack_value(value), code.generation)
        return ending

    def has_same_values(self, first: Any, second: Any) -> bool:
        """Compare two messages or outputs. Equal values, like sets, can pickle differently."""
        if first == second:
            return True
        if isinstance(first, Answer) and isinstance(second, Answer):
            if first.error or second.error:  # their tracebacks and messages can contain addresses
                return bool(first.error and second.error)
            with HomeClientScope(self.runner.island._client):
                return digest(unpack_result(first.reply)) == digest(unpack_result(second.reply))
        if isinstance(first, tuple) and isinstance(second, tuple):
            return len(first) == len(second) and all(map(self.has_same_values, first, second))
        with suppress(InvalidArguments):  # they are not pickles
            load = self.runner.code.arguments
            return digest(load(first)) == digest(load(second)) != b""
        return False


class LocalActivations(WatchedActivations):
    """Runs a test island's activations according to the test's plan."""

    def __init__(
        self, plan: Plan, runner: Runner, runner_of: Callable[[int], Runner], cache_bytes: int
    ) -> None:
        super().__init__(runner, runner_of, cache_bytes)
        self._plan = plan
        self._stale = StaleQueries(runner, plan.stale_queries)

    @override
    def run(self, turn: Turn) -> Outcome:
        self._plan.patches.apply()
        outcome = self._plan.agent_variables.run(self._runner.name, turn, super().run)
        update = outcome.run
        if turn.kind is TurnKind.ACTIVATION and update is not None:
            is_open = update.state in (RUNNING, WAITING) and turn.instance is not None
            self._stale.note_activation(turn.actor.key, turn.instance.loaded if is_open else None)
        elif turn.actor.is_copy:
            self._stale.note_query(turn)
        is_at_rest = update is None or (update.state == WAITING and not update.effects.stop)
        if self._plan.reload and is_at_rest:
            turn.instance, turn.item_bytes = None, 0
        return outcome

    @override
    def _load(self, turn: Turn, history: History, runner: Any) -> LoadedRun:
        if self._plan.killed:  # the steps are not at fault, so do not back off or give up
            history.unfinished = {k: v._replace(deaths=1) for k, v in history.unfinished.items()}
        kind = _TracedRun if self._plan.replay else LoadedRun
        loaded = kind(runner, turn, history.entries[0])
        self._stale.note_loaded(loaded)
        return loaded

    @override
    def _activate_watched(self, turn: Turn, runner: Any) -> Outcome:
        if not self._plan.replay:
            return super()._activate_watched(turn, runner)
        if turn.instance is None:
            try:
                with (watch := ClockWatch(runner.package)).watching():
                    self._replay(turn, runner)
            except Misfit as misfit:
                loaded = _run_of(turn)
                is_retry = ends_with_retry(loaded.rows)
                assert turn.journal is not None
                if is_retry or turn.journal.version.version not in (0, runner.version):
                    raise  # the actor's state or the code may have changed
                error = not_deterministic(turn, f"in a replay, {misfit}. {_ADVICE}")
                return self._failed(turn, loaded, error)
            _run_of(turn).watch = watch
        run = _run_of(turn)
        if run.step_watch is not None:
            run.step_watch.pause()
        with run.watch.watching():
            outcome = Activations._activate(self, turn, runner)  # without the warning
        self._watch_steps(turn, outcome)
        return outcome

    @override
    def _new_step_watch(self, turn: Turn, loaded: LoadedRun) -> StepWatch:
        if not self._plan.replay:
            return super()._new_step_watch(turn, loaded)
        # The replay shows whether a change to a variable matters.
        return StepWatch(loaded.instance.object, [Role.STATE, Role.ARGUMENT], warn=lambda _: None)

    @override
    def _check(self, turn: Turn, loaded: LoadedRun, effects: Effects) -> None:
        super()._check(turn, loaded, effects)
        if not isinstance(loaded, _TracedRun):
            return
        loaded.rows += effects.entries
        # Only a replay shows whether a clock call is guarded by `is_replaying`.
        findings = len(loaded.watch.findings)
        if loaded.execution.has_ended or findings > loaded.harmless_findings:
            loaded.mistake = loaded.mistake or self._mistake_in_replay(turn, loaded)
            loaded.harmless_findings = findings
        if loaded.mistake:
            raise not_deterministic(turn, loaded.mistake)

    def _mistake_in_replay(self, turn: Turn, run: _TracedRun) -> str:
        history, ending = History(run.rows), run.ending()
        replay = _TracedRun(run.runner, turn, history.entries[0])
        try:
            with replay.active(turn), replay.watch.watching():
                Replay(replay.execution, history).complete(self._runner.now_ms())
                found = next(_differences(run, ending, replay), "")
        except Misfit as misfit:
            found = str(misfit)
        finally:
            replay.execution.unwind()
        return next(iter(replay.watch.findings), found and f"in a replay, {found}. {_ADVICE}")


def _run_of(turn: Turn) -> _TracedRun:
    run: _TracedRun = turn.instance.loaded
    return run


def _differences(run: _TracedRun, ending: dict[str, Any], replay: _TracedRun) -> Iterator[str]:
    steps = Counter(run.execution._occurrences)
    replayed_steps = Counter(replay.execution._occurrences)
    for identity in (steps - replayed_steps) + (replayed_steps - steps):
        yield f"the calls of the step {identity.rpartition(':')[0]} differ"
    # Library-generated timestamps and IDs can appear anywhere in the values.
    is_exact = not replay.watch.has_library_calls
    for (to, content), (other, again) in zip_longest(run.sent, replay.sent, fillvalue=(None, b"")):
        if to != other or (is_exact and not run.has_same_values(content, again)):
            name, _, _ = (to or other or "").rpartition(":")
            yield f"a message to {name} differs" if name else "the output differs"
    replayed = replay.ending()
    for name in ending | replayed if is_exact else ["the run"]:
        first, second = ending.get(name), replayed.get(name)
        if digest(first) != digest(second):
            path, before, after = difference(partial(view, first), partial(view, second))
            yield f"{name}{path} is {after} instead of {before}"
