"""Replays each run on a test island and fails the run if the replay differs."""

import dis
import inspect
import os
import random
import sys
import time

# ruff: noqa: SLF001 - inspects `Execution` internals that real hosts do not need
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, suppress
from datetime import date
from functools import cached_property, partial
from itertools import pairwise, zip_longest
from threading import get_ident
from traceback import walk_stack
from types import CodeType, FrameType
from typing import Any, Final, override
from weakref import WeakKeyDictionary

from paxos_ray.client.home import home
from paxos_ray.durable.collections.base import DurableCollection
from paxos_ray.durable.data.effects import Outgoing
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.turn_results import Outcome, TurnKind
from paxos_ray.durable.runtime.activations import Activations
from paxos_ray.durable.runtime.diagnostics.object_snapshots import Role
from paxos_ray.durable.runtime.diagnostics.step_changes import StepWatch
from paxos_ray.durable.runtime.diagnostics.watched_activations import (
    WatchedActivations,
    effect_of,
    module_of,
    not_deterministic,
    place_of,
)
from paxos_ray.durable.runtime.loaded_run import LoadedRun
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.states.state_pickling import state_digest
from paxos_ray.durable.workflows.activation.effects import Effects
from paxos_ray.durable.workflows.activation.reaction import Answer
from paxos_ray.durable.workflows.journal import Entry, Misfit, ends_with_retry
from paxos_ray.durable.workflows.replay.history import History
from paxos_ray.durable.workflows.replay.replay import replay_journal
from paxos_ray.machines.actors.schema.run_rows import RUNNING, WAITING
from paxos_ray.machines.classes.decorators import is_live
from paxos_ray.machines.classes.running_method import workflow_threads
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.user_code.changed_classes import unpack_result
from paxos_ray.machines.user_code.reductions.common import attributes_of
from paxos_ray.machines.user_code.user_modules import is_user_module
from paxos_ray.system.frames import profiling
from paxos_ray.testing.determinism.diff import difference, digest, view
from paxos_ray.testing.local.plan import Plan

_ADVICE: Final = (
    "Between its steps, a method may only use its arguments, its actor, its context and the "
    "results of steps"
)

_CLOCKS: Final = ("time", "monotonic", "perf_counter", "process_time", "clock_gettime")
_NOW_BY_DEFAULT: Final = {"localtime": 0, "gmtime": 0, "ctime": 0, "asctime": 0, "strftime": 1}
"""Functions that read the clock when called with this many arguments."""

_GLOBAL_RANDOM: Final = vars(random)["_inst"]
_EXEMPT: Final = ("logging", "importlib._bootstrap", "paxos_ray.durable.transient")
"""Modules whose calls are not attributed to the workflow method."""

_NOW: Final = "context().now"
_RANDOM: Final = "context().random"

_MISSING = object()


class ClockWatch:
    """Detects workflow method calls that read the clock or generate random numbers.

    Replay alone would miss them: a moment later, `datetime.now().hour < 12` has the same value.
    Also records the calls that `EffectWatch` finds.

    `findings` describes calls from user code, which includes the actor's `package`.
    `has_library_calls` is true if an installed library made any.
    """

    def __init__(self, package: str) -> None:
        self._package = package
        self.findings: dict[str, None] = {}
        self.has_library_calls = False

    def watching(self) -> AbstractContextManager[None]:
        """Watch this thread."""
        return profiling(self._on_event)

    def _on_event(self, frame: FrameType, event: str, function: Any) -> None:
        if effect := effect_of(frame, event, function, self._package):
            self.findings[effect.description] = None
        elif event == "c_call":
            if advice := _advice_for_builtin(function, frame):
                self._note(frame, function.__name__, advice)
        elif event == "call" and (advice := _advice_for_function(frame)) and frame.f_back:
            self._note(frame.f_back, frame.f_code.co_qualname, advice)

    def _note(self, caller: FrameType, name: str, advice: str) -> None:
        module, code = module_of(caller), caller.f_code
        package = module.partition(".")[0]
        if get_ident() not in workflow_threads or package == "paxos_ray":
            return
        if any(module_of(frame) in _EXEMPT for frame, _ in walk_stack(caller)):
            return
        if package == self._package or is_user_module(module):
            # A generated dataclass method.
            if code.co_qualname.startswith("__create_fn__") and caller.f_back:
                caller = caller.f_back
            place = place_of(caller)
            self.findings[f"{place} calls {name}(). Use {advice}, or make it a step"] = None
        elif package not in sys.stdlib_module_names:
            self.has_library_calls = True


def _advice_for_builtin(function: Any, caller: FrameType) -> str | None:
    owner, name = getattr(function, "__self__", None), getattr(function, "__name__", "")
    if owner is time:
        arguments = caller.f_code.co_code[caller.f_lasti + 1]  # the operand of the call
        is_clock = name.removesuffix("_ns") in _CLOCKS or _NOW_BY_DEFAULT.get(name) == arguments
        return _NOW if is_clock else None
    if name in ("now", "utcnow", "today") and isinstance(owner, type) and issubclass(owner, date):
        return _NOW
    return _RANDOM if owner is _GLOBAL_RANDOM or function is os.urandom else None


