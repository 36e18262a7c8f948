"""Runs the turns of workflows: the one that starts a run, and its activations."""

from __future__ import annotations

import asyncio
import pickle
import secrets
import sys
import threading
import time
import weakref
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from queue import SimpleQueue
from typing import Any, Final, cast

from paxos_ray.client.tracing import API, continue_trace
from paxos_ray.durable.calling import large_values
from paxos_ray.durable.calling.large_values import LARGE_BYTES, RunName
from paxos_ray.durable.code.task_errors import cause_of
from paxos_ray.durable.data.effects import Outgoing
from paxos_ray.durable.data.protocol import NO_RESULT, encode_run_id
from paxos_ray.durable.data.trace_headers import HEADER_END, header_in, with_header
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.durable.host.runs import not_a_workflow, paused, with_misfit
from paxos_ray.durable.host.slots import (
    STARTS,
    Cause,
    Outcome,
    RunDelivery,
    RunUpdate,
    Turn,
    TurnKind,
)
from paxos_ray.durable.runtime.checked_replay import CheckedReplay
from paxos_ray.durable.runtime.import_waits import ImportPending
from paxos_ray.durable.runtime.interfaces import WorkflowRunner
from paxos_ray.durable.runtime.loaded_run import LoadedRun, check_guard, moving_value
from paxos_ray.durable.runtime.misuse import encode_raised, for_user
from paxos_ray.durable.runtime.run_copies import RunCopies
from paxos_ray.durable.runtime.run_traces import RunTrace
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.runtime.storing import CACHE_SHARE
from paxos_ray.durable.runtime.trials import after_migration, check_detached
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.effects import Effects
from paxos_ray.durable.workflows.execution import POLLING, ContinueAsNew, Execution, Misfit
from paxos_ray.durable.workflows.history import History
from paxos_ray.durable.workflows.journal import Entry
from paxos_ray.durable.workflows.log_sources import mark_of
from paxos_ray.durable.workflows.run import noting_runs
from paxos_ray.machines.actors.runs.values import PLACEHOLDER, digest_in, stored_keys
from paxos_ray.machines.actors.schema.failure_messages import PINNED_MARK, pinned_version
from paxos_ray.machines.actors.schema.run_rows import (
    CANCELLED,
    COMPLETED,
    CONTINUED,
    FAILED,
    MAX_RUN_BYTES,
    NO_VERSION,
    NOTE,
    PAUSED,
    RUNNING,
    WAITING,
    RunVersion,
)
from paxos_ray.machines.classes.results import failure_of, raised
from paxos_ray.machines.errors import InvalidArguments, NestedCall, TooLarge, format_error
from paxos_ray.machines.pickling.applications import turn_imports
from paxos_ray.wire.errors import PaxosError

MAX_CONTINUATIONS: Final = 100
"""A cancellation waits through this many continuations of a method that never waits. Then the run
ends, as if it had been cancelled before its first line."""

_MAX_NOTE_LENGTH: Final = 8_192


class _RunInstance:
    """The instance of an actor during a run, which is unwound when the host drops this. So no
    variable may hold it: a traceback in the run could keep that."""

    def __init__(self, loaded: LoadedRun) -> None:
        self.loaded = loaded
        finalizer = weakref.finalize(self, _to_unwind().put, loaded.execution)
        finalizer.atexit = False


