"""Replays each run of a test island, and fails it if the replay does something else."""

# ruff: noqa: SLF001 - it examines an `Execution`, which real hosts have no need to

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import is_dataclass
from functools import partial
from itertools import islice, zip_longest
from typing import Any, Final

from typing_extensions import override

from paxos_ray.durable.effects import Outgoing
from paxos_ray.durable.host.slots import Outcome, Turn
from paxos_ray.durable.runtime.activations import Activations, LoadedRun
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.states.state_pickling import attributes_of
from paxos_ray.durable.workflows.execution import Effects, Misfit
from paxos_ray.durable.workflows.history import History
from paxos_ray.durable.workflows.journal import Entry, ends_with_retry
from paxos_ray.durable.workflows.step_identity import digest_of
from paxos_ray.machines.actors.run_rows import WAITING
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.pickling.user_modules import is_user_module
from paxos_ray.testing.determinism.diff import difference, digest, view
from paxos_ray.testing.local.clock_watch import ClockWatch
from paxos_ray.testing.local.plan import Plan
from paxos_ray.wire.errors import NotDeterministic

_WATCHED_STEPS: Final = 16  # of those that a run waits for at once; each activation reads them

_ADVICE: Final = (
    "Between its steps, a method may only use its arguments, its actor, its context and the "
    "results of steps"
)


class _TracedRun(LoadedRun):
    """A run that keeps its journal in `rows`, and all that its method has `sent`. `contents` is
    what `shared_contents` returned after its last activation."""

    _runner: Runner

    def __init__(self, runner: Runner, turn: Turn, start: Entry) -> None:
        super().__init__(runner, turn, start)
        self.rows = list(turn.journal.rows) if turn.journal else []
        self.sent: list[tuple[str, Outgoing | bytes]] = []
        self.contents: dict[tuple[str, str], str] = {}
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

    def shared_contents(self) -> dict[tuple[str, str], str]:
        """Digests of the values that steps can reach, by a step's key and a description."""
        steps = list(islice(self.execution._steps.values(), _WATCHED_STEPS))
        values = {("", name): value for name, value in self._attributes()} if steps else {}
        for step in steps:
            if isinstance(call := step.call, partial):
                values[step.key, f"an argument of {step.target.name}"] = call.args, call.keywords
        with suppress(RuntimeError):  # it is nested too deeply, or is changing right now
            actor = id(self.instance.object)
            return {name: digest_of(_data(value, {actor})) for name, value in values.items()}
        return {}

    def ending(self) -> dict[str, Any]:
        """Copies of what the method leaves behind, by their descriptions."""
        main, code = self.execution.main, self._runner.code
        if main is None or not main.done():
            return {"the run": "waiting"}
        if main.cancelled():
            return {"the run": "cancelled"}
        if (error := main.exception()) is not None:
            return {"the run": f"failed with {type(error).__name__}"}
        ending = {"the run": "completed", "the actor's timers": self.context.timers}
        for name, value in (("the result", main.result()), *self._attributes()):
            with suppress(Exception):  # storing it will say why it cannot be pickled
                ending[name] = code.load_value(code.pack_value(value), code.generation)
        return ending

    def has_same_values(self, first: Any, second: Any) -> bool:
        """Compare two messages or outputs. Equal values, such as sets, can have unequal pickles."""
        if first == second:
            return True
        if isinstance(first, tuple) and isinstance(second, tuple):
            return len(first) == len(second) and all(map(self.has_same_values, first, second))
        with suppress(InvalidArguments):  # they are no pickles
            load = self._runner.code.arguments
            return digest(load(first)) == digest(load(second)) != b""
        return False

    def _attributes(self) -> Iterator[tuple[str, Any]]:
        for name, value in attributes_of(self.instance.object).copy().items():
            if name not in self._runner.code.transients:
                yield f"self.{name}", value


