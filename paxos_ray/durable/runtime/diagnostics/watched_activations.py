"""Adds a host's checks for workflow mistakes to its activations."""

import socket
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from traceback import walk_stack
from types import FrameType
from typing import Any, Final, NamedTuple, override

from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.turn_results import Outcome
from paxos_ray.durable.runtime.activations import Activations
from paxos_ray.durable.runtime.diagnostics.object_snapshots import Role
from paxos_ray.durable.runtime.diagnostics.step_changes import StepWatch, may_share
from paxos_ray.durable.runtime.loaded_run import LoadedRun
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.workflows.activation.effects import Effects
from paxos_ray.durable.workflows.journal import Version
from paxos_ray.durable.workflows.loop import RunLoop
from paxos_ray.machines.actors.schema.run_rows import RUNNING
from paxos_ray.machines.classes.running_method import in_workflow
from paxos_ray.machines.context import current_context
from paxos_ray.machines.user_code.user_modules import is_user_module
from paxos_ray.system.frames import profiling
from paxos_ray.wire.errors import NotDeterministic

_WATCHED_RUNS: Final = 5  # per workflow and host
_WATCHED_EVENTS: Final = 300_000  # total calls and returns across the watched runs

_NETWORK: Final = "uses the network"
_PROCESS: Final = "starts a process"
_RAY: Final = "starts work on Ray"

_SOCKET_METHODS: Final = frozenset({"connect", "connect_ex", "send", "sendall", "sendmsg"})
_PROCESS_BUILTINS: Final = frozenset({"system", "fork", "posix_spawn", "posix_spawnp"})
_FUNCTIONS: Final = {
    ("ssl", "SSLSocket.send"): _NETWORK,
    ("ssl", "SSLSocket.write"): _NETWORK,
    ("subprocess", "Popen.__init__"): _PROCESS,
    ("ray.remote_function", "RemoteFunction._remote"): _RAY,
    ("ray.actor", "ActorClass._remote"): _RAY,
    ("ray.actor", "ActorMethod._remote"): _RAY,
}
_FUNCTION_NAMES: Final = frozenset(name for _, name in _FUNCTIONS)
_RAY_WRAPPERS: Final = "wrap_submissions."  # these forward calls from code deployed as source

_EXEMPT: Final = (
    *("logging.", "warnings.", "loguru._handler.", "structlog.", "opentelemetry.sdk."),
    *("pdb.", "bdb.", "debugpy.", "pydevd", "_pydev", "ray.util.rpdb.", "ray.util.debugpy."),
    *("importlib.", "platform.", "asyncio.selector_events.", "paxos_ray.durable.transient."),
)
"""Prefixes of modules whose calls are not attributed to the workflow method.

Do not list modules whose decorators wrap the user's own calls.
"""


class Effect(NamedTuple):
    """A side effect of a workflow method.

    `may_be_guarded` is true if a function on the stack uses `is_replaying`.
    """

    description: str
    may_be_guarded: bool


def effect_of(frame: FrameType, event: str, function: Any, package: str) -> Effect | None:
    """Return the side effect that a `sys.setprofile` event starts, if a workflow caused it.

    The actor's `package` counts as user code.
    """
    action = None
    if event == "c_call":
        if function.__name__ in _SOCKET_METHODS:
            owner = function.__self__
            # Ignore datagrams, which mostly carry metrics.
            if isinstance(owner, socket.socket) and owner.type == socket.SOCK_STREAM:
                action = _NETWORK
        elif function.__name__ in _PROCESS_BUILTINS and function.__module__ in ("posix", "nt"):
            action = _PROCESS
    elif event == "call" and frame.f_code.co_qualname in _FUNCTION_NAMES:
        action = _FUNCTIONS.get((module_of(frame), frame.f_code.co_qualname))
    return _blame(frame, action, package) if action and in_workflow() else None


