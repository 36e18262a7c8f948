"""A run in a host's memory: its method, its code and the actor that it runs on."""

import pickle
import sys
from collections.abc import Callable, Coroutine, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from typing import Any, Final

from paxos_ray.client import tracing
from paxos_ray.durable.calling import large_values
from paxos_ray.durable.code.import_guard import ImportGuard, import_guard
from paxos_ray.durable.collections.owner import ActorCollections, current_collections
from paxos_ray.durable.data.invocation import DetachedInvocation
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.runtime.observability.run_traces import RunTrace
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.runtime.state.storing import Instance
from paxos_ray.durable.runtime.workers import timeout_suspended
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.workflow_contexts.run import RunContext
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.execution import Execution
from paxos_ray.durable.workflows.journal import Entry, Misfit
from paxos_ray.durable.workflows.replay.argument_check import ArgumentCheck
from paxos_ray.durable.workflows.replay.history import FunctionCheck
from paxos_ray.machines.actors.runs.values import PLACEHOLDER
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import InvalidArguments

RUN_BYTES: Final = 12_000
"""The memory used by a waiting run, excluding its journal and large values."""

_NOT_RECORDED: Final = (
    "gets the Field itself for `{}`, because it started before that default could be recorded. To "
    "give such runs the default, write the parameter as in `high: Annotated[int, Field(le=10)] = 5`"
)


class _UserWorkflow:
    """Implements `Workflow` for a method of a user's actor.

    Attributes:
        turn: The current activation, if any.
        value_bytes: The total size of the large values delivered to the method.
        on_read: Called with each value before the method receives it.
    """

    def __init__(
        self, code: ActorClass, method: str, actor: Any, warn: Callable[..., None]
    ) -> None:
        self.warn = warn
        self._class = code
        self.method = method
        self._actor = actor
        self.turn: Turn | None = None
        self.value_bytes = 0
        self.on_read: Callable[[Any], None] | None = None

    def call(self, start: Entry) -> Coroutine[Any, Any, Any]:
        if self.method not in self._class.workflows:
            raise Misfit(f"{self._class.name} has no workflow {self.method} any more")
        args, kwargs = self._read(self._class.arguments, start.payload)
        if self.method in self._class.field_defaults:
            kwargs = with_defaults(self._class, self.method, start, args, kwargs, self.warn)
        function = self._class.functions[self.method]
        try:
            coroutine: Coroutine[Any, Any, Any] = function(self._actor, *args, **kwargs)
        except TypeError as error:
            raise Misfit(
                f"its method does not take its arguments: {error}. Give new parameters defaults"
            ) from None
        return coroutine

    def load(self, entry: Entry) -> Any:
        if entry.kind == journal.SIGNAL:
            (value,), _ = self._read(self._class.arguments, entry.payload)
            return value
        if entry.kind == journal.ERROR:
            return self._class.load_error(entry.payload, entry.error)
        return self._read(self._class.load_value, entry.payload, entry.version)

    def refuse_renames(self) -> None:
        """Load all further values in strict mode. See `ActorClass.strictly`."""
        self._class = self._class.strictly()

    def mismatch_in(self, signal: Entry) -> str:
        """See `ActorClass.mismatch_in`."""
        if self.turn is None or not signal.payload.startswith(PLACEHOLDER):
            return self._class.mismatch_in(signal.payload)
        with timeout_suspended(self.turn):
            return self._class.mismatch_in(signal.payload)

    def load_error_of(self, signal: Entry) -> str:
        """Return why a signal's value cannot be loaded strictly, or an empty string if it can."""
        turn = self.turn if signal.payload.startswith(PLACEHOLDER) else None
        try:
            with nullcontext() if turn is None else timeout_suspended(turn):
                self._class.strictly().arguments(signal.payload)
        except InvalidArguments as error:
            return str(error)
        return ""

    def _read(self, load: Callable[..., Any], payload: bytes, *arguments: Any) -> Any:
        content = large_values.content_of(payload)
        if content is None or self.turn is None:
            value = load(payload, *arguments)
        else:
            self.value_bytes += content.size
            with timeout_suspended(self.turn):
                value = load(payload, *arguments)
        if self.on_read:
            self.on_read(value)
        return value