class LocalActivations(Activations):
    """Those of a test island with this `plan`, for this `version` of a deployment."""

    _runner: Runner

    def __init__(self, plan: Plan, version: int, runner: Runner, cache_bytes: int) -> None:
        super().__init__(runner, cache_bytes)
        self._plan, self._version = plan, version

    @override
    def run(self, turn: Turn) -> Outcome:
        outcome = super().run(turn)
        update = outcome.run
        if self._plan.reload and (update is None or (update.state == WAITING and not update.stop)):
            turn.instance, turn.item_bytes = None, 0
        return outcome

    @override
    def _load(self, turn: Turn, history: History) -> LoadedRun:
        if self._plan.killed:  # the steps are not to blame, so they neither wait nor are given up
            history.unfinished = {k: v._replace(deaths=1) for k, v in history.unfinished.items()}
        kind = _TracedRun if self._plan.replay else LoadedRun
        loaded = kind(self._runner, turn, history.entries[0])
        self._plan.first_versions.setdefault(loaded.execution.seed, self._version)
        return loaded

    @override
    def _activate(self, turn: Turn) -> Outcome:
        if not self._plan.replay:
            return super()._activate(turn)
        if turn.instance is None:
            try:
                with (watch := ClockWatch(self._runner.package)).watching():
                    self._replay(turn)
            except Misfit as misfit:
                loaded = _run_of(turn)
                is_retry = ends_with_retry(loaded.rows)
                if is_retry or self._plan.first_versions[loaded.execution.seed] != self._version:
                    raise  # the actor's state or the code may have changed
                return self._failed(turn, loaded, _error(turn, f"in a replay, {misfit}. {_ADVICE}"))
            _run_of(turn).watch = watch
        run = _run_of(turn)
        before, after = run.contents, run.shared_contents()
        for key, what in before | after if before and after else ():
            if before.get((key, what)) != after.get((key, what)):
                run.mistake = (
                    f"{what} was changed during {run.execution._open_steps()}, which a replay "
                    "does not run. Let the step return the value, and store it in the method"
                )
        with run.watch.watching():
            outcome = super()._activate(turn)
        run.contents = run.shared_contents()
        return outcome

    @override
    def _check(self, turn: Turn, loaded: LoadedRun, effects: Effects) -> None:
        if not isinstance(loaded, _TracedRun):
            return
        loaded.rows += effects.entries
        # Only a replay shows whether a call of the clock is guarded by `is_replaying`.
        findings = len(loaded.watch.findings)
        if loaded.execution.has_ended or findings > loaded.harmless_findings:
            loaded.mistake = loaded.mistake or self._mistake_in_replay(turn, loaded)
            loaded.harmless_findings = findings
        if loaded.mistake:
            raise _error(turn, loaded.mistake)

    def _mistake_in_replay(self, turn: Turn, run: _TracedRun) -> str:
        history, ending = History(run.rows), run.ending()
        replay = _TracedRun(self._runner, turn, history.entries[0])
        try:
            with replay.active(turn), replay.watch.watching():
                replay.execution.replay(history, self._runner.now_ms())
                found = next(_differences(run, ending, replay), "")
        except Misfit as misfit:
            found = str(misfit)
        finally:
            replay.execution.unwind()
        return next(iter(replay.watch.findings), found and f"in a replay, {found}. {_ADVICE}")


def _run_of(turn: Turn) -> _TracedRun:
    run: _TracedRun = turn.instance.loaded
    return run


def _error(turn: Turn, mistake: str) -> NotDeterministic:
    return NotDeterministic(f"the workflow {turn.method} is not deterministic: {mistake}")


def _differences(run: _TracedRun, ending: dict[str, Any], replay: _TracedRun) -> Iterator[str]:
    steps, replayed_steps = run.execution._occurrences, replay.execution._occurrences
    for identity in (steps - replayed_steps) + (replayed_steps - steps):
        yield f"the calls of the step {identity.rpartition(':')[0]} differ"
    # The timestamps and ids that a library makes can be anywhere in the values.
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


def _data(value: Any, seen: set[int]) -> Any:
    """For `digest_of`, with the fields of the user's dataclasses. Other objects, such as clients,
    may change."""
    is_record = is_dataclass(type(value)) and is_user_module(type(value).__module__)
    if not (is_record or isinstance(value, list | tuple | dict)):
        return None if callable(value) else value
    if id(value) in seen:
        return None
    seen.add(id(value))
    if is_record:
        return [_data(getattr(value, name, None), seen) for name in value.__dataclass_fields__]
    if isinstance(value, dict):
        return {key: _data(part, seen) for key, part in value.items()}
    return [_data(part, seen) for part in value]
