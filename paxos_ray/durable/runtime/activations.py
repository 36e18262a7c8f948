"""Runs workflow turns: the turn that starts a run, and the run's activations.

A host sends every actor turn to `Activations.run`, which forwards plain method turns to the
`Runner`. The turn that *starts* a run does not call the workflow method. It only creates or
migrates the actor and writes the first journal entry. The method therefore starts from a copy of
the stored state, exactly as each later replay will.

From then on, the run advances in *activations*. An activation is a short turn that delivers new
events, such as a step result or a signal, and runs the method until it waits again or finishes. Its
outcome contains the new journal entries and the steps to start. The host commits the outcome before
anything else happens. The actor state is stored only when the method finishes.

Between activations, the waiting method stays in memory as a `LoadedRun`, which the host may evict
at any time. The next activation then *replays* the method from its journal, using the code that
`version_choice` selects.

Comments in this package cite rules by name, such as "resumed steps". The rules are listed on the
manual's page about durable actor hosts.
"""

import asyncio
import pickle
import secrets
import sys
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from queue import SimpleQueue
from typing import Any, Final

from paxos_ray.client.tracing import API, continue_trace
from paxos_ray.durable.calling import large_values
from paxos_ray.durable.calling.large_values import LARGE_BYTES, RunName
from paxos_ray.durable.data.effects import Outgoing
from paxos_ray.durable.data.protocol import NO_RESULT, encode_run_id
from paxos_ray.durable.data.trace_headers import HEADER_END, header_in, with_header
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.durable.host.slots import RunDelivery, Turn
from paxos_ray.durable.host.turns.failures import with_misfit
from paxos_ray.durable.host.turns.turn_results import STARTS, Cause, Outcome, RunUpdate, TurnKind
from paxos_ray.durable.runtime.diagnostics.misuse import encode_raised, for_user
from paxos_ray.durable.runtime.diagnostics.run_errors import (
    add_advice,
    continuation_of,
    fail_read_requests,
    note_for,
    pause_or_fail,
    reject_requests,
    unreadable_signals,
)
from paxos_ray.durable.runtime.loaded_run import LoadedRun, check_guard, record_defaults
from paxos_ray.durable.runtime.observability.run_traces import RunTrace
from paxos_ray.durable.runtime.replay.checked_replay import CheckedReplay
from paxos_ray.durable.runtime.replay.version_choice import VersionChoice
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.runtime.state.run_copies import RunCopies
from paxos_ray.durable.runtime.state.storing import CACHE_SHARE
from paxos_ray.durable.runtime.workers import timeout_suspended
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.activation.effects import Effects
from paxos_ray.durable.workflows.diagnostics.log_sources import mark_of
from paxos_ray.durable.workflows.execution import POLLING, ContinueAsNew, Execution
from paxos_ray.durable.workflows.journal import Entry, Misfit
from paxos_ray.durable.workflows.replay.history import History
from paxos_ray.durable.workflows.run import pickled_ids
from paxos_ray.machines.actors.runs.values import PLACEHOLDER, digest_in, stored_keys
from paxos_ray.machines.actors.schema.failure_messages import PINNED_MARK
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
from paxos_ray.machines.errors import InvalidClass, NestedCall, TooLarge, TurnCancelled
from paxos_ray.machines.level import Feature
from paxos_ray.machines.user_code.exceptions import cause_of
from paxos_ray.system.fork_safety import ForkStep, on_fork

MAX_CONTINUATIONS: Final = 100
"""How many times a pending cancellation can carry over `continue_as_new`.

A cancellation is raised where a method waits, so a method that always continues as new without
waiting would never see it. At this limit, the run ends as if it had been cancelled before its first
line.
"""

_START_POLL_S: Final = 0.005


class _RunInstance:
    """The in-memory `Turn.instance` of an actor with an open run.

    When the host drops this object, the waiting method is unwound so that its `finally` blocks run
    and its memory is freed. Never keep the object in a variable: a traceback inside the run could
    reference that frame, and the object would never be freed.
    """

    def __init__(self, loaded: LoadedRun) -> None:
        self.loaded = loaded
        finalizer = weakref.finalize(self, _to_unwind().put, loaded.execution)
        finalizer.atexit = False


