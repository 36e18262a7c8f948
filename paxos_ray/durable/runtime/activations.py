"""Runs the turns of workflows: the one that starts a run, and its activations."""

from __future__ import annotations

import asyncio
import pickle
import secrets
import sys
import threading
import time
import weakref
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from functools import cache, partial
from math import inf
from queue import SimpleQueue
from typing import Any, Final

from paxos_ray.durable.calling import large_values
from paxos_ray.durable.calling.large_values import LARGE_BYTES, RunName
from paxos_ray.durable.collections.owner import ActorCollections, current_collections
from paxos_ray.durable.data.effects import Outgoing
from paxos_ray.durable.data.invocation import DetachedInvocation
from paxos_ray.durable.data.protocol import NO_RESULT, encode_run_id
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.durable.host.runs import paused
from paxos_ray.durable.host.slots import STARTS, Outcome, RunDelivery, RunUpdate, Turn, TurnKind
from paxos_ray.durable.runtime.interfaces import WorkflowClass, WorkflowRunner
from paxos_ray.durable.runtime.misuse import encode_raised, for_user
from paxos_ray.durable.runtime.storing import CACHE_SHARE, Instance
from paxos_ray.durable.workflow_contexts import RunContext
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.argument_check import ArgumentCheck
from paxos_ray.durable.workflows.effects import Effects
from paxos_ray.durable.workflows.execution import POLLING, ContinueAsNew, Execution, Misfit
from paxos_ray.durable.workflows.history import History
from paxos_ray.durable.workflows.journal import Entry
from paxos_ray.durable.workflows.replay import Replay
from paxos_ray.durable.workflows.run import noting_runs
from paxos_ray.machines.actors.runs.values import PLACEHOLDER
from paxos_ray.machines.actors.schema.run_rows import (
    CANCELLED,
    COMPLETED,
    CONTINUED,
    FAILED,
    MAX_RUN_BYTES,
    RUNNING,
    WAITING,
)
from paxos_ray.machines.classes.results import failure_of, raised
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import NestedCall, TooLarge, format_error
from paxos_ray.machines.level import Feature
from paxos_ray.wire.errors import UpgradeNeeded

RUN_BYTES: Final = 12_000
"""The memory of a run that waits, without its journal and its large values."""

MAX_CONTINUATIONS: Final = 100
"""A cancellation waits through this many continuations of a method that never waits. Then the run
ends, as if it had been cancelled before its first line."""

_MAX_NOTE_LENGTH: Final = 8_192


class _UserWorkflow:
    """The `Workflow` of a method of this object. `turn` is the activation that runs, if any. It
    has given the method large values of `value_bytes`. `on_read` is shown each value first."""

    def __init__(
        self, code: WorkflowClass, method: str, actor: Any, warn: Callable[..., None]
    ) -> None:
        self.warn = warn
        self._class = code
        self._method = method
        self._actor = actor
        self.turn: Turn | None = None
        self.value_bytes = 0
        self.on_read: Callable[[Any], None] | None = None

    def call(self, start: Entry) -> Coroutine[Any, Any, Any]:
        if self._method not in self._class.workflows:
            raise Misfit(f"{self._class.name} has no workflow {self._method} any more")
        args, kwargs = self._read(self._class.arguments, start.payload)
        function = self._class.functions[self._method]
        coroutine: Coroutine[Any, Any, Any] = function(self._actor, *args, **kwargs)
        return coroutine

    def load(self, entry: Entry) -> Any:
        if entry.kind == journal.SIGNAL:
            (value,), _ = self._read(self._class.arguments, entry.payload)
            return value
        if entry.kind == journal.ERROR:
            return self._class.load_error(entry.payload, entry.error)
        return self._read(self._class.load_value, entry.payload, entry.version)

    def _read(self, load: Callable[..., Any], payload: bytes, *arguments: Any) -> Any:
        content = large_values.content_of(payload)
        if content is None or self.turn is None:
            value = load(payload, *arguments)
        else:
            self.value_bytes += content.size
            with _moving_value(self.turn):
                value = load(payload, *arguments)
        if self.on_read:
            self.on_read(value)
        return value


