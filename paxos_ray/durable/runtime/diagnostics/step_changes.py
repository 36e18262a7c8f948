"""Detects steps that mutate their workflow's values, which a replay would miss.

A method is suspended between activations, so any change during that time comes from a step.
"""

import sys
from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterator
from contextlib import suppress
from dataclasses import is_dataclass
from functools import partial
from itertools import islice
from types import FunctionType
from typing import Any, Final, override

from paxos_ray import real_time
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.turn_results import Outcome
from paxos_ray.durable.runtime.activations import Activations
from paxos_ray.durable.runtime.diagnostics.effect_watch import EffectWatch
from paxos_ray.durable.runtime.interfaces import WorkflowRunner
from paxos_ray.durable.runtime.loaded_run import LoadedRun
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.states.state_pickling import attributes_of
from paxos_ray.durable.workflows.replay.step_identity import digest_of
from paxos_ray.machines.pickling.user_modules import is_user_module

_WATCHED_STEPS: Final = 16  # maximum concurrent steps per run, since each activation reads them
_SAMPLES: Final = 20  # how many activations of each workflow a host samples
_SLOW_S: Final = 0.02  # sampling stops once a sample takes this long

type Contents = dict[tuple[str, str], str]
"""Digests of the values that steps can reach, keyed by step key and description."""


class WatchedActivations(Activations):
    """Warns about mutations by each workflow's first steps, and side effects in its method."""

    _runner: Runner

    def __init__(
        self, runner: Runner, runner_of: Callable[[int], Runner], cache_bytes: int
    ) -> None:
        super().__init__(runner, runner_of, cache_bytes)
        self._samples = Counter[str]()
        self._effect_watches = defaultdict[str, EffectWatch](EffectWatch)

    @override
    def _activate(self, turn: Turn, runner: WorkflowRunner) -> Outcome:
        if turn.instance is not None and turn.instance.loaded.contents:
            loaded: LoadedRun = turn.instance.loaded
            if change := change_since(loaded, self._read(turn, loaded)):
                text = "is not deterministic: {}"
                self._runner.report_mistake(turn.actor.key, turn.run_id, text, change)
            loaded.contents = {}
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
        if self._samples[turn.method] < _SAMPLES and turn.instance is not None:
            loaded = turn.instance.loaded
            if loaded.execution.attempts.under_way:
                self._samples[turn.method] += 1
                loaded.contents = self._read(turn, loaded)
        return outcome

    def _read(self, turn: Turn, loaded: LoadedRun) -> Contents:
        began = real_time.monotonic()
        contents = {}
        with suppress(Exception):  # a warning must not pause a run
            contents = shared_contents(loaded, loaded.runner.code.transients, with_closures=True)
        if real_time.monotonic() - began > _SLOW_S:
            self._samples[turn.method] = _SAMPLES
        return contents


def shared_contents(
    run: LoadedRun, transients: Container[str], with_closures: bool = False
) -> Contents:
    """Return digests of the values that a run's steps can reach between activations.

    The result is empty if the values cannot be read.
    """
    steps = list(islice(run.execution.open_steps, _WATCHED_STEPS))
    attributes = stored_attributes(run, transients) if steps else ()
    values = {("", name): value for name, value in attributes}
    for step in steps:
        if isinstance(call := step.call, partial):
            values[step.key, f"an argument of {step.target.name}"] = call.args, call.keywords
            for name, value in _closure_of(call.func) if with_closures else ():
                values[step.key, f"the variable `{name}`"] = value
    with suppress(Exception):  # a value is too deep, is being mutated, or is an expired row
        actor = id(run.instance.object)
        return {name: digest_of(_data(value, {actor})) for name, value in values.items()}
    return {}


def change_since(run: LoadedRun, after: Contents) -> str:
    """Describe how `after` differs from `run.contents`, or return an empty string."""
    before = run.contents
    for key, what in before | after if before and after else ():
        if before.get((key, what)) != after.get((key, what)):
            return (
                f"{what} was changed during {run.execution.describe_open_steps()}, which a "
                "replay does not run. Let the step return the value, and store it in the method"
            )
    return ""


def stored_attributes(run: LoadedRun, transients: Container[str]) -> Iterator[tuple[str, Any]]:
    """Yield a description and the value of each stored attribute of a run's actor."""
    for name, value in attributes_of(run.instance.object).copy().items():
        if name not in transients:
            yield f"self.{name}", value


def _closure_of(function: Callable[..., Any]) -> Iterator[tuple[str, Any]]:
    """Yield an inner function's closure variables.

    A decorator's variables, such as its cache, are allowed to change.
    """
    if isinstance(function, FunctionType) and "<locals>" in function.__qualname__:
        cells = function.__closure__ or ()
        for name, cell in zip(function.__code__.co_freevars, cells, strict=True):
            with suppress(ValueError):  # the variable is not bound yet
                yield name, cell.cell_contents


def _data(value: Any, seen: set[int]) -> Any:
    """Convert a value for `digest_of`, expanding user dataclasses into their fields.

    Other objects, such as clients, are allowed to change.
    """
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