def module_of(frame: FrameType) -> str:
    """Return the name of the module that a frame is executing."""
    return str(frame.f_globals.get("__name__"))


def place_of(frame: FrameType) -> str:
    """Describe the function and line that a frame is executing."""
    return f"{frame.f_code.co_qualname} ({frame.f_code.co_filename}, line {frame.f_lineno})"


def _blame(innermost: FrameType, action: str, package: str) -> Effect | None:
    """Find the innermost line of user code that led to an action."""
    stack = []
    for frame, _ in walk_stack(innermost):
        if module_of(frame) == RunLoop.__module__:
            break
        if f"{module_of(frame)}.".startswith(_EXEMPT) or frame.f_code.co_name == "__del__":
            return None
        if not frame.f_code.co_qualname.startswith(_RAY_WRAPPERS):
            stack.append(frame)
    may_be_guarded = any("is_replaying" in frame.f_code.co_names for frame in stack)
    place = "a task of the method"
    call = ""
    for frame in stack:
        top, _, _ = module_of(frame).partition(".")
        if top == "paxos_ray":
            return None
        if top == package or is_user_module(module_of(frame)):
            place = place_of(frame)
            break
        if top != "asyncio":
            call = f" in {frame.f_code.co_qualname}()"
    description = (
        f"{place} {action}{call}, which each replay repeats. Make that a step: "
        "await paxos_ray.step(function, *arguments)"
    )
    return Effect(description, may_be_guarded)


class EffectWatch:
    """Detects side effects outside a workflow's steps, which every replay would repeat.

    The watch is a profile function. An audit hook would miss connections that are already open, and
    could never be removed.

    Watches the first runs of one workflow in a host for side effects.

    Watching slows the runs down, so it stops after a fixed number of events or at the first
    finding. `on_effect` is called with the effect's description before the effect happens.
    """

    def __init__(self, on_effect: Callable[[str], None] | None = None) -> None:
        self._on_effect = on_effect
        self.events_left = _WATCHED_EVENTS
        self.runs_left = _WATCHED_RUNS
        self.runs: set[tuple[str, str]] = set()
        """The watched runs, as (actor key, run ID) pairs."""

    @contextmanager
    def watching(self, run: tuple[str, str], package: str) -> Iterator[list[str]]:
        """Watch this thread during an activation, and yield a list that collects the findings."""
        findings: list[str] = []
        imports = 0  # events during imports are ignored: one library could use the whole budget

        def on_event(frame: FrameType, event: str, function: Any) -> None:
            nonlocal imports
            if frame.f_code.co_name == "<module>":
                imports += (event == "call") - (event == "return")
            if imports:
                return
            self.events_left -= 1
            if self.events_left <= 0:
                sys.setprofile(None)
            try:
                effect = effect_of(frame, event, function, package)
                if effect and (not effect.may_be_guarded or current_context.get().is_replaying):
                    findings.append(effect.description)
                    self.events_left = 0
                    if self._on_effect is not None:
                        self._on_effect(effect.description)
            except Exception:  # noqa: BLE001 - it would propagate into the method
                self.events_left = 0

        self.runs.add(run)
        self.runs_left = _WATCHED_RUNS - len(self.runs)
        with profiling(on_event):
            yield findings


class WatchedActivations(Activations):
    """Detects mutations by a workflow's steps, and warns about side effects in its first runs."""

    def __init__(
        self, runner: Runner, runner_of: Callable[[int], Runner], cache_bytes: int
    ) -> None:
        super().__init__(runner, runner_of, cache_bytes)
        self._warned: set[str] = set()  # the workflows whose steps have changed a value
        self._effect_watches = defaultdict[str, EffectWatch](EffectWatch)

    @override
    def _activate(self, turn: Turn, runner: Runner) -> Outcome:
        guard = runner.code.shared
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

    def _activate_watched(self, turn: Turn, runner: Runner) -> Outcome:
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