class _Active:
    """Within this, a turn can read these collections, and run the method of a `run` if it has one.
    Unlike `contextmanager`, a class needs no generator for each activation."""

    __slots__ = ("_collections", "_collections_token", "_context_token", "_reader", "_run", "_turn")

    def __init__(
        self,
        runner: WorkflowRunner,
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

    def __exit__(self, *_: object) -> None:
        self._collections.reader = None
        current_collections.reset(self._collections_token)
        if self._run is not None:
            self._run.workflow.turn = None
            current_context.reset(self._context_token)


class LoadedRun:
    """A run in memory. It has a copy of its actor that nothing else uses."""

    def __init__(self, runner: WorkflowRunner, turn: Turn, start: Entry) -> None:
        self.instance = Instance(runner.states.new_collections())
        self.size = 0
        self.contents: dict[tuple[str, str], str] = {}
        """For `step_changes`: what its steps could reach after its last activation."""
        self._runner = runner
        with _Active(runner, turn, self.instance.collections):
            runner.load(turn, self.instance)
        warn = partial(runner.report_mistake, turn.actor.key, turn.run_id)
        self.workflow = _UserWorkflow(runner.code, turn.method, self.instance.object, warn)
        arguments = ArgumentCheck(self.instance.object, runner.code.version, warn)
        self.execution = Execution(self.workflow, start, arguments)
        invocation = DetachedInvocation(
            turn.actor.key,
            id=self.execution.seed,
            method=turn.method,
            active_timers=turn.actor.timers,
            instance=self.instance,
        )
        self.context = RunContext(runner, invocation, turn.run_id, self.execution)

    @property
    def memory_bytes(self) -> int:
        """About its memory, if the method has kept all that it has got."""
        return RUN_BYTES + self.size + self.workflow.value_bytes

    def note_given(self) -> None:
        """Show the check of arguments all that the method gets from its journal."""
        self.workflow.on_read = self.execution.arguments.note_given

    def active(self, turn: Turn) -> _Active:
        """Within this, the method can run."""
        return _Active(self._runner, turn, self.instance.collections, self)


class _RunInstance:
    """The instance of an actor during a run, which is unwound when the host drops this. So no
    variable may hold it: a traceback in the run could keep that."""

    def __init__(self, loaded: LoadedRun) -> None:
        self.loaded = loaded
        finalizer = weakref.finalize(self, _to_unwind().put, loaded.execution)
        finalizer.atexit = False


class Activations:
    """For the actors of `runner`. Nothing that a user's code raises leaves `run`."""

    def __init__(self, runner: WorkflowRunner, cache_bytes: int) -> None:
        self._runner = runner
        self._most_bytes = cache_bytes // CACHE_SHARE

    def run(self, turn: Turn) -> Outcome:
        """Run any turn."""
        if turn.kind in STARTS:
            outcome = self._start(turn)  # a migration can turn it into a plain message
            return self._started(turn, outcome) if turn.kind in STARTS else outcome
        if turn.kind is not TurnKind.ACTIVATION:
            return self._runner.run(turn)
        turn.thread = threading.get_ident()
        try:
            if turn.instance is None and self._runner.needs_migration(turn.actor):
                return self._migrate(turn)
            return self._activate(turn)
        except BaseException as error:  # noqa: BLE001 - the turn must end in any case
            why = str(error) if type(error) is Misfit else format_error(error)
            why = why[:_MAX_NOTE_LENGTH]
            if turn.journal and journal.ends_with_retry(turn.journal.rows):
                why = f"it cannot be retried with this code and this state of its actor: {why}"
                return Outcome(NO_RESULT, run=RunUpdate(FAILED, why))
            return paused(why)

    def _new_seed(self) -> str:
        """The simulator replaces this and `_instance_of`, which are not deterministic."""
        return secrets.token_hex(16)

    def _instance_of(self, loaded: LoadedRun) -> object:
        return _RunInstance(loaded)

    def _start(self, turn: Turn) -> Outcome:
        if not turn.payload.startswith(PLACEHOLDER):
            return self._runner.run(turn)
        with _moving_value(turn):  # the runner checks the arguments
            return self._runner.run(turn)

    def _started(self, turn: Turn, outcome: Outcome) -> Outcome:
        """The runner has only created or migrated the actor. The method begins with the stored
        state, as each replay will."""
        if outcome.error is not None or outcome.state == b"":
            return outcome
        if turn.is_retry:
            _, options = pickle.loads(turn.payload)
            from_step = options.get("new_keys_from") or options.get("from_step", "")
            entry = Entry(journal.RETRY, from_step, is_restart="new_keys_from" in options)
        else:
            entry = self._start_entry(turn.payload)
        content = large_values.content_of(entry.payload)
        if content is not None:  # a caller only lends it
            keeping = Outgoing(self._name_of(turn).keeping(content), 0, len(entry.payload))
            outcome = outcome._replace(messages=[*outcome.messages, keeping])
        packed = entry.pack({"time_ms": self._runner.now_ms()})
        update = RunUpdate(RUNNING, entries=[packed])
        return outcome._replace(reply=encode_run_id(turn.actor.key, turn.run_id), run=update)

    def _name_of(self, turn: Turn) -> RunName:
        return RunName(self._runner.name, turn.actor.key, turn.run_id)

    def _payload_for(self, turn: Turn, pickled: bytes, is_call: bool) -> bytes:
        """The result of a run, or its next arguments, as they go into the log."""
        if len(pickled) <= MESSAGE_BYTES:
            return pickled
        client = self._runner.island._client  # noqa: SLF001 - of this package
        subject = f"the {'arguments' if is_call else 'result'} of {turn.method}"
        with _moving_value(turn):
            content = large_values.keep(client, self._name_of(turn), pickled, subject)
        return large_values.placeholder(content, is_call)

    def _start_entry(self, arguments: bytes) -> Entry:
        version = journal.version_at(self._runner.level())
        return Entry(journal.START, journal.seed_for(version, self._new_seed()), arguments)

    def _migrate(self, turn: Turn) -> Outcome:
        """A migration must not be part of each replay, so its result is stored first."""
        outcome = self._runner.run(turn)
        turn.instance = None
        if outcome.error is not None:
            return paused(outcome.error)
        if outcome.state == b"":
            return outcome._replace(run=RunUpdate(CANCELLED, "a migration has deleted its actor"))
        return outcome._replace(run=RunUpdate(RUNNING, is_put_off=True))

    def _activate(self, turn: Turn) -> Outcome:
        assert turn.run is not None
        if turn.instance is None:
            self._replay(turn)
        loaded: LoadedRun = turn.instance.loaded
        with loaded.active(turn):
            loaded.execution.attempts.level = self._runner.level()
            messages = turn, *turn.delivery.signals
            mail = [each.delivery.entry for each in messages if each.delivery.entry is not None]
            effects = loaded.execution.activate(mail, turn.run.events, self._runner.now_ms())
            loaded.size += effects.size - effects.passing_bytes
            turn.item_bytes = min(loaded.memory_bytes, self._most_bytes)
            try:
                self._check(turn, loaded, effects)
                outcome = self._outcome(turn, loaded, effects)
            except BaseException as error:  # noqa: BLE001 - the run's callers get it
                outcome = _with_effects(self._failed(turn, loaded, error), effects)
        has_signals = loaded.execution.inbox.total and self._runner.level() >= Feature.JOURNALS_2
        return self._with_unread(turn, loaded.execution, outcome) if has_signals else outcome

    def _with_unread(self, turn: Turn, execution: Execution, outcome: Outcome) -> Outcome:
        """Tell the store how many signals are unread: rule "signals accounted for"."""
        assert outcome.run is not None
        unread = execution.inbox.count_unread()
        if outcome.run.state in (COMPLETED, CONTINUED):
            execution.inbox.warn_of_overlooked()
        if unread and outcome.run.state in (COMPLETED, CANCELLED):
            names = [signal.name for signal in execution.inbox.unread()]
            self._runner.report_unread(turn.actor.key, turn.run_id, names)
        return outcome._replace(run=outcome.run._replace(unread=unread))

    def _replay(self, turn: Turn) -> None:
        assert turn.journal is not None
        history = History(turn.journal.rows)
        loaded = self._load(turn, history)
        turn.instance = self._instance_of(loaded)
        loaded.size = turn.journal.size
        loaded.execution.attempts.level = self._runner.level()
        with loaded.active(turn):
            again = partial(self._rehearse, turn, history, loaded.execution.arguments)
            Replay(loaded.execution, history).complete(self._runner.now_ms(), again)

    def _rehearse(self, turn: Turn, history: History, first: ArgumentCheck) -> ArgumentCheck:
        """Replay a copy of a run, which has no effects: rule "same content"."""
        turn.timed_from = time.monotonic()  # a run that fitted the time limit must still do so
        copy = LoadedRun(self._runner, turn, history.entries[0])
        copy.execution.attempts.level = self._runner.level()
        if first.is_unsure:
            copy.note_given()
        with copy.active(turn):
            try:
                Replay(copy.execution, history).rehearse()
            finally:
                copy.execution.unwind()
        return copy.execution.arguments

    def _load(self, turn: Turn, history: History) -> LoadedRun:
        return LoadedRun(self._runner, turn, history.entries[0])

    def _check(self, turn: Turn, loaded: LoadedRun, effects: Effects) -> None:
        """A test island raises an error here to fail the run."""

    def _outcome(self, turn: Turn, loaded: LoadedRun, effects: Effects) -> Outcome:
        """Raises the error with which the run ends."""
        execution = loaded.execution
        if execution.main is not None and execution.main.done():
            return _with_effects(self._ended(turn, loaded, execution.main), effects)
        assert turn.run is not None
        if loaded.size + turn.run.noted_bytes > MAX_RUN_BYTES:
            raise TooLarge(
                f"the journal and the output of the run exceed {MAX_RUN_BYTES >> 20} MiB. Let "
                "steps return keys of a large_map, or call context().continue_as_new in time"
            )
        if execution.loop.is_spinning:
            raise NestedCall(POLLING)
        waits_for = execution.waits_for
        if not waits_for:
            raise NestedCall(
                "a workflow waits for something that is neither a step, a timer nor a signal, such "
                "as an asyncio.Event or a lock, so nothing could wake it. To wait for another "
                "method or program, use context().receive(name) and run.signal(name)"
            )
        # The slot's next owner loads only the runs that are running: rule "resumed steps".
        state = RUNNING if execution.attempts.under_way else WAITING
        update = RunUpdate(
            state, waits_for, wake_ms=execution.wake_ms, entries=effects.entries, effects=effects
        )
        return Outcome(NO_RESULT, messages=effects.messages, run=update)

    def _ended(self, turn: Turn, loaded: LoadedRun, main: asyncio.Task[Any]) -> Outcome:
        """Raises the error of the method, or that of storing its result."""
        if (order := _continuation(main)) is not None:
            if turn.delivery.continuations >= MAX_CONTINUATIONS:
                return Outcome(NO_RESULT, run=RunUpdate(CANCELLED, "it was cancelled"))
            return self._continued(turn, loaded, order)
        result = self._runner.pack_result(main.result(), LARGE_BYTES)
        update = RunUpdate(COMPLETED, reply=self._payload_for(turn, result, is_call=False))
        if loaded.context.deletes:
            return Outcome(NO_RESULT, state=b"", run=update)
        outcome = self._runner.states.outcome(
            turn, loaded.instance, loaded.context, reply=NO_RESULT, before=None
        )
        return outcome._replace(run=update)

    def _continued(self, turn: Turn, loaded: LoadedRun, order: ContinueAsNew) -> Outcome:
        """Store the actor, and begin another journal. Raises `TooLarge`, `UpgradeNeeded`."""
        execution = loaded.execution
        if self._runner.level() < Feature.JOURNALS_2:
            raise UpgradeNeeded("continue_as_new needs a newer paxos_ray: renew the island")
        arguments = self._payload_for(turn, order.arguments, is_call=True)
        start = self._start_entry(arguments)._replace(number=execution.continuations + 1)
        entries = [start._replace(time_ms=execution.loop.now_ms).pack()]
        for signal in execution.inbox.unread():
            kept = Entry(signal.kind, signal.name, signal.payload, time_ms=signal.time_ms)
            entries.append(kept._replace(is_batched=True).pack())
        if sum(map(len, entries[1:])) > 2 * MESSAGE_BYTES:
            raise TooLarge(
                "a run can continue as new with 8 MiB of unread signals: receive more of them first"
            )
        children = set(order.children)
        with noting_runs(children):
            outcome = self._runner.states.outcome(
                turn, loaded.instance, loaded.context, reply=NO_RESULT, before=None
            )
        # If the method has ended before it got a cancellation, that one stays for the next.
        entry = turn.delivery.entry
        is_cancellation = entry is not None and entry.kind == journal.CANCEL
        if execution.is_cancelled or not is_cancellation:
            entry = None
        turn.delivery = RunDelivery(entry, turn.delivery.continuations + 1, turn.delivery.signals)
        return outcome._replace(
            run=RunUpdate(CONTINUED, entries=entries, children=sorted(children))
        )

    def _failed(self, turn: Turn, loaded: LoadedRun, error: BaseException) -> Outcome:
        if isinstance(error, asyncio.CancelledError) and loaded.execution.is_cancelled:
            return Outcome(NO_RESULT, run=RunUpdate(CANCELLED, "it was cancelled"))
        if isinstance(error, asyncio.CancelledError) and sys.version_info < (3, 11, 3):
            error.add_note(
                "Nobody has cancelled the run. In this Python, asyncio.timeout raises this error "
                "instead of TimeoutError after a task group has failed. Use Python 3.11.3 or "
                "later, or asyncio.wait_for, and retry the run"
            )
        if key := loaded.execution.futile_retry:
            error.add_note(
                "The retry has run no step. The method had gone on after the error of the step "
                f"{journal.name_in(key)}, as in `finally` or `except`, so that error stays. To go "
                f"back to that step, call retry(from_step={key!r})"
            )
        reply = raised(for_user(error, loaded.instance.object))
        text = failure_of(reply)
        return Outcome(NO_RESULT, text, run=RunUpdate(FAILED, text, encode_raised(reply)))


@contextmanager
def _moving_value(turn: Turn) -> Iterator[None]:
    """A large value takes as long as the network and the voters need, which is not the method's
    fault. A limit for that time could pause a run at each replay."""
    turn.timed_from = inf
    try:
        yield
    finally:
        turn.timed_from = time.monotonic()


def _continuation(main: asyncio.Task[Any]) -> ContinueAsNew | None:
    """The exception of `continue_as_new`, if that alone has ended a method."""
    error = None if main.cancelled() else main.exception()
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:  # a task group's
        (error,) = error.exceptions
    return error if isinstance(error, ContinueAsNew) else None


def _with_effects(outcome: Outcome, effects: Effects) -> Outcome:
    assert outcome.run is not None
    entries = outcome.run.entries or effects.entries  # a continuation has a new journal
    update = outcome.run._replace(entries=entries, effects=effects)
    return outcome._replace(messages=effects.messages, run=update)


@cache
def _to_unwind() -> SimpleQueue[Execution]:
    """The queue of a thread that unwinds runs: no lock may wait for users' code."""

    def unwind() -> None:
        while True:
            with suppress(BaseException):
                queue.get().unwind()

    queue: SimpleQueue[Execution] = SimpleQueue()
    threading.Thread(target=unwind, name="paxos_ray runs", daemon=True).start()
    return queue