class _Active:
    """A context manager that lets a turn read collections and execute `run`, if given.

    Unlike `contextmanager`, a class avoids creating a generator for each activation.
    """

    __slots__ = (
        "_collections",
        "_collections_token",
        "_context_token",
        "_guard_token",
        "_reader",
        "_run",
        "_turn",
    )

    def __init__(
        self,
        runner: Runner,
        turn: Turn,
        collections: ActorCollections,
        run: LoadedRun | None = None,
    ) -> None:
        self._turn = turn
        self._collections = collections
        self._reader = partial(runner.read_items, turn)
        self._run = run

    def __enter__(self) -> None:
        self._collections.reader = self._reader
        self._collections_token = current_collections.set(self._collections)
        if self._run is not None:
            self._run.workflow.turn = self._turn
            self._context_token = current_context.set(self._run.context)
            self._guard_token = import_guard.set(self._run.guard)

    def __exit__(self, *_: object) -> None:
        self._collections.reader = None
        current_collections.reset(self._collections_token)
        if self._run is not None:
            self._run.workflow.turn = None
            current_context.reset(self._context_token)
            import_guard.reset(self._guard_token)


class LoadedRun:
    """A run in memory, with a private copy of its actor."""

    def __init__(self, runner: Runner, turn: Turn, start: Entry) -> None:
        self.instance = Instance(runner.states.new_collections())
        self.size = 0
        self.step_watch: Any = None
        """A `StepWatch`, once the run has had a step that could change its values."""
        self.runner = runner
        self.is_pinned = turn.method in runner.code.pinned or _is_pinned(turn)
        self.guard = runner.code.import_guard() if self.is_pinned else None
        with _Active(runner, turn, self.instance.collections):
            runner.load(turn, self.instance)
        warn = partial(runner.report_mistake, turn.actor.key, turn.run_id)
        self.workflow = _UserWorkflow(runner.code, turn.method, self.instance.object, warn)
        arguments = ArgumentCheck(self.instance.object, runner.code.version, warn)
        functions = FunctionCheck(type(self.instance.object))
        self.execution = Execution(self.workflow, start, arguments, functions)
        self.execution.tenant = turn.actor.tenant
        invocation = DetachedInvocation(
            turn.actor.key,
            id=self.execution.seed,
            method=turn.method,
            active_timers=turn.actor.timers,
            instance=self.instance,
        )
        self.context = RunContext(runner, invocation, turn.run_id, self.execution)
        self.trace = None
        if tracing.API in sys.modules:
            name = large_values.RunName(runner.name, turn.actor.key, turn.run_id)
            self.trace = RunTrace.of(runner.island.name, name, turn.method, start)
        if self.trace is not None:
            self.execution.prepare = self.trace.enter

    @property
    def memory_bytes(self) -> int:
        """The run's approximate memory use, assuming that the method kept every value."""
        return RUN_BYTES + self.size + self.workflow.value_bytes

    def note_given(self) -> None:
        """Pass every value that the method reads from its journal to the argument check."""
        self.workflow.on_read = self.execution.arguments.note_given

    def active(self, turn: Turn) -> _Active:
        """Return a context manager inside which the method can run."""
        return _Active(self.runner, turn, self.instance.collections, self)


def check_guard(guard: ImportGuard, reads_files: bool) -> None:
    """Raise `Misfit` if the guarded run must pause."""
    if reads_files:
        with suppress(ImportError):
            guard.check_files()
    if guard.refusal:
        raise Misfit(guard.refusal)


def _is_pinned(turn: Turn) -> bool:
    return turn.journal is not None and turn.journal.version.is_pinned


def record_defaults(code: ActorClass, method: str, start: Entry) -> Entry:
    """Add omitted arguments' defaults to the `start` entry of a method with `FieldDefaults`.

    A factory such as `uuid4` returns a different value each time, so replays use the recorded
    values. A run without a record may have received the `Field` objects themselves, and must replay
    that way.
    """
    try:
        defaults = code.field_defaults[method].for_call(*code.arguments(start.payload))
        packed = code.pack_value(defaults)
    except Exception:  # noqa: BLE001 - the run tries again, and pauses with a factory's error
        packed = pickle.dumps({}, 5)
    return start._replace(defaults=packed, version=code.generation)


def with_defaults(
    code: ActorClass,
    method: str,
    start: Entry,
    args: Sequence[Any],
    kwargs: dict[str, Any],
    warn: Callable[..., None],
) -> dict[str, Any]:
    """Return a run's keyword arguments, including defaults. Factory errors propagate."""
    fields = code.field_defaults[method]
    omitted = fields.omitted(args, kwargs)
    if not start.defaults:
        if omitted:
            warn(_NOT_RECORDED, "`, `".join(omitted))
        return kwargs
    recorded = code.load_value(start.defaults, start.version)
    kwargs = kwargs | {name: recorded[name] for name in omitted if name in recorded}
    return kwargs | fields.for_call(args, kwargs)  # new code may have more parameters