class Activations:
    """Runs the turns of a group's actors.

    Hosts use the subclass `WatchedActivations`, which wraps `_activate` to warn about mistakes. The
    simulator, test islands and checks of new code also override the methods in the last section.

    Args:
        runner: The runner for the group's actors.
        runner_of: Returns the runner for an earlier version, or raises `Misfit`.
        cache_bytes: The group's `cache_bytes` setting.
    """

    _has_spans = True  # whether to export spans when the program uses tracing

    def __init__(
        self, runner: Runner, runner_of: Callable[[int], Runner], cache_bytes: int
    ) -> None:
        self._runner = runner
        self._runner_of = runner_of
        self._versions = VersionChoice(runner, runner_of, self._activate, self._replay_journal)
        self._most_bytes = cache_bytes // CACHE_SHARE
        """The cap on a run's accounted size in the host's cache, and on the size of its copy."""
        self.host: journal.PackedProcess | None = None
        """The process that runs the activations, as recorded in journals."""
        self.needs_import: Callable[[int], bool] = lambda _: False
        """Returns whether loading a version would require importing an application first."""

    def run(self, turn: Turn) -> Outcome:
        """Run a turn of any kind in the calling thread, catching all errors from user code."""
        if turn.payload.endswith(HEADER_END):
            continue_trace(header_in(turn.payload))
        if turn.kind in STARTS:
            outcome = self._prepare_actor(turn)
            # A migration may have cancelled the timer that would have started the run.
            return self._open_journal(turn, outcome) if turn.kind in STARTS else outcome
        if turn.kind is TurnKind.ACTIVATION:
            turn.thread = threading.get_ident()
            try:
                if turn.instance is None:
                    return self._versions.activate(turn)
                return self._activate(turn, turn.instance.loaded.runner)
            except BaseException as error:  # noqa: BLE001 - the turn must always finish
                return with_misfit(turn, pause_or_fail(turn, note_for(error)))
        if turn.copy is not None:  # a live query, which reads a copy of an open run
            return self._copies().answer(turn)
        if turn.kind is TurnKind.COPY:
            turn.thread = threading.get_ident()
            return self._copies().make(turn)
        if PINNED_MARK in turn.message_id:  # the message reports a pinned run's failure
            return self._versions.handle_failure(turn)
        return self._runner.run(turn)

    def _copies(self) -> RunCopies:
        return RunCopies(self._runner, self._runner_of, self.needs_import, self._most_bytes)

    # -- the turn that starts or retries a run --------------------------------------------------

    def _prepare_actor(self, turn: Turn) -> Outcome:
        """Validate the run's arguments, and create or migrate its actor, using a runner."""
        if turn.journal and turn.journal.version.is_pinned:  # a pinned run is being retried
            if turn.actor.state:
                return Outcome(NO_RESULT)  # its activation decides which code may migrate the actor
            with suppress(Misfit):
                return self._versions.create_actor(turn, turn.journal.version.version)
        if not turn.payload.startswith(PLACEHOLDER):
            return self._runner.run(turn)
        with timeout_suspended(turn):  # the arguments are large, and the runner fetches them
            return self._runner.run(turn)

    def _open_journal(self, turn: Turn, prepared: Outcome) -> Outcome:
        """Add the entry that starts or retries the run to the outcome of `_prepare_actor`."""
        is_actor_deleted = prepared.state == b""
        if prepared.error is not None or is_actor_deleted:
            return prepared
        entry = _retry_entry(turn.payload) if turn.is_retry else self._start_entry(turn.payload)
        if not turn.is_retry and turn.method in self._runner.code.field_defaults:
            with timeout_suspended(turn):  # the arguments may be large
                entry = record_defaults(self._runner.code, turn.method, entry)
        content = large_values.content_of(entry.payload)
        if content is not None:  # the caller retains large arguments only until the run starts
            keeping = Outgoing(self._name_of(turn).keeping(content), 0, len(entry.payload))
            prepared = prepared._replace(messages=[*prepared.messages, keeping])
        packed = entry.pack({"time_ms": self._runner.now_ms()})
        update = RunUpdate(RUNNING, entries=[packed])
        if API in sys.modules and self._has_spans and not turn.is_retry:
            trace = RunTrace.of(self._runner.island.name, self._name_of(turn), turn.method, entry)
            if trace is not None:
                update = trace.start(Entry.unpack(packed))
        return prepared._replace(reply=encode_run_id(turn.actor.key, turn.run_id), run=update)

    def _start_entry(self, arguments: bytes) -> Entry:
        return Entry(journal.START, self._new_seed(), arguments)

    def _name_of(self, turn: Turn) -> RunName:
        return RunName(self._runner.name, turn.actor.key, turn.run_id)

    # -- activations ----------------------------------------------------------------------------

    def _activate(self, turn: Turn, runner: Runner) -> Outcome:
        """Deliver new events to a run, replaying it with `runner` if it is not in memory.

        If the run has to pause, raises `Misfit` or whatever the replay raises.
        """
        assert turn.run is not None
        if turn.instance is None:
            self._replay(turn, runner)
        loaded: LoadedRun = turn.instance.loaded
        execution = loaded.execution
        with loaded.active(turn):
            # The turn may itself be a message for the run, such as a signal or a cancellation. The
            # host may have added pending signals and offers so that one activation handles them
            # all.
            messages = turn, *turn.delivery.signals
            has_mail = turn.delivery.entry is not None or len(messages) > 1
            unreadable = unreadable_signals(loaded, messages) if has_mail else {}
            mail = [
                each.delivery.entry
                for each in messages
                if each.delivery.entry is not None and each not in unreadable
            ]
            # A pinned run pauses if files that it imports have changed. The files are not read
            # while steps are in progress, so that those steps' results are recorded first.
            if loaded.guard:
                check_guard(loaded.guard, reads_files=not execution.attempts.under_way)
            effects = execution.activate(mail, turn.run.events, self._runner.now_ms())
            if loaded.guard:  # the method may have caught the error from a rejected import
                check_guard(loaded.guard, reads_files=False)
            loaded.size += effects.size - effects.transient_bytes  # sent messages are not retained
            turn.item_bytes = min(loaded.memory_bytes, self._most_bytes)
            try:
                if execution.unawaited.mistake:
                    raise InvalidClass(execution.unawaited.mistake)
                self._check(turn, loaded, effects)
                outcome = self._outcome(turn, loaded, effects)
            except BaseException as error:  # noqa: BLE001 - passed to the run's callers
                outcome = _with_effects(self._failed(turn, loaded, error), effects)
        if loaded.trace is not None and outcome.run:
            outcome = outcome._replace(run=loaded.trace.note(outcome.run))
        if unreadable and outcome.run:
            unreadable = reject_requests(unreadable, effects)
            outcome = outcome._replace(run=outcome.run._replace(unreadable=unreadable))
        return self._with_unread(turn, execution, outcome) if execution.inbox.total else outcome

    def _replay(self, turn: Turn, runner: Runner) -> None:
        """Load a run into `turn.instance` and replay it to the end of its journal."""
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
            self._replay_journal(turn, history, loaded)

    def _replay_journal(self, turn: Turn, history: History, loaded: LoadedRun) -> None:
        replay = CheckedReplay(turn, history, loaded, self._runner_of, self.needs_import)
        replay.complete(self._runner.now_ms())

    # -- activation outcomes --------------------------------------------------------------------

    def _outcome(self, turn: Turn, loaded: LoadedRun, effects: Effects) -> Outcome:
        """Return the outcome for a method that is waiting or has returned.

        If the run fails, raises its error.
        """
        execution = loaded.execution
        if execution.main is not None and execution.main.done():
            return _with_effects(self._ended(turn, loaded, execution.main), effects)
        assert turn.run is not None
        if loaded.size + turn.run.noted_bytes > MAX_RUN_BYTES:
            raise TooLarge(
                f"the run's journal and output exceed {MAX_RUN_BYTES >> 20} MiB. Have steps "
                "return keys of a large_map, or call context().continue_as_new before reaching "
                "the limit"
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
        # If this host dies, the next one replays only RUNNING runs, so a run with steps in progress
        # must be in that state (rule "resumed steps").
        state = RUNNING if execution.attempts.under_way else WAITING
        update = RunUpdate(
            state, waits_for, wake_ms=execution.wake_ms, entries=effects.entries, effects=effects
        )
        return Outcome(NO_RESULT, messages=effects.messages, run=update)

    def _ended(self, turn: Turn, loaded: LoadedRun, main: asyncio.Task[Any]) -> Outcome:
        """Return the outcome for a method whose task `main` is done.

        Raises the method's exception, or any error from storing its result or its actor.
        """
        if (continuation := continuation_of(main)) is not None:
            if turn.delivery.continuations >= MAX_CONTINUATIONS:
                return Outcome(NO_RESULT, run=RunUpdate(CANCELLED, "it was cancelled"))
            return self._continued(turn, loaded, continuation)
        result = loaded.runner.pack_result(main.result(), LARGE_BYTES)
        update = RunUpdate(COMPLETED, reply=self._payload_for(turn, result, is_call=False))
        if loaded.context._deletes_actor:
            return Outcome(NO_RESULT, state=b"", run=update)
        return _stored_actor(turn, loaded)._replace(run=update)

    def _continued(self, turn: Turn, loaded: LoadedRun, continuation: ContinueAsNew) -> Outcome:
        """Return the outcome for `continue_as_new`, or raise `TooLarge`.

        The outcome stores the actor and starts a new journal containing the unread signals.
        """
        execution = loaded.execution
        arguments = self._payload_for(turn, continuation.arguments, is_call=True)
        if loaded.trace is not None:
            arguments = with_header(arguments, loaded.trace.origin)
        start = self._start_entry(arguments)._replace(number=execution.continuations + 1)
        if loaded.workflow.method in loaded.runner.code.field_defaults:
            with timeout_suspended(turn):
                start = record_defaults(loaded.runner.code, loaded.workflow.method, start)
        signals = []
        for signal in execution.inbox.unread():
            kept = Entry(signal.kind, signal.name, signal.payload, time_ms=signal.time_ms)
            signals.append(kept._replace(is_batched=True).pack())
        if sum(map(len, signals)) > 2 * MESSAGE_BYTES:
            raise TooLarge(
                "a run can continue as new with at most 8 MiB of unread signals: receive more of "
                "them first"
            )
        entries = [start._replace(time_ms=execution.loop.now_ms).pack(), *signals]
        # The store continues to retain children whose handles are in the arguments or the actor.
        children = set(continuation.children)
        with pickled_ids.set(children):
            outcome = _stored_actor(turn, loaded)
        _pass_on_cancellation(turn, execution)
        update = RunUpdate(CONTINUED, entries=entries, children=sorted(children))
        return outcome._replace(run=update)

    def _failed(self, turn: Turn, loaded: LoadedRun, error: BaseException) -> Outcome:
        """Return the outcome for a run that raised `error`. The stored actor is unchanged."""
        if isinstance(error, asyncio.CancelledError) and loaded.execution.is_cancelled:
            return Outcome(NO_RESULT, run=RunUpdate(CANCELLED, "it was cancelled"))
        add_advice(error, loaded.execution)
        error = for_user(error, loaded.instance.object)
        if loaded.trace is not None:
            loaded.trace.error_type = type(cause_of(error) or error).__name__
        reply = raised(error)
        text = failure_of(reply)
        update = RunUpdate(FAILED, text, encode_raised(reply))
        cause = Cause(error, mark_of(loaded.execution.seed))
        return Outcome(NO_RESULT, text, run=update, cause=cause)

    def _with_unread(self, turn: Turn, execution: Execution, outcome: Outcome) -> Outcome:
        """Add the number of unread signals to the outcome, for the store.

        Warns if the run ends without reading them (rule "signals accounted for").
        """
        assert outcome.run is not None
        unread = execution.inbox.count_unread()
        if outcome.run.state in (COMPLETED, CONTINUED):
            execution.inbox.warn_of_overlooked()
        if outcome.run.state == CONTINUED and execution.inbox.unanswered:
            fail_read_requests(turn.run_id, execution.inbox, outcome.run.effects)
        if unread and outcome.run.state in (COMPLETED, CANCELLED):
            names = [signal.name for signal in execution.inbox.unread()]
            self._runner.report_unread(turn.actor.key, turn.run_id, names)
        return outcome._replace(run=outcome.run._replace(unread=unread))

    # -- for subclasses -------------------------------------------------------------------------

    def _new_seed(self) -> str:
        """Return the seed for a new journal, which also encodes the journal version.

        The simulator generates its own seeds.
        """
        version = journal.VERSION
        if self._runner.island._client.level < Feature.PORTABLE_DIGESTS:  # noqa: SLF001
            version = min(version, journal.Version.FUNCTIONS)
        return journal.seed_for(version, secrets.token_hex(16))

    def _load(self, turn: Turn, history: History, runner: Runner) -> LoadedRun:
        """Load a run for replay. A test island returns one that records what the method does."""
        return LoadedRun(runner, turn, history.entries[0])

    def _instance_of(self, loaded: LoadedRun) -> object:
        """Return the `Turn.instance` for a run.

        The simulator and checks unwind their runs explicitly, so that it happens at a known time.
        """
        return _RunInstance(loaded)

    def _check(self, turn: Turn, loaded: LoadedRun, effects: Effects) -> None:
        """Check the run after the method has received its events.

        A test island raises an error here to fail a nondeterministic run.
        """

    def _payload_for(self, turn: Turn, pickled: bytes, is_call: bool) -> bytes:
        """Return the log payload for a run's result or, if `is_call`, its next arguments.

        A large value is stored first, and only a placeholder is returned. Checks store nothing.
        """
        if len(pickled) <= MESSAGE_BYTES:
            return pickled
        client = self._runner.island._client  # noqa: SLF001 - same package
        subject = f"the {'arguments' if is_call else 'result'} of {turn.method}"
        with timeout_suspended(turn):
            # The store does not retain values for unknown runs, and a run started by a call exists
            # only once its start is committed.
            while turn.run is not None and turn.run.early is not None:
                time.sleep(_START_POLL_S)
            if turn.is_cancelled:  # its outcome is ignored, but the run would keep the value
                raise TurnCancelled(f"{turn.method} was cancelled")
            content = large_values.keep(client, self._name_of(turn), pickled, subject)
        return large_values.placeholder(content, is_call)


def _retry_entry(payload: bytes) -> Entry:
    """Return the journal entry for a retry.

    `payload` contains the keyword arguments of `Run.retry`, either of which names the step to
    resume from.
    """
    _, options = pickle.loads(payload)
    from_step = options.get("new_keys_from") or options.get("from_step", "")
    return Entry(journal.RETRY, from_step, is_restart="new_keys_from" in options)


def _stored_actor(turn: Turn, loaded: LoadedRun) -> Outcome:
    """Return the outcome that stores the actor and its timers as the method left them."""
    runner = loaded.runner
    outcome = runner.states.outcome(
        turn, loaded.instance, loaded.context, reply=NO_RESULT, before=None
    )
    if runner.code.transients:
        constants = runner.transients.commit(loaded.instance.object)
        return outcome._replace(constants=constants)
    return outcome


def _pass_on_cancellation(turn: Turn, execution: Execution) -> None:
    """Carry an undelivered cancellation over `continue_as_new`.

    Continuing consumes the turn's entry, unless it is a cancellation that the method has not
    received. The entry stays in the turn because the host must redeliver it if it aborts this
    activation.
    """
    entry = turn.delivery.entry
    is_cancellation = entry is not None and entry.kind == journal.CANCEL
    turn.delivery = RunDelivery(
        entry,
        turn.delivery.continuations + 1,
        turn.delivery.signals,
        outlasts_continuation=is_cancellation and not execution.is_cancelled,
    )


def _with_effects(outcome: Outcome, effects: Effects) -> Outcome:
    """Add the entries and messages from a run's last activation to its outcome."""
    assert outcome.run is not None
    entries = outcome.run.entries or effects.entries  # a continuation has a new journal
    update = outcome.run._replace(entries=entries, effects=effects)
    if update.state == CONTINUED and effects.messages:
        # The store drops the old journal's large values before these messages arrive. List the
        # values that the messages reference among the children so that the store retains them.
        sent = stored_keys(pickle.dumps([each.operation for each in effects.messages], 5))
        update = update._replace(children=[*update.children, *map(digest_in, sent)])
    return outcome._replace(messages=effects.messages, run=update)


@cache
def _to_unwind() -> SimpleQueue[Execution]:
    """Return the queue of the thread that unwinds evicted runs.

    Unwinding runs user code, so it must not happen in the evicting thread, which may hold the
    host's lock.
    """

    def unwind() -> None:
        while True:
            with suppress(BaseException):
                queue.get().unwind()

    queue: SimpleQueue[Execution] = SimpleQueue()
    threading.Thread(target=unwind, name="paxos_ray runs", daemon=True).start()
    return queue


on_fork(ForkStep.THREADS, in_child=_to_unwind.cache_clear)