def _advice_for_function(frame: FrameType) -> str | None:
    module, name = module_of(frame), frame.f_code.co_name
    if module == "uuid" and name in ("uuid1", "uuid4", "uuid6", "uuid7"):
        return "context().uuid()"
    if module == "random":
        owner = frame.f_locals.get("self")
        has_no_seed = name == "__init__" and frame.f_locals.get("x") is None
        if has_no_seed or owner is _GLOBAL_RANDOM or isinstance(owner, random.SystemRandom):
            return _RANDOM
    return _RANDOM if module == "secrets" else None


class StaleQueries:
    """Warns when an ordinary query reads an attribute that an open run has changed.

    The attributes are found by inspecting the code of the query and of the methods and properties
    that it uses, so the query itself runs as it would on any host.

    `warned` contains the (group, query) pairs that were already reported.
    """

    def __init__(self, runner: Runner, warned: set[tuple[str, str]]) -> None:
        self._runner = runner
        self._warned = warned
        self._reads: dict[str, set[str]] = {}
        code = runner.code
        for name in code.queries if code.workflows else ():
            if not is_live(code.functions.get(name)):
                self._reads[name] = _attributes_read(code.cls, name) - set(code.transients)
        self._first: WeakKeyDictionary[LoadedRun, dict[str, object]] = WeakKeyDictionary()
        self._changed: dict[str, set[str]] = {}  # keyed by the key of an actor with an open run

    def note_loaded(self, run: LoadedRun) -> None:
        """Record the attributes of a run's actor before the workflow method is called."""
        self._first[run] = {name: _summary(run, name) for name in self._watched()}

    def note_activation(self, key: str, run: LoadedRun | None) -> None:
        """Record which attributes differ after an activation. `run` is None if it ended."""
        if run is None:
            self._changed.pop(key, None)
            return
        first = self._first.get(run, {})
        changed = {
            name for name in self._watched() & first.keys() if _summary(run, name) != first[name]
        }
        self._changed[key] = changed

    def note_query(self, turn: Turn) -> None:
        """Warn if a query on the actor's stored state reads a stale attribute."""
        stale = self._reads.get(turn.method, set()) & self._changed.get(turn.actor.key, set())
        actor = turn.actor.slot.actors.get(turn.actor.key)
        query = self._runner.name, turn.method
        if stale and actor is not None and actor.run is not None and query not in self._warned:
            self._warned.add(query)
            self._runner.warn(
                f"the query {turn.method} reads `self.{min(stale)}`, which an open run has "
                "changed. It sees the actor as it was before that run. To see the run's changes, "
                "mark it with @paxos_ray.query(live=True)"
            )

    def _watched(self) -> set[str]:
        group = self._runner.name
        reads = (each for name, each in self._reads.items() if (group, name) not in self._warned)
        return set().union(*reads)


def _summary(run: LoadedRun, name: str) -> object:
    """Return a value that changes with the attribute. For a collection, its length."""
    with suppress(Exception):  # a warning must not fail a run
        value = inspect.getattr_static(run.instance.object, name, _MISSING)
        if inspect.ismemberdescriptor(value):
            value = getattr(run.instance.object, name, _MISSING)
        if isinstance(value, DurableCollection):
            return len(value)
        return None if value is _MISSING else state_digest(value)
    return None


def _attributes_read(cls: type, query: str) -> set[str]:
    """Return the attributes of `self` that a query reads, even via methods or properties."""
    attributes = set()
    seen = {query}
    waiting = [query]
    while waiting:
        name = waiting.pop()
        code = getattr(_function_of(inspect.getattr_static(cls, name, None)), "__code__", None)
        if code is None:
            attributes.add(name)
        elif code.co_argcount:
            found = set(_loaded_from(code.co_varnames[0], code)) - seen
            seen |= found
            waiting += found
    return attributes


def _function_of(member: Any) -> Callable[..., Any] | None:
    if isinstance(member, property):
        member = member.fget
    elif isinstance(member, cached_property):
        member = member.func
    return inspect.unwrap(member) if inspect.isfunction(member) else None


def _loaded_from(variable: str, code: CodeType) -> Iterator[str]:
    """Yield the attributes that code and its inner functions load from a variable."""
    instructions = (each for each in dis.get_instructions(code) if each.opname != "EXTENDED_ARG")
    for load, use in pairwise(instructions):
        # One instruction can have two variables.
        name = load.argval[-1] if isinstance(load.argval, tuple) and load.argval else load.argval
        is_variable = "LOAD_FAST" in load.opname or load.opname == "LOAD_DEREF"
        if is_variable and name == variable and use.opname == "LOAD_ATTR":
            yield use.argval
    for constant in code.co_consts:
        if isinstance(constant, CodeType) and variable in constant.co_freevars:
            yield from _loaded_from(variable, constant)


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
            with home.set(self.runner.island._client):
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
                replay_journal(replay.execution, history, self._runner.now_ms())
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
