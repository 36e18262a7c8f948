"""A workflow run that is loaded in a host's memory.

A workflow method is a coroutine with its own event loop, which has no clock or sockets. The method
can therefore make progress only when it receives an *entry*: a step outcome, timer, signal or
cancellation. `_apply` delivers one entry and runs the loop until all tasks block again. The
*journal* is the list of these entries. Since the method has no other input, applying the same
entries to a new coroutine reproduces its state. `replay_journal` does this after a crash.

New entries arrive in *activations*, each of which is one actor turn. `_record` applies an entry and
adds the method's `Reaction` to it. Nothing takes effect immediately: entries, messages and new
attempts are collected in `Effects`, which the host commits before it starts any attempt.
`Execution` performs no I/O and reads no clock, so the simulator can also run it.

Separate components track the steps that the method is waiting for: `DueSteps` until their next
attempt, `QueuedSteps` while a limit is at capacity, `UndoSteps` while earlier steps are in
progress, and `StepAttempts` while they run. `Inbox` buffers signals. Rule names such as "journal
order" refer to the list in this package's docstring.
"""

import asyncio
import decimal
from collections import deque
from collections.abc import Callable, Collection, Coroutine, Iterable, Sequence
from contextvars import ContextVar, copy_context
from functools import partial
from types import FrameType
from typing import Any, Final, Protocol

from paxos_ray.durable.code.code_reader import remote_name
from paxos_ray.durable.collections.base import DurableCollection
from paxos_ray.durable.data.effects import Outgoing
from paxos_ray.durable.data.protocol import BATCH_BYTES
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.activation.effects import Effects, size_of
from paxos_ray.durable.workflows.activation.inbox import Inbox
from paxos_ray.durable.workflows.activation.reaction import (
    REPLACED,
    Answer,
    Drafts,
    EntryFields,
    Reaction,
    Replacement,
    fields_for_began,
    take_all,
)
from paxos_ray.durable.workflows.attempts.step_attempts import DueSteps, QueuedSteps, StepAttempts
from paxos_ray.durable.workflows.attempts.undo_steps import UndoSteps
from paxos_ray.durable.workflows.client.request_names import queue_name, request_id_in
from paxos_ray.durable.workflows.diagnostics.identity_hints import (
    describe_steps,
    hint_for_missing_step,
    warn_if_confusable,
)
from paxos_ray.durable.workflows.diagnostics.unawaited_steps import UnawaitedSteps
from paxos_ray.durable.workflows.journal import Entry, Misfit, OutputRow, Version, name_in
from paxos_ray.durable.workflows.loop import RunLoop
from paxos_ray.durable.workflows.replay.argument_check import ArgumentCheck
from paxos_ray.durable.workflows.replay.history import FunctionCheck, History
from paxos_ray.durable.workflows.replay.step_identity import (
    RecordedDigests,
    Seen,
    checksums_of,
    digest_of,
    digest_of_call,
    target_of,
)
from paxos_ray.durable.workflows.steps import (
    Attempt,
    Event,
    Step,
    StepOptions,
    Target,
)
from paxos_ray.durable.workflows.stored import Stored
from paxos_ray.handles.sending import Call
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES
from paxos_ray.machines.errors import NoContext, TooLarge, format_error
from paxos_ray.system.logs import log

MAX_OPEN_STEPS: Final = 100_000
"""The maximum number of steps that one run can wait for concurrently."""

POLLING: Final = (
    "a workflow does not come to rest, as in a loop around asyncio.sleep(0). Steps, timers and "
    "signals arrive only while all its tasks wait, so await the task itself, or sleep for longer. "
    "A cancelled scope of anyio also spins while a task in it goes on waiting: put that wait into "
    "anyio.CancelScope(shield=True)"
)
"""The error message used when the run's loop sets `is_spinning`."""

_MAX_NAME_LENGTH: Final = 80

_OPEN_GENERATOR: Final = (
    "ended before one of its async generators, so the generator's `finally` block has no effect. "
    "Close the generator with contextlib.aclosing"
)

current_execution: ContextVar[Execution | None] = ContextVar("paxos_ray run", default=None)