class Activations:
    """Activates the runs of the actors of `runner`. `runner_of` returns that of an earlier version,
    and raises `Misfit`. Nothing that a user's code raises leaves `run`."""

    _has_spans = True

    def __init__(
        self, runner: WorkflowRunner, runner_of: Callable[[int], WorkflowRunner], cache_bytes: int
    ) -> None:
        self._runner = runner
        self._runner_of = runner_of
        self._most_bytes = cache_bytes // CACHE_SHARE
        self.host: journal.PackedProcess | None = None
        """The process that runs the activations."""
        self.needs_import: Callable[[int], bool] = lambda _: False
        """See `EarlierCode.needs_import`."""

    def run(self, turn: Turn) -> Outcome:
        """Run any turn."""
        if turn.payload.endswith(HEADER_END):
            continue_trace(header_in(turn.payload))
        if turn.kind in STARTS:
            outcome = self._start(turn)  # a migration can turn it into a plain message
            return self._started(turn, outcome) if turn.kind in STARTS else outcome
        if turn.kind is not TurnKind.ACTIVATION:
            if turn.copy is not None:
                return self._copies().answer(turn)
            if turn.kind is TurnKind.COPY:
                turn.thread = threading.get_ident()
                return self._copies().make(turn)
            if PINNED_MARK in turn.message_id:
                return self._handle_failure(turn)
            return self._runner.run(turn)
        turn.thread = threading.get_ident()
        try:
            if turn.instance is None:
                return self._choose_code(turn)
            return self._activate(turn, turn.instance.loaded.runner)
        except BaseException as error:  # noqa: BLE001 - the turn must end in any case
            return with_misfit(turn, _stopped(turn, _describe(error)))

    def _copies(self) -> RunCopies:
        """Only real hosts have live queries, and theirs are real runners."""
        runner = cast(Runner, self._runner)
        runner_of = cast(Callable[[int], Runner], self._runner_of)
        return RunCopies(runner, runner_of, self.needs_import, self._most_bytes)

    def _new_seed(self) -> str:
        """The simulator replaces this and `_instance_of`, which are not deterministic."""
        return journal.seed_for(journal.version_at(self._runner.level()), secrets.token_hex(16))

    def _instance_of(self, loaded: LoadedRun) -> object:
        return _RunInstance(loaded)

    def _start(self, turn: Turn) -> Outcome:
        if turn.journal and turn.journal.version.is_pinned:
            if turn.actor.state:
                return Outcome(NO_RESULT)  # a retry, whose activation decides on the migration
            with suppress(Misfit):
                return self._create_actor(turn, turn.journal.version.version)
        if not turn.payload.startswith(PLACEHOLDER):
            return self._runner.run(turn)
        with moving_value(turn):  # the runner checks the arguments
            return self._runner.run(turn)

    def _create_actor(self, turn: Turn, version: int) -> Outcome:
        """For the retry of a pinned run whose actor was deleted. Raises `Misfit`."""
        try:
            return self._run_with(self._needed_runner(turn, version), turn)
        except ImportPending as pending:
            return Outcome(NO_RESULT, _describe(pending))

    def _handle_failure(self, turn: Turn) -> Outcome:
        """Give the failure of a pinned run to that run's code, if it can still have the actor.
        After a change by newer code it could not retry the run: rule "old code reads old states".
        """
        version = pinned_version(self._runner.id, turn.message_id)
        if version not in (0, self._runner.version):
            with suppress(Misfit, PaxosError):  # its code goes with the run, which may be deleted
                try:
                    return self._run_with(self._pinned_runner(turn, version), turn)
                except ImportPending as pending:
                    return Outcome(NO_RESULT, _describe(pending))
        return self._runner.run(turn)

    def _run_with(self, runner: WorkflowRunner, turn: Turn) -> Outcome:
        turn.instance = None  # its collections belong to one version
        outcome = runner.run(turn)
        turn.instance = None
        return outcome

    def _runner_for(self, turn: Turn, version: int) -> WorkflowRunner:
        if version == self._runner.version:
            return self._runner
        with moving_value(turn):
            return self._runner_of(version)

    def _needed_runner(self, turn: Turn, version: int) -> WorkflowRunner:
        """The runner of a version, for a turn that must wait if that version's import fails."""
        try:
            return self._runner_for(turn, version)
        except ImportPending as pending:
            turn_imports.failure = _describe(pending)
            raise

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
        if API in sys.modules and self._has_spans and not turn.is_retry:
            trace = RunTrace.of(self._runner.island.name, self._name_of(turn), turn.method, entry)
            if trace is not None:
                update = trace.start(Entry.unpack(packed))
        return outcome._replace(reply=encode_run_id(turn.actor.key, turn.run_id), run=update)

    def _name_of(self, turn: Turn) -> RunName:
        return RunName(self._runner.name, turn.actor.key, turn.run_id)

    def _payload_for(self, turn: Turn, pickled: bytes, is_call: bool) -> bytes:
        """The result of a run, or its next arguments, as they go into the log."""
        if len(pickled) <= MESSAGE_BYTES:
            return pickled
        client = self._runner.island._client  # noqa: SLF001 - of this package
        subject = f"the {'arguments' if is_call else 'result'} of {turn.method}"
        with moving_value(turn):
            content = large_values.keep(client, self._name_of(turn), pickled, subject)
        return large_values.placeholder(content, is_call)

    def _start_entry(self, arguments: bytes) -> Entry:
        return Entry(journal.START, self._new_seed(), arguments)

    def _choose_code(self, turn: Turn) -> Outcome:
        """Activate a run that is not in memory."""
        runner = self._runner
        known = NO_VERSION if turn.journal is None else turn.journal.version
        if known.is_pinned and not known.is_moving:
            if not self._has_lost_code(turn):
                return self._activate_pinned(turn, known.version)
            if turn.method not in runner.code.workflows:
                return Outcome(NO_RESULT, run=RunUpdate(FAILED, not_a_workflow(turn.method)))
        migration = self._migrate(turn, runner) if runner.needs_migration(turn.actor) else None
        is_new_code = known.version not in (0, runner.version)
        # The run can go back to its code only until the actor is migrated: rule "fit comes first".
        is_pinned = turn.method in runner.code.pinned
        is_tried = is_new_code and (known.is_moving or migration or is_pinned)
        if is_tried and (stop := self._try(turn, migration)):
            if known.is_moving:
                return self._stay(turn, stop.note)
            if stop.state == PAUSED:
                return _stopped(turn, stop.note)
        outcome = migration or self._activate(turn, runner)
        if (known.version or is_pinned) and outcome.run and outcome.run.state != PAUSED:
            return _with_version(outcome, RunVersion(runner.version, is_pinned))
        return with_misfit(turn, outcome) if known.is_moving else outcome

    def _has_lost_code(self, turn: Turn) -> bool:
        """Whether a pinned run has not begun, and its code cannot have the actor. That happens to
        the run of a handler, which then takes the current code, as a plain handler does."""
        assert turn.journal is not None
        if turn.journal.total > 1:
            return False
        try:
            self._pinned_runner(turn, turn.journal.version.version)
        except Misfit as misfit:
            return not isinstance(misfit, ImportPending)
        return False

    def _pinned_runner(self, turn: Turn, version: int) -> WorkflowRunner:
        """The runner of a version. Raises `Misfit` if that cannot have the turn's actor."""
        runner = self._needed_runner(turn, version)
        if guard := runner.code.import_guard():
            check_guard(guard, reads_files=True)
        if turn.actor.version > runner.code.generation:  # rule "old code reads old states"
            raise Misfit(
                f"it is pinned to version {version}, but newer code has changed its actor. Deploy "
                "code that fits its journal, and retry it"
            )
        return runner

    def _activate_pinned(self, turn: Turn, version: int) -> Outcome:
        runner = self._pinned_runner(turn, version)
        if runner.needs_migration(turn.actor):
            return self._migrate(turn, runner)
        return self._activate(turn, runner)

    def _try(self, turn: Turn, migration: Outcome | None) -> RunUpdate | None:
        """Replay a run with the host's own code, without effects. Returns what would become of it,
        unless it could go on."""
        assert turn.journal is not None
        runner = self._runner
        known = turn.journal.version
        if migration is not None:
            if migration.run is None or not migration.run.is_put_off:
                return migration.run
            runner = after_migration(runner, migration)
        history = History(turn.journal.rows)
        try:
            loaded = LoadedRun(runner, turn, history.entries[0])
            with loaded.active(turn):
                try:
                    self._complete(turn, history, loaded)
                    if loaded.execution.main is None:
                        loaded.workflow.call(history.entries[0]).close()
                    if known.is_pinned:
                        check_detached(
                            history, lambda: self._runner_for(turn, known.version).code, loaded
                        )
                    error = _error_of(loaded.execution.main)
                finally:
                    loaded.execution.unwind()
        except BaseException as misfit:  # noqa: BLE001 - a replay can raise anything
            return RunUpdate(PAUSED, _describe(misfit))
        finally:
            turn.timed_from = time.monotonic()  # the real replay gets its own time
        return None if error is None else RunUpdate(FAILED, f"the code raises {_describe(error)}")

    def _stay(self, turn: Turn, misfit: str) -> Outcome:
        """The outcome for a run that was to move, and does not fit."""
        assert turn.journal is not None
        if turn.journal.version.is_pinned:
            try:
                outcome = self._activate_pinned(turn, turn.journal.version.version)
            except BaseException as error:  # noqa: BLE001 - the turn must end in any case
                outcome = _stopped(turn, f"{_describe(error)}. With the current code, {misfit}")
        elif turn.journal.state == RUNNING:  # it cannot wait for other code
            outcome = paused(misfit)
        else:
            outcome = Outcome(NO_RESULT, run=RunUpdate(NOTE, is_put_off=True))
        return _with_version(outcome, RunVersion(misfit=misfit))

    def _migrate(self, turn: Turn, runner: WorkflowRunner) -> Outcome:
        """A migration must not be part of each replay, so its result is stored first."""
        outcome = runner.run(turn)
        turn.instance = None
        if outcome.error is not None:
            return paused(outcome.error)
        if outcome.state == b"":
            return outcome._replace(run=RunUpdate(CANCELLED, "a migration has deleted its actor"))
        return outcome._replace(run=RunUpdate(RUNNING, is_put_off=True))

    def _activate(self, turn: Turn, runner: WorkflowRunner) -> Outcome:
        assert turn.run is not None
        if turn.instance is None:
            self._replay(turn, runner)
        loaded: LoadedRun = turn.instance.loaded
        with loaded.active(turn):
            loaded.execution.attempts.level = self._runner.level()
            messages: Sequence[Turn] = turn, *turn.delivery.signals
            has_mail = turn.delivery.entry is not None or len(messages) > 1
            if unreadable := has_mail and _unreadable(loaded, messages):
                messages = [each for each in messages if each not in unreadable]
            mail = [each.delivery.entry for each in messages if each.delivery.entry is not None]
            if loaded.guard:  # the results of running steps are recorded first
                check_guard(loaded.guard, reads_files=not loaded.execution.attempts.under_way)
            effects = loaded.execution.activate(mail, turn.run.events, self._runner.now_ms())
            if loaded.guard:
                check_guard(loaded.guard, reads_files=False)
            loaded.size += effects.size - effects.passing_bytes
            turn.item_bytes = min(loaded.memory_bytes, self._most_bytes)
            try:
                self._check(turn, loaded, effects)
                outcome = self._outcome(turn, loaded, effects)
            except BaseException as error:  # noqa: BLE001 - the run's callers get it
                outcome = _with_effects(self._failed(turn, loaded, error), effects)
        if loaded.trace is not None and outcome.run:
            outcome = outcome._replace(run=loaded.trace.note(outcome.run))
        if unreadable and outcome.run:
            outcome = outcome._replace(run=outcome.run._replace(unreadable=unreadable))
        has_signals = loaded.execution.inbox.total > 0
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

    def _replay(self, turn: Turn, runner: WorkflowRunner) -> None:
        assert turn.journal is not None
        history = History(turn.journal.rows)
        loaded = self._load(turn, history, runner)
        turn.instance = self._instance_of(loaded)
        loaded.size = turn.journal.size
        if loaded.trace is not None and self._has_spans:
            loaded.trace.follow(turn.journal.rows)
        loaded.execution.host = self.host
        loaded.execution.is_host_named = self.host == history.host
        with loaded.active(turn):
            self._complete(turn, history, loaded)

    def _complete(self, turn: Turn, history: History, loaded: LoadedRun) -> None:
        loaded.execution.attempts.level = self._runner.level()
        replay = CheckedReplay(turn, history, loaded, self._runner_of, self.needs_import)
        replay.complete(self._runner.now_ms())

    def _load(self, turn: Turn, history: History, runner: WorkflowRunner) -> LoadedRun:
        return LoadedRun(runner, turn, history.entries[0])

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
        result = loaded.runner.pack_result(main.result(), LARGE_BYTES)
        update = RunUpdate(COMPLETED, reply=self._payload_for(turn, result, is_call=False))
        if loaded.context._deletes_actor:
            return Outcome(NO_RESULT, state=b"", run=update)
        outcome = loaded.runner.states.outcome(
            turn, loaded.instance, loaded.context, reply=NO_RESULT, before=None
        )
        return outcome._replace(run=update)

    def _continued(self, turn: Turn, loaded: LoadedRun, order: ContinueAsNew) -> Outcome:
        """Store the actor, and begin another journal. Raises `TooLarge`."""
        execution = loaded.execution
        arguments = self._payload_for(turn, order.arguments, is_call=True)
        if loaded.trace is not None:
            arguments = with_header(arguments, loaded.trace.origin)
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
            outcome = loaded.runner.states.outcome(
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
        error = for_user(error, loaded.instance.object)
        if loaded.trace is not None:
            loaded.trace.error_type = type(cause_of(error) or error).__name__
        reply = raised(error)
        text = failure_of(reply)
        update = RunUpdate(FAILED, text, encode_raised(reply))
        cause = Cause(error, mark_of(loaded.execution.seed))
        return Outcome(NO_RESULT, text, run=update, cause=cause)


def _describe(error: BaseException) -> str:
    why = str(error) if type(error) in (Misfit, ImportPending) else format_error(error)
    return why[:_MAX_NOTE_LENGTH]


def _stopped(turn: Turn, why: str) -> Outcome:
    """The outcome for a run that cannot go on with its code."""
    if turn.journal and journal.ends_with_retry(turn.journal.rows):
        why = f"it cannot be retried with this code and this state of its actor: {why}"
        return Outcome(NO_RESULT, run=RunUpdate(FAILED, why))
    return paused(why)


def _error_of(main: asyncio.Task[Any] | None) -> BaseException | None:
    """The exception with which a method has failed, if any."""
    if main is None or not main.done() or main.cancelled() or _continuation(main):
        return None
    return main.exception()


def _unreadable(loaded: LoadedRun, messages: Sequence[Turn]) -> dict[Turn, str]:
    """The signals that the code of a run cannot load, with their errors."""
    errors = {}
    for message in messages:
        entry = message.delivery.entry
        if entry is not None and entry.kind == journal.SIGNAL and (why := _refusal(loaded, entry)):
            error = InvalidArguments(f"the run {message.message_id!r} {why}")
            errors[message] = format_error(error)
    return errors


def _refusal(loaded: LoadedRun, signal: Entry) -> str:
    """Says why a run does not get a signal; empty if it does."""
    if not loaded.is_pinned:
        why = loaded.workflow.mismatch_in(signal)
        return why and f"has not got this signal: {why}. Send it again with the present class"
    try:
        loaded.runner.code.strictly().arguments(signal.payload)
    except InvalidArguments as error:
        return (
            f"is pinned to version {loaded.runner.version}, and has not got this signal: {error}. "
            "Send a value that its code knows, or move the run and revive this message"
        )
    return ""


def _with_version(outcome: Outcome, version: RunVersion) -> Outcome:
    assert outcome.run is not None
    return outcome._replace(run=outcome.run._replace(version=version))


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
    if update.state == CONTINUED and effects.messages:  # they arrive after its values are dropped
        sent = stored_keys(pickle.dumps([each.operation for each in effects.messages], 5))
        update = update._replace(children=[*update.children, *map(digest_in, sent)])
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