class ContinueAsNew(BaseException):
    """Ends the workflow method so that it can be called again with new arguments.

    `arguments` is pickled. `children` holds the IDs of the runs whose handles it contains.
    """

    def __init__(self, arguments: bytes, children: Iterable[str] = ()) -> None:
        super().__init__(
            "continue_as_new takes effect only if this exception propagates out of the "
            "workflow method"
        )
        self.arguments = arguments
        self.children = frozenset(children)


class Workflow(Protocol):
    """The user's side of a run."""

    def call(self, start: Entry) -> Coroutine[Any, Any, Any]:
        """Return the method's coroutine, using the arguments in the first entry."""

    def load(self, entry: Entry) -> Any:
        """Load the result, exception or signal value from an entry."""

    def warn(self, text: str, *values: object) -> None:
        """See `Notices.run_mistake`. Thread-safe."""


class Execution:
    """Executes the run whose first journal entry is `start`.

    Call `replay_journal` first, even for a new run, then `activate` for each activation, and
    `unwind` at the end. The method runs in a copy of the caller's context variables.

    During replay, `arguments` and `functions` detect whether new code passes different content or
    functions to steps with the same identity. Raises `Misfit`.
    """

    def __init__(
        self, workflow: Workflow, start: Entry, arguments: ArgumentCheck, functions: FunctionCheck
    ) -> None:
        self._workflow = workflow
        self._start = start
        self.seed = start.name
        version, random_hex = journal.parse_seed(self.seed)
        if version > journal.VERSION:
            raise Misfit("it was begun by a later release of paxos_ray than that of its host")
        self.version = version
        """The version of the run's journal. See `Version`."""
        self.continuations = start.number
        """The number of times the run has continued as new."""

        # The host sets these.
        self.tenant = ""
        self.prepare: Callable[[], None] | None = None
        """Sets additional context variables before the method starts."""
        self.host: journal.PackedProcess | None = None
        self.is_host_named = False
        """Whether this host is the last one recorded in the journal; see `Entry.process`."""

        # The method.
        self.loop = RunLoop(int(random_hex[:12], 16), self._report, version)
        self.inbox = Inbox(self.loop, version, workflow.warn)
        self.main: asyncio.Task[Any] | None = None
        """The method's task, or None before it starts and after `unwind`."""
        self.is_cancelled = False
        self._is_cancellation_due = False  # cancellation is deferred until no undo is open
        self.is_closed = False
        """Whether `unwind` was called."""
        self._had_ended = False  # whether the method ended before `unwind`
        self._patches: dict[str, bool] = {}  # results of `patched`
        self._retried_patches: Collection[str] = ()  # `History.last_patches`, just after a retry
        self._drafts: Drafts | None = None
        self._request_counts: dict[str, int] = {}  # number of `request` calls, by name

        # Its steps.
        self._steps: dict[str, Step] = {}  # steps that the method is waiting for, by key
        self._occurrences: dict[str, int] = {}  # number of calls with each identity
        self.unawaited = UnawaitedSteps(workflow.warn, version >= Version.AWAITED_STEPS)
        self._due = DueSteps()
        self._queued = QueuedSteps()
        self._undos = UndoSteps(self._steps)
        self.attempts = StepAttempts(self._undos, self._queued)

        # The current activation.
        self._effects = Effects()
        self._kind = ""  # the kind of the entry being applied
        self._reaction = Reaction()

        # Replays.
        self.is_replaying = False
        self._entries: Sequence[Entry] = ()  # the entries being replayed
        self.arguments = arguments
        self.functions = functions
        self.reads_contents = version >= Version.CONTENTS
        """Whether steps are passed to `arguments`.

        Older journals cannot store its digests, but a replay may still enable this to compare two
        versions of the code.
        """
        self.reads_functions = version >= Version.FUNCTIONS
        """Whether steps are passed to `functions`. A replay may also enable this."""
        self.recorded_digests: RecordedDigests | None = None
        """Set if an earlier Python may have written other digests into the journal."""
        self.undone_starts: Collection[str] = ()
        """See `History.undone_starts`."""
        self.futile_retry = ""
        """If a retry ended without running any step, the key of a step whose error was replayed."""

    @property
    def has_ended(self) -> bool:
        """Whether the method has returned or raised."""
        return self.main is not None and self.main.done()

    @property
    def _has_returned(self) -> bool:
        """Whether the method has returned or continued as new."""
        if self.main is None or not self.main.done() or self.main.cancelled():
            return False
        return isinstance(self.main.exception(), ContinueAsNew | None)

    @property
    def open_steps(self) -> Collection[Step]:
        """The steps that the method waits for."""
        return self._steps.values()

    @property
    def drafts(self) -> Drafts:
        """The method's output replacements; see `RunContext.draft`.

        Created lazily because most runs have none.
        """
        if self._drafts is None:
            self._drafts = Drafts(self._patches, self.attempts)
        return self._drafts

    @property
    def wake_ms(self) -> int:
        """When the run's next timer or attempt is due; 0 if there is none."""
        timer = self.loop.next_timer()
        step = self._due.first()
        return min([each.due_ms for each in (timer, step) if each]) if timer or step else 0

    @property
    def waits_for(self) -> str:
        """A description of what the method awaits. Empty if nothing could ever resume it."""
        waits = self.inbox.describe_waits()
        if (step := self._due.first()) is not None:
            waits.append(f"the next attempt at {step.target.name}")
        elif self._steps:
            waits.append(describe_steps(self._steps.values(), self._undos.waiting))
        if self._steps and self._queued.limits:
            waits[-1] += self._queued.describe(len(self._steps) - len(self._undos.waiting))
        if self._steps and self._undos.open:
            waits[-1] += self._undos.describe()
        if self.loop.next_timer() is not None:
            waits.append("a timer")
        return ", ".join(waits)

    # -- for the host ---------------------------------------------------------------------------

    def begin_replay(self, history: History) -> None:
        """Prepare to apply the entries in `history`. See `rehearse`."""
        self.is_replaying = True
        self._entries = history.entries
        self._patches = dict.fromkeys(history.patches, True)
        if history.entries[-1].kind == journal.RETRY:
            self._retried_patches = history.last_patches
        self.undone_starts = history.undone_starts
        if self.version < Version.PORTABLE_DIGESTS and len(history.entries) > 1:
            self.recorded_digests = RecordedDigests(history.entries)
        self.attempts.restore(history, has_continued=self.continuations > 0)
        self.arguments.begin_replay(history.contents, history.changing)
        self.functions.recorded = history.functions
        self.reads_contents |= bool(history.contents)
        self.reads_functions |= bool(history.functions)

    def end_replay(self) -> None:
        """Switch to new entries once the code has matched the journal. See `replay_journal`."""
        self.is_replaying = False
        self._entries = self._retried_patches = ()
        self.arguments.end_replay()
        self.reads_contents = self.version >= Version.CONTENTS
        if self.version < Version.FUNCTIONS:
            self.reads_functions = False
            self.functions.unrecorded.clear()

    def activate(self, mail: Sequence[Entry], events: deque[Event], now_ms: int) -> Effects:
        """Deliver new entries to the method and return the effects for the host to commit.

        `events` come from attempts in this host. This consumes as many as fit in a commit, and
        another thread may append more concurrently. `mail` comes from the store. It contains either
        signals and capacity offers from limits, or a single timer or cancellation.
        """
        signals = [entry for entry in mail if entry.kind == journal.SIGNAL] if mail else []
        is_batched = self.version >= Version.BATCHED_SIGNALS
        if self.main is None and not is_batched:  # version 1 starts the method before any signals
            self._record(Entry(journal.BEGIN), now_ms)
        # Record signals first so that a retry still has them if an event fails the run. The method
        # sees them all together, even on its first line.
        for entry in signals:
            has_more = self.main is None or entry is not signals[-1]
            self._take_signal(entry._replace(is_batched=is_batched and has_more), now_ms)
        if self.main is None:
            self._record(Entry(journal.BEGIN), now_ms)
        for _ in range(len(events)):
            if self.has_ended or self.loop.is_spinning or self._effects.size >= BATCH_BYTES:
                break
            self._take_event(events.popleft(), now_ms)
        if mail and not self.has_ended:
            if offers := [entry.name for entry in mail if entry.kind == journal.NEXT_ATTEMPT]:
                self._take_offers(offers, now_ms)
            elif not signals:
                self._take_mail(mail[0], now_ms)
        if self.unawaited.new:
            self.unawaited.check_new()
        if self.unawaited.stored and self._has_returned:
            self.unawaited.check_stored()
        effects = self._effects
        effects.waits = self._queued.take_changes()
        self._effects = Effects()
        return effects

    def unwind(self) -> None:
        """Evict the run from memory. Its `finally` blocks run but have no effect."""
        self._had_ended = self.has_ended
        self.is_closed = True
        self.is_replaying = True  # so that calls in those blocks are not recorded
        self.loop.unwind()
        self.unawaited.clear()
        # Break both reference cycles so that freeing a run does not need the garbage collector.
        self.main = None
        self.loop.call_exception_handler = _ignore

    # -- for the method -------------------------------------------------------------------------

    def ask_for_step(
        self, call: Call, options: StepOptions, caller: FrameType
    ) -> Coroutine[Any, Any, Any]:
        """Compute a call's replay identity and return the coroutine for its step.

        Journals store the name and digest, so they must never change (rule "step identity"). The
        digest covers plain values, but only the type or name of other objects and functions. Those
        are therefore also passed to `step`, which compares them during replay.
        """
        function, args, kwargs = call
        args = tuple(map(_usable_in_step, args))
        if kwargs:
            kwargs = {keyword: _usable_in_step(value) for keyword, value in kwargs.items()}
        call = function, args, kwargs
        target = target_of(function)
        name = (options.name or options.key or target.name)[:_MAX_NAME_LENGTH]
        seen = Seen()  # stays empty if the step has a key, because only the key is compared
        checksums = b""
        if options.key:
            digest = digest_of(options.key, self.version)
        else:
            digest = digest_of_call(call, self.version, seen)
            if seen.varies and (recorded := self.recorded_digests):
                digest = recorded.choose(partial(digest_of, call, self.version))
            # Checksums let an error say which of several arguments has changed.
            if self.version >= Version.CONTENTS and len(args) + len(kwargs) > 1:
                checksums = checksums_of(call, self.version, seen)
        with_contents = None
        if seen.by_type and self.reads_contents and self.arguments.can_read(seen.by_type):
            with_contents = call
        callables = []
        if not target.is_repeatable:  # otherwise it is a handle, whose digest covers its full name
            for _, each in seen.values():
                if each is function or (callable(each) and not isinstance(each, type)):
                    callables.append(each)

        if name != target.name:
            target = target._replace(name=name)
        if not options.idempotency_keys:  # a handle call is safe to repeat only with a key
            target = target._replace(is_repeatable=False)
        if Stored in map(type, (*args, *kwargs.values())) and not remote_name(function):
            target = target._replace(blocks=True)  # a thread must read the stored values first
        identity = f"{name}:{digest}"
        bound = partial(function, *args, **kwargs)
        coroutine = self.step(identity, bound, target, options, checksums, with_contents, callables)
        self.unawaited.add(coroutine, name, caller)
        return coroutine

    async def step(
        self,
        identity: str,
        call: Callable[[], Any],
        target: Target,
        options: StepOptions,
        checksums: bytes = b"",
        with_contents: Call | None = None,
        callables: list[Any] | None = None,
    ) -> Any:
        """Wait for a step's outcome, from a new attempt or from the journal.

        `with_contents` is the step's call if `arguments` can read it. `callables` is passed to
        `functions`. For `checksums`, see `Entry`. Raises `TooLarge`.
        """
        self.check_loop()
        if len(self._steps) >= MAX_OPEN_STEPS:
            raise TooLarge(f"a run can wait for {MAX_OPEN_STEPS:,} steps at once: use a semaphore")
        # After `continue_as_new`, the run keeps the output of its earlier steps and may receive
        # their late outcomes. These must not be attributed to an identical step in this journal.
        if self.continuations:
            identity += f".{self.continuations}"
        # Identical steps are distinguished by call order (rule "step identity").
        occurrence = self._occurrences[identity] = self._occurrences.get(identity, 0) + 1
        key = f"{identity}:{occurrence}"
        future = self.loop.create_future()
        step = Step(key, call, target, options, copy_context(), future, is_new=True)
        step.checksums = checksums
        if callables and self.reads_functions:
            self.functions.add_step(key, target.name, callables)
        contents = with_contents and self.arguments.add_step(key, target.name, with_contents)
        self._open(step)
        if occurrence > 1 and not self.is_replaying:
            if earlier := self._steps.get(f"{identity}:{occurrence - 1}"):
                warn_if_confusable(earlier, step, self.version)
        try:
            result, error = await future
        finally:
            # An outcome removes its step, so if the step is still here, its task was cancelled.
            was_cancelled = self._steps.pop(key, None) is not None
            if options.undo:
                self._undos.remove(key)
            if with_contents and contents and not self.is_replaying:
                self.arguments.end_step(with_contents, contents)
            if was_cancelled and not self.is_replaying:
                self._reaction.stopped.append(key)
                self.attempts.stop(step, self._is_cleaning_up, self._effects)
        if error is not None:
            raise error
        return result

    def _open(self, step: Step) -> None:
        """Initialize a new step from the run's state and queue it for an attempt."""
        step.seed = self.seed
        step.called_ms = self.loop.now_ms
        step.tenant = self.tenant
        step.holds = self.version >= Version.HOLDERS
        step.is_cleanup = self.is_cancelled
        step.task = asyncio.current_task(self.loop)
        if self.attempts.recorded:  # the journal has attempts that no step has claimed yet
            self.attempts.restore_counts(step)
        if self._drafts is not None:
            self._drafts.add_step(step)
        if self.loop.orphans:  # surviving branches of a failed `gather`; see `Step.overtaker`
            self.loop.overtake_orphans(step.task, step.target.name)
        self._steps[step.key] = step
        if step.options.undo:
            self._undos.add(step)
        elif not self.is_replaying:  # during replay, the journal may still supply the outcome
            self._due.add(step)

    async def receive(self, name: str, is_whole_task: bool) -> Any:
        """See `Inbox.receive`."""
        self.check_loop()
        return self._workflow.load(await self.inbox.receive(name, is_whole_task))

    def receive_all(self, name: str) -> list[Any]:
        """Consume all buffered signals with a name, or none if any fails to load."""
        self.check_loop()
        values = list(map(self._workflow.load, self.inbox.arrived(name)))
        for _ in values:
            self.inbox.take(name)
        return values

    async def request(self, name: str, is_whole_task: bool) -> tuple[str, Any]:
        """Wait for the next request with the given name and return its ID and value."""
        self.check_loop()
        # The replies to a backlog of requests may not fit into one commit. Pickle sizes can differ
        # in a replay, so the decision to commit first is recorded as a patch.
        count = self._request_counts[name] = self._request_counts.get(name, 0) + 1
        patch = f"{queue_name(name)}{count}"
        must_commit = self._reaction.sent_bytes > MESSAGE_BYTES and not self.is_replaying
        if must_commit or patch in self._patches:
            self.patched(patch)
            await self.loop.end_activation()
        entry = await self.inbox.receive(queue_name(name), is_whole_task)
        return request_id_in(entry.name), self._workflow.load(entry)

    def answer(self, answer: Answer) -> None:
        """Reply to a request in the inbox's `unanswered`. Raises `TooLarge`."""
        self.check_loop()
        name = self.inbox.unanswered[answer.request_id]
        recipient = f"the caller of '{name}':{answer.request_id}"  # journals store this
        self._reaction.send(recipient, answer, size_of(answer.reply))
        del self.inbox.unanswered[answer.request_id]

    def send(self, recipient: str, content: Outgoing | bytes) -> None:
        """Send a message, or emit a pickled value. Raises `TooLarge`."""
        self.check_loop()
        self._reaction.send(recipient, content, size_of(content))

    def replace_output(self, replacement: Replacement) -> None:
        """Queue an output replacement after everything sent so far. Raises `TooLarge`."""
        self.check_loop()
        self._reaction.send(REPLACED, replacement, replacement.size)

    def note_start(self, id: str) -> None:
        """Record that the method started a run with a generated ID; see `Entry.started`."""
        if self.version >= Version.STARTED_RUNS and not self.is_replaying:
            self._reaction.started.append(id)

    def patched(self, name: str) -> bool:
        """See `RunContext.patched`."""
        self.check_loop()
        if name not in self._patches:
            # If a replay gets here, the run originally passed this point with unpatched code.
            self._patches[name] = not self.is_replaying
            if not self.is_replaying:
                self._reaction.patches.append(name)
        return self._patches[name]

    def rejects(self, patch: str, is_allowed: Callable[[], bool]) -> bool:
        """Return whether a message is rejected, and record that as `patch` for replays.

        A retry asks again about a rejection that failed the run, and records if it was lifted.
        """
        lifted = f"{patch} lifted"
        if lifted in self._patches:
            return False
        if (self.is_replaying and patch not in self._retried_patches) or not is_allowed():
            return self.patched(patch)
        if patch in self._patches:
            self._reaction.patches.append(lifted)
        return False

    def check_cancellation(self) -> None:
        """Raise `CancelledError` if a cancellation was deferred for undo steps."""
        if self._is_cancellation_due:
            self._is_cancellation_due = False
            self.is_cancelled = True
            raise asyncio.CancelledError

    def check_loop(self) -> None:
        """Raise `NoContext` unless the caller is the run's own method."""
        if asyncio._get_running_loop() is not self.loop:  # noqa: SLF001 - it does not raise
            raise NoContext(
                "only a workflow's own method can use its context. In a step, call "
                "paxos_ray.context() again"
            )
        if self.is_closed:
            self.warn_in_open_generator()

    def warn_in_open_generator(self) -> None:
        """Warn if the caller is cleaning up an async generator that outlived the method."""
        if self._had_ended and self.loop.closes_generators:
            self._workflow.warn(_OPEN_GENERATOR)

    @property
    def _is_cleaning_up(self) -> bool:
        """Whether the method is cancelling steps due to an error or the run's cancellation.

        See rule "cleanup waits". After a timeout or a race, the method has chosen not to wait for
        the steps.
        """
        is_error = self._kind == journal.ERROR or self.loop.has_error
        return is_error or (self.is_cancelled and self._kind != journal.TIMER)

    # -- new entries ----------------------------------------------------------------------------

    def _take_event(self, event: Event, now_ms: int) -> None:
        now_ms = max(now_ms, self.loop.now_ms)  # another host's clock may have been ahead
        if (entry := self.attempts.entry_for(event, self._effects, now_ms)) is not None:
            self._record(entry, now_ms)

    def _take_signal(self, entry: Entry, now_ms: int) -> None:
        """Record a signal, even if the method has ended.

        A late signal counts as unread or is delivered to a retry.
        """
        # Set the timestamp now, because a run that continues as new copies its inbox.
        entry = entry._replace(time_ms=max(now_ms, self.loop.now_ms))
        if self.has_ended:
            entry = entry._replace(is_batched=True)  # a batched entry only goes into the inbox
        else:
            entry = entry._replace(since_ms=self.inbox.awaited_since_ms(entry.name))
        self._record(entry, now_ms)

    def _take_mail(self, entry: Entry, now_ms: int) -> None:
        """Handle a cancellation or a wake-up from the store. Either may be stale."""
        if entry.kind == journal.CANCEL and not self.is_cancelled:
            self._record(entry, now_ms)
        elif entry.kind == journal.TIMER and 0 < self.wake_ms <= entry.due_ms:
            # The store's clock has reached that time, whatever the host's says.
            timer = self.loop.next_timer()
            now_ms = max(now_ms, entry.due_ms)
            if timer is not None and timer.due_ms <= entry.due_ms:
                self._record(entry._replace(since_ms=timer.since_ms), now_ms)
            else:  # no timer is due, so a step's retry delay has elapsed
                self._record(Entry(journal.NEXT_ATTEMPT), now_ms)

    def _take_offers(self, keys: list[str], now_ms: int) -> None:
        """Handle capacity offers for the given steps. Offers may be late or duplicated."""
        is_any_due = False
        for key in dict.fromkeys(keys):
            step = self._steps.get(key)
            if step is not None and key in self._queued:
                step.due_ms = 0
                self._due.add(step)
                is_any_due = True
            elif step is None or step.attempt is None or not step.options.limit:
                self._queued.withdraw(key)  # otherwise the offer would reserve capacity forever
        if is_any_due:
            self._record(Entry(journal.NEXT_ATTEMPT), now_ms)

    def _record(self, entry: Entry, now_ms: int) -> None:
        """Apply a new entry and append it to the journal with the method's reaction."""
        effects = self._effects
        now_ms = max(now_ms, self.loop.now_ms)  # a run's clock never moves backward
        self._apply(entry, now_ms)
        began = []
        for step in () if self.has_ended else self._due.take(now_ms):
            self._queued.remove(step.key)
            began.append(self.attempts.begin(step, effects))
        if self._reaction.sent:
            self._add_sent_to_effects()
        fields = self._take_fields(began)
        fields["time_ms"] = now_ms
        if entry.number:  # a late result, whose payload is in an earlier note
            fields["payload"] = b""
        packed = entry.pack(fields)
        effects.entries.append(packed)
        effects.size += ITEM_BYTES + len(packed)

    def _add_sent_to_effects(self) -> None:
        effects = self._effects
        for _, content in self._reaction.sent:
            if isinstance(content, bytes):
                effects.add_output(OutputRow("", content))
            elif isinstance(content, Replacement):
                self._reaction.patches += self.drafts.apply(content, effects)
            elif isinstance(content, Answer):
                effects.add_reply(content.request_id, content.reply)
                self._reaction.replies.append(content.for_journal())
            else:
                effects.add_message(content)

    def _take_fields(self, began: list[Attempt]) -> EntryFields:
        """Collect the next entry's fields.

        They record the attempts that start with the entry and everything that this object's
        components have accumulated since the previous one.
        """
        fields = self._reaction.take_fields()
        if began:
            fields |= fields_for_began(began, self.version)
        if not self.is_host_named or (began and self.version < Version.CARRIED_HOSTS):
            fields["process"] = self.host
            self.is_host_named = True
        if self.inbox.total:
            fields["taken"] = self.inbox.newly_taken()
        if self.functions.unrecorded:
            fields["functions"] = take_all(self.functions.unrecorded)
        if self.arguments.unrecorded and self.reads_contents:
            fields["contents"] = take_all(self.arguments.unrecorded)
        if self._undos.unrecorded:
            fields["callees"] = take_all(self._undos.unrecorded)
        return fields

    # -- all entries, new or replayed -----------------------------------------------------------

    def _apply(self, entry: Entry, now_ms: int = 0) -> None:
        """Deliver one entry and run the method until it blocks (rule "journal order").

        `now_ms` is needed only for a new entry, which has no timestamp yet.
        """
        kind = entry.kind
        loop = self.loop
        if kind == journal.RETRY:  # a failed run's timers are suspended
            loop.postpone(max(entry.time_ms - loop.now_ms, 0))
        loop.now_ms = max(loop.now_ms, now_ms or entry.time_ms)
        self._reaction.sent_bytes = 0
        self._kind = kind
        if entry.is_batched:  # a signal that the method sees only together with the next entry
            self.inbox.add(entry)
            return
        if kind in (journal.RESULT, journal.ERROR, journal.FAILED_ATTEMPT):
            self._apply_outcome(entry)
        elif kind in journal.FOR_THE_METHOD and self.has_ended:
            raise self._misfit(f"the journal goes on with a {kind}, but {self._position()}")
        elif kind == journal.BEGIN:
            variables = copy_context()
            variables.run(current_execution.set, self)
            # One turn can replay a run several times, and programs mutate the context in place.
            variables.run(decimal.setcontext, decimal.DefaultContext)  # this sets a copy
            if self.prepare is not None:
                variables.run(self.prepare)
            method = self._workflow.call(self._start)
            if self.version >= Version.CLOSED_GENERATORS:
                method = loop.closing_generators(method)
            self.main = loop.create_task(method, context=variables)
        elif kind == journal.TIMER:
            loop.fire(entry.due_ms)
        elif kind == journal.SIGNAL:
            self.inbox.add(entry)
        elif kind == journal.CANCEL and self.main is not None:
            self._is_cancellation_due = bool(self._undos.open)  # an undo is never interrupted
            if not self._is_cancellation_due:
                self.is_cancelled = self.main.cancel()
        loop.run()
        self.inbox.deliver(self.main)
        if self._is_cancellation_due and not self._undos.open:
            self._cancel_after_undos()
        for undo in self._undos.take_ready() if self._undos.waiting else ():
            if not self.is_replaying:
                self._due.add(undo)

    def _cancel_after_undos(self) -> None:
        assert self.main is not None
        self._is_cancellation_due = False
        self.is_cancelled = self.main.cancel()
        self.loop.run()
        self.inbox.deliver(self.main)

    def _apply_outcome(self, entry: Entry) -> None:
        """End an attempt. The method sees a result or an error, but not a failed attempt."""
        step = self._steps.get(entry.name)
        if step is None or self.has_ended:
            raise self._missing_step(entry.name)
        self.attempts.end(step, self._effects)
        if entry.kind == journal.FAILED_ATTEMPT:
            step.due_ms = entry.due_ms
            step.is_new = False
            if not entry.is_lost:  # a lost process does not use up an attempt
                step.failures += 1
                step.restarts += entry.is_restart
            if not self.is_replaying:
                self._due.add(step)
            return
        try:
            value = self._workflow.load(entry)
        except Exception as error:  # noqa: BLE001 - unpickling can raise anything
            why = f"the result of the step {step.target.name} cannot be loaded"
            raise Misfit(f"{why}: {format_error(error)}") from None
        del self._steps[step.key]
        if entry.kind == journal.RESULT:
            step.future.set_result((value, None))
        else:
            step.future.set_result((None, value))

    # -- errors ---------------------------------------------------------------------------------

    def _missing_step(self, key: str) -> Misfit:
        name = name_in(key)
        alike = [step for step in self._steps.values() if step.target.name == name]
        other = ""
        if alike and not self.has_ended:
            hint = hint_for_missing_step(key, alike, self._entries, self.version)
            other = f", with other arguments{hint}"
        return self._misfit(f"the journal has the step {name}, but {self._position()}{other}")

    def _misfit(self, why: str) -> Misfit:
        """Build a `Misfit` naming the last skipped patch, which may have been deployed too late."""
        unpatched = [patch for patch, is_taken in self._patches.items() if not is_taken]
        hint = f"; patched({unpatched[-1]!r}) is False in this run" if unpatched else ""
        return Misfit(why + hint)

    def _position(self) -> str:
        """Describe the method's current position, for comparison with the journal."""
        if self.main is None or not self.main.done():
            return f"the code waits for {self.waits_for or 'nothing'}"
        error = None if self.main.cancelled() else self.main.exception()
        return f"the code has raised {format_error(error)}" if error else "the code has ended"

    def _report(self, details: dict[str, Any]) -> None:
        """Handle a loop exception, such as a task error that was never retrieved."""
        error = details.get("exception")
        if not self.is_replaying and error:
            log.warning("in a workflow: %s", details["message"], exc_info=error)


def _ignore(details: dict[str, Any]) -> None:
    """Discard an exception from a loop that has been unwound."""


def _usable_in_step(argument: Any) -> Any:
    """Return a copy of a durable collection, or any other argument unchanged.

    A durable collection can be read only during its actor's turns, and steps run outside them.
    """
    return argument.copy() if isinstance(argument, DurableCollection) else argument
